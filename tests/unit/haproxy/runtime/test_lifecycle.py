"""One HAProxy runs, whoever started it, and its start and reload never lose its last good configuration."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from datetime import date
from pathlib import Path

import pytest

from nodegate.errors import BadDocument, Conflict, Refused, Unavailable, Unsafe
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.static_config import StaticConfig, build_static_config
from nodegate.haproxy.protocol.reports import Info, Processes
from nodegate.haproxy.runtime import lifecycle, served_certificate
from nodegate.haproxy.runtime.binary import Binary
from nodegate.haproxy.runtime.certificate import PLACEHOLDER_HEADER
from nodegate.haproxy.runtime.firewall import BanFile, HaproxyFirewall
from nodegate.haproxy.runtime.lifecycle import Lifecycle
from nodegate.haproxy.runtime.listeners import Listeners
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.haproxy.runtime.store import Store, read_text
from nodegate.model import Routing
from nodegate.settings.sections import Settings
from support import free_port
from support.certificates import Authority
from support.daemon.planning import a_server
from support.dataplane.haproxy_double import HaproxyDouble


class HeldListeners(Listeners):
    """Counts how often they were taken, and let go; `in_time` is what HAProxy does about it."""

    taken = released = 0
    in_time = True

    async def hold(self) -> bool:
        self.taken += 1
        return self.in_time

    def release(self) -> None:
        self.released += 1


class Process(HaproxyProcess):
    """Takes every configuration that has none of the words `refused`. The processes `found` are there until it is
    stopped."""

    refused: tuple[str, ...] = ()
    found: Processes | None = None

    async def validate(self, file: Path) -> None:
        for word in self.refused:
            if word in (read_text(file) or ""):
                raise Unsafe(f"no {word}")

    async def start(self, listen: Iterable[str]) -> int:
        await self.validate(self.paths.config)
        return 7

    async def reload(self) -> None:
        pass

    async def processes(self) -> Processes | None:
        return self.found

    async def stop(self, grace: float) -> bool:
        was = self.found
        self.found = None
        return was is not None


class Rig:
    """A HAProxy that had a server `old`."""

    def __init__(self, haproxy: HaproxyDouble, **gateway: object) -> None:
        self.haproxy = haproxy
        paths = haproxy.paths
        self.place = f"127.0.0.1:{free_port()}"
        self.settings = Settings.model_validate({"gateway": {"listen": [self.place]} | gateway})
        binary = Binary(
            path=Path("/none"),
            version="2.8.25",
            released=date(2020, 1, 1),
            passed_over=("/other is too old",),
        )
        self.process = Process(binary, paths)
        self.process.listeners = self.listeners = HeldListeners(paths.runtime_socket, paths.listeners_socket)
        self.store = Store(paths)
        self.firewall = HaproxyFirewall(self.process.runtime, GuardedPools, BanFile(paths.bans))
        self.life = self.lifecycle(self.store)
        self.shape = self.a_shape("main")

    def lifecycle(self, store: Store) -> Lifecycle:
        return Lifecycle(self.process, store, self.firewall, self.settings.gateway)

    async def start(self) -> str:
        return await self.life.start(self.shape, unchanged=False)

    def a_shape(self, *pools: str) -> StaticConfig:
        return build_static_config(self.settings, pools, {}, self.process.paths)

    def had(self, text: str | None = None) -> str:
        """The configuration that HAProxy had last, and took."""
        self.store.prepare()
        self.store.put_maps({"routes": {"/": "before/0"}})
        self.store.put(text or self.shape.text([a_server("old")]))
        self.store.approve()
        return self.store.config() or ""


@pytest.fixture
def rig(haproxy: HaproxyDouble) -> Rig:
    return Rig(haproxy)


async def test_a_started_haproxy_is_known_and_its_listeners_are_held(rig: Rig) -> None:
    assert await rig.start() == "started HAProxy 2.8.25, process 7"
    assert await rig.life.adopt() is None
    assert (rig.listeners.taken, rig.listeners.released) == (1, 0)
    await rig.life.stop(0)
    assert "adopted" in (await rig.life.adopt() or "")


async def test_listeners_are_released_when_haproxy_does_not_start(rig: Rig) -> None:
    rig.process.refused = ("pool_main",)
    with pytest.raises(Unsafe):
        await rig.start()
    assert rig.listeners.released == 1


@pytest.mark.parametrize("workers", [((12,), ()), ((), (12,))])
async def test_a_haproxy_that_still_carries_requests_is_not_ended_for_a_new_one(
    rig: Rig, workers: tuple[tuple[int, ...], tuple[int, ...]]
) -> None:
    rig.process.found = Processes(master=10, workers=workers[0], old_workers=workers[1])
    with pytest.raises(Unavailable, match=r"HAProxy \(process 10\) does not respond"):
        await rig.start()
    assert rig.process.found is not None
    rig.process.found = Processes(master=10, workers=(), old_workers=())
    await rig.start()
    assert rig.process.found is None


async def test_another_service_has_a_while_to_start_its_haproxy_before_clients_are_refused(
    haproxy: HaproxyDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig = Rig(haproxy, start_haproxy=False)

    async def is_missing() -> int:
        with pytest.raises(Unavailable, match="systemctl status nodegate-haproxy"):
            await rig.start()
        return rig.listeners.released

    assert await is_missing() == 0
    monkeypatch.setattr(lifecycle, "LISTENER_HOLD_TIMEOUT", 0.0)
    assert await is_missing() == 1
    await rig.life.init_process(await rig.life.info())
    assert await is_missing() == 1  # the timer restarts
    rig.process.found = Processes(master=10, workers=(12,), old_workers=())
    assert await rig.life.stop(0) is False
    assert rig.process.found is not None


async def test_listeners_are_taken_once_from_each_process_that_had_time_to_give_them(
    rig: Rig,
) -> None:
    async def met(pid: int) -> int:
        info = Info(pid=pid, uptime=1, version="", description="", stopping=False)
        await rig.life.init_process(info)
        return rig.listeners.taken

    assert [await met(7), await met(7), await met(8)] == [1, 1, 2]
    rig.listeners.in_time = False
    assert [await met(9), await met(9)] == [3, 4]


async def test_a_haproxy_without_tables_is_met_all_the_same(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(pid: int) -> None:
        raise Refused("no such table")

    monkeypatch.setattr(rig.firewall, "restore_bans", refuse)
    await rig.start()


async def test_haproxys_missing_features_are_logged_once(
    haproxy: HaproxyDouble, caplog: pytest.LogCaptureFixture
) -> None:
    rig = Rig(haproxy)
    for _ in range(2):
        await rig.start()
        await rig.life.adopt()
    assert caplog.text.count("passed over: /other is too old") == 1
    assert caplog.text.count("lacks all fixes since") == 1


async def test_a_haproxy_that_died_restarts_with_its_servers_in_the_current_config(rig: Rig) -> None:
    rig.had()
    await rig.life.start(rig.a_shape("main", "new"), unchanged=False)
    text = read_text(rig.process.paths.good_config) or ""
    assert "server old " in text
    assert "backend pool_new" in text
    assert "before" not in rig.process.paths.map_file("routes").read_text()


async def test_as_it_was_means_the_last_configuration_with_its_maps_if_there_is_one(rig: Rig) -> None:
    before = rig.had()
    await rig.life.start(rig.a_shape("main", "new"), unchanged=True)
    assert rig.store.config() == before
    assert "before" in rig.process.paths.map_file("routes").read_text()
    rig.store.forget()
    await rig.life.start(shape := rig.a_shape("main", "new"), unchanged=True)
    assert rig.store.config() == shape.text()
    assert "main" in rig.process.paths.map_file("routes").read_text()


async def test_parts_that_haproxy_rejects_are_dropped_step_by_step(rig: Rig) -> None:
    before = rig.had()
    shape = rig.a_shape("main", "new")
    rig.process.refused = ("server old",)
    await rig.life.start(shape, unchanged=False)
    assert rig.store.config() == shape.text()
    before = rig.had()
    rig.process.refused = ("pool_new",)
    await rig.life.start(shape, unchanged=False)
    assert rig.store.config() == before
    rig.process.refused = ("pool_new", "pool_main")
    with pytest.raises(Unsafe, match="no pool_new"):
        await rig.life.start(shape, unchanged=False)


async def test_a_service_finds_a_checked_configuration_with_free_addresses(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = rig.had()
    await rig.life.prepare(rig.a_shape("main", "new"))
    assert rig.store.config() == before
    monkeypatch.setattr("nodegate.haproxy.runtime.listeners.BIND_TIMEOUT", 0.0)
    with socket.create_server(("127.0.0.1", int(rig.place.rpartition(":")[2]))), pytest.raises(Conflict):
        await rig.life.prepare(rig.shape)


async def test_a_haproxy_started_by_its_service_has_the_map_of_node_names(rig: Rig) -> None:
    rig.had()
    named = Store(rig.process.paths, aliases=True)
    await rig.lifecycle(named).prepare(rig.shape)
    assert "old/main@ old\n" in rig.process.paths.map_file("nodes").read_text()


async def test_a_service_does_not_start_a_second_haproxy(rig: Rig) -> None:
    rig.process.found = Processes(master=11, workers=(12,), old_workers=())
    with pytest.raises(Conflict, match="process 11; `nodegate down` stops it"):
        await rig.life.prepare(rig.shape)


async def test_a_reload_that_is_refused_leaves_all_files_as_they_were(rig: Rig) -> None:
    before = rig.had()
    maps = {"routes": {"/": "before/0"}}
    wanted = Routing(
        config_hash="", servers={("pool_main", "new"): a_server("new")}, maps={"routes": {"/": "new/0"}}
    )
    rig.process.refused = ("server new",)
    with pytest.raises(Unsafe):
        await rig.life.reload(rig.shape, wanted, maps)
    assert (rig.store.config(), read_text(rig.process.paths.good_config)) == (before, before)
    assert "before" in rig.process.paths.map_file("routes").read_text()
    rig.process.refused = ()
    await rig.life.reload(rig.shape, wanted, maps)
    assert "server new " in (read_text(rig.process.paths.good_config) or "")
    assert "new" in rig.process.paths.map_file("routes").read_text()


async def test_a_reload_checks_only_addresses_that_haproxy_has_not_bound_yet(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.haproxy.runtime.listeners.BIND_TIMEOUT", 0.0)
    with socket.create_server(("127.0.0.1", int(rig.place.rpartition(":")[2]))):
        rig.had()
        await rig.life.reload(rig.shape, Routing(config_hash=""), {})
        rig.store.forget()
        with pytest.raises(Conflict):
            await rig.life.reload(rig.shape, Routing(config_hash=""), {})


async def test_a_new_certificate_is_served_and_one_that_haproxy_refuses_is_forgotten(
    haproxy: HaproxyDouble, tmp_path: Path
) -> None:
    file = tmp_path / "c.pem"
    first, second = (Authority().issue("a.example") for _ in range(2))
    file.write_text(first)
    life = Rig(haproxy, tls_certificate=str(file)).life
    life.copy_certificate()
    assert await life.refresh_certificate() is False
    assert haproxy.said == []
    file.write_text(second)
    haproxy.replies["commit ssl"] = "[3]: no.\n"
    with pytest.raises(Refused, match=r"gateway\.tls_certificate.*no"):
        await life.refresh_certificate()
    assert haproxy.heard("abort ssl")
    assert haproxy.paths.certificate.read_text() == first
    haproxy.replies.clear()
    assert await life.refresh_certificate() is True
    assert haproxy.paths.certificate.read_text() == second


async def test_a_bad_certificate_file_leaves_the_last_good_one_in_use(
    haproxy: HaproxyDouble, tmp_path: Path
) -> None:
    file = tmp_path / "c.pem"
    file.write_text("odd")
    life = Rig(haproxy, tls_certificate=str(file)).life
    with pytest.raises(BadDocument):
        life.copy_certificate()
    file.write_text(good := Authority().issue("a.example"))
    life.copy_certificate()
    file.write_text("odd")
    life.copy_certificate()
    assert haproxy.paths.certificate.read_text() == good


async def test_only_where_an_acme_server_gives_certificates_the_first_one_may_be_missing(
    haproxy: HaproxyDouble, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(served_certificate, "make_placeholder", lambda: f"{PLACEHOLDER_HEADER}x")
    file = tmp_path / "c.pem"
    with pytest.raises(BadDocument):
        Rig(haproxy, tls_certificate=str(file)).life.copy_certificate()
    life = Rig(haproxy, tls_certificate=str(file), acme="127.0.0.1:80").life
    for _ in range(2):
        life.copy_certificate()
        assert haproxy.paths.certificate.read_text() == f"{PLACEHOLDER_HEADER}x"
        assert await life.refresh_certificate() is False
    file.write_text(Authority().issue("a.example"))
    assert await life.refresh_certificate() is True
    file.unlink()
    with pytest.raises(BadDocument):
        await life.refresh_certificate()
