"""A portal without a daemon: a registry in memory, a fixed clock, a node of the lab, and mails that
are recorded instead of sent."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from support.daemon.portal_double import Browser, Rig
from support.gateway import quick_lab


@pytest.fixture
async def rig(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Rig]:
    """A portal with one good node in the lab. `@pytest.mark.parametrize("rig", [{…}], indirect=True)` sets
    settings of `[portal]`."""
    rig = Rig(tmp_path, dict(getattr(request, "param", {})))
    rig.open()
    async with quick_lab() as lab:
        [rig.node] = await lab.start(1)
        yield rig
    await rig.service.store.close()


@pytest.fixture
async def browser(rig: Rig) -> AsyncIterator[Browser]:
    browser = Browser(rig)
    yield browser
    await browser.http.aclose()
