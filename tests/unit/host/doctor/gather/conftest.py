"""The host that these tests look at."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from nodegate.host.doctor.gather import base, gateway, login, network, process, system
from support.hosts.fakehost import FakeHost


@pytest.fixture
def fake_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeHost]:
    host = FakeHost(tmp_path)
    monkeypatch.setattr(base, "_PATH", str(host.programs))
    for module in (gateway, login, network, process, system):
        monkeypatch.setattr(module, "read", host.read)
    for cached in (network._owners, process._find):
        cached.cache_clear()
    yield host
    for cached in (network._owners, process._find):
        cached.cache_clear()
