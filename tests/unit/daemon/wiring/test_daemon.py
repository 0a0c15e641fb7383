"""The whole daemon, with all that settings can turn on and a real HAProxy."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from nodegate.daemon.state import StateDir
from nodegate.daemon.wiring import shut_down
from nodegate.daemon.wiring.supervisor import Supervisor
from nodegate.errors import Unavailable
from nodegate.settings.sections import Settings
from support import free_port, remove_folder, until
from support.cluster.consul import ConsulAgent


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent() as agent:
        yield agent


async def test_a_gateway_serves_reports_on_all_its_parts_and_stops_with_its_haproxy(
    monkeypatch: pytest.MonkeyPatch, consul: ConsulAgent
) -> None:
    folder = Path(tempfile.mkdtemp(prefix="ng-"))
    client, admin, exchange, node = (f"127.0.0.1:{free_port()}" for _ in range(4))
    (folder / "secret").write_text("s")
    scaling = {"size": 2, "start": ["true"], "stop": ["true"], "dry_run": True}
    settings = Settings.model_validate(
        {
            "gateway": {"listen": [client], "admin": admin, "access_log": False},
            "registry": {"url": consul.url},
            "cluster": {
                "name": "me",
                "join_wait": 0,
                "exchange": exchange,
                "secret_file": str(folder / "secret"),
            },
            "pools": {"main": {"kind": "http", "scaling": scaling}},
            "dashboard": {"enabled": False},
            "nodes": [{"id": "n1", "url": f"http://{node}", "kind": "http"}],
        }
    )
    directory = StateDir(folder / "s")
    said = list[str]()
    directory.prepare()

    async def fail(*_: object) -> None:
        raise Unavailable("no")

    monkeypatch.setattr("nodegate.daemon.wiring.daemon.watch_certificate", fail)

    async def work() -> None:
        with directory.locked():
            await Supervisor(settings, directory).serve(said.extend)

    working = asyncio.create_task(work())
    try:
        await until(lambda: said or working.done(), what="it says where it is")
        headers = {"Authorization": f"Bearer {directory.token.read_text().strip()}"}
        async with httpx.AsyncClient(base_url=f"http://{admin}/api/v1", headers=headers) as api:

            async def get_json(path: str) -> Any:
                return (await api.get(path)).json()

            async def is_ready() -> bool:
                try:
                    return (await api.get(f"http://{admin}/readyz")).status_code == 200
                except httpx.HTTPError:
                    return False

            await until(is_ready, what="the first round of probes is over")

            async def lives() -> bool:
                (me,) = (await get_json("/gateways"))["gateways"]
                return me["name"] == "me" and me["alive"]

            await until(lives, what="it knows itself")

            async def restarted_tasks() -> set[str]:
                return {
                    each["data"]["task"] for each in (await get_json("/events?kind=task-restarted"))["events"]
                }

            assert "certificate" in await until(restarted_tasks, what="a job that fails is reported")
            (pool,) = (await get_json("/scaling"))["pools"]
            events = (await get_json("/events"))["events"]
        assert pool["pool"] == "main"
        assert "started" in {each["kind"] for each in events}
        assert directory.admin.read_text() == f"http://{admin}\n"
        assert await shut_down(directory.path) == "nodegate and its HAProxy are stopped"
        await working
        assert await shut_down(directory.path) == f"nothing runs on {directory.path}"
    finally:
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)
        await remove_folder(folder)
    assert said[0].partition(": ")[2].startswith("started HAProxy")
    assert said[-1].startswith("stopping HAProxy")
    assert not directory.admin.exists()


async def test_a_daemon_that_could_not_record_its_process_id_is_not_taken_for_stopped(tmp_path: Path) -> None:
    directory = StateDir(tmp_path)
    with directory.locked():
        directory.lock.write_text("")
        with pytest.raises(Unavailable, match=r"a nodegate runs on .* lacks its process id"):
            await shut_down(tmp_path)
    assert await shut_down(tmp_path) == f"nothing runs on {tmp_path}"
