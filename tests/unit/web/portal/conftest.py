"""A portal without a daemon: a registry in memory, a fixed clock, a node of the lab, and mails that
are recorded instead of sent."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from types import CodeType
from typing import ClassVar

import jinja2
import pytest
from jinja2.bccache import Bucket

from nodegate.lab.iri import transaction
from nodegate.web.portal import pages
from support.daemon.portal_double import Browser, Rig
from support.gateway import quick_lab


class CompiledTemplates(jinja2.BytecodeCache):
    """Shared by all portals of this process."""

    code: ClassVar[dict[tuple[str, str], CodeType | None]] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        bucket.code = self.code.get((bucket.key, bucket.checksum))

    def dump_bytecode(self, bucket: Bucket) -> None:
        self.code[bucket.key, bucket.checksum] = bucket.code


@pytest.fixture(autouse=True)
def _cheap_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compiling the templates and hashing the node's milestones would be half of each test. The portal checks no hash."""
    monkeypatch.setattr(pages, "Environment", partial(jinja2.Environment, bytecode_cache=CompiledTemplates()))
    monkeypatch.setattr(transaction, "hash_of", transaction.fake_trytes)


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
