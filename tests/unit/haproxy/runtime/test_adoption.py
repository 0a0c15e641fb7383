"""Which release's HAProxy may be adopted, and which saved configuration may be started."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nodegate import __version__
from nodegate.errors import Unsafe
from nodegate.haproxy.config import releases
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.adoption import require_adoptable
from nodegate.haproxy.runtime.store import Store
from nodegate.host import services
from nodegate.settings.sections import Settings
from released.records import releases_with, unpack

RELEASES = releases_with("alone.tar.xz")
OLDER = [each for each in RELEASES if releases.is_too_old(each.name)]
of_each_older = pytest.mark.parametrize("release", OLDER, ids=lambda path: path.name)


@pytest.fixture
def state() -> Iterator[Path]:
    """A path that is short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="ng-") as folder:
        yield Path(folder)


def paths_after(release: Path, state: Path) -> Paths:
    unpack(release / "alone.tar.xz", state)
    return Paths(directory=state / "haproxy")


def master(paths: Paths) -> socket.socket:
    return socket.create_server(str(paths.master_socket), family=socket.AF_UNIX)


@of_each_older
def test_an_older_haproxy_is_refused_only_while_it_runs(release: Path, state: Path) -> None:
    with master(paths_after(release, state)), pytest.raises(Unsafe, match=f"nodegate down --state {state}$"):
        require_adoptable(state, is_service=False)
    require_adoptable(state, is_service=False)


@of_each_older
def test_no_older_configuration_is_started(release: Path, state: Path) -> None:
    paths = paths_after(release, state)
    paths.good_config.write_text(paths.config.read_text())
    assert list(Store(paths).candidates("global\n", {}, unchanged=True)) == ["global\n"]


@pytest.mark.parametrize("release", RELEASES[len(OLDER) :], ids=lambda path: path.name)
def test_the_preceding_release_is_adopted_and_its_configuration_started(release: Path, state: Path) -> None:
    paths = paths_after(release, state)
    with master(paths):
        require_adoptable(state, is_service=False)
    first, *_ = Store(paths).candidates("global\n", {}, unchanged=True)
    assert " server " in first


def test_install_names_the_command_for_services(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "begin_as_root", lambda *_: None)
    monkeypatch.setattr(services, "SERVICE_STATE", state)
    monkeypatch.setattr(services, "CONFIG", state / "missing.toml")
    advice = "sudo systemctl stop nodegate nodegate-haproxy$"
    with master(paths_after(OLDER[-1], state)), pytest.raises(Unsafe, match=advice):
        services.install(None, replace=False, report=print)


@pytest.mark.parametrize(
    ("preceding", "is_too_old"), [("0.9.0", False), (__version__, False), ("0.100.0", True)]
)
def test_a_configuration_states_its_release(
    state: Path, monkeypatch: pytest.MonkeyPatch, preceding: str, *, is_too_old: bool
) -> None:
    monkeypatch.setattr(releases, "PRECEDING_RELEASE", preceding)
    text = build_static_config(Settings(), (), {}, Paths(directory=state)).text()
    assert releases.is_config_too_old(text) == is_too_old
