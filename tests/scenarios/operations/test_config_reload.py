"""`nodegate reload` and SIGHUP: a changed nodegate.toml is applied under load, or the old one stays."""

from __future__ import annotations

import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from support import free_port, until
from support.certificates import Authority
from support.cluster.consul import ConsulAgent
from support.dataplane.dataplane_support import Node
from support.gateway import QUICK, Gateway, declared, flowing, ids, quick_lab, served_by, unharmed

pytestmark = pytest.mark.scenario


async def events(gateway: Gateway, kind: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = (await gateway.api("GET", f"/api/v1/events?kind={kind}"))["events"]
    return found


async def test_a_reload_replaces_nodes_and_listeners_without_losing_a_request() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        old = lab.nodes[:2]
        new = lab.nodes[2:]
        async with Gateway(old) as gateway, gateway.load() as stream:
            await gateway.until_serving(*ids(old))
            await flowing(stream)
            stream.restart_counts()
            before = await gateway.status()
            assert before["notes"] == []

            health = f"127.0.0.1:{free_port()}"
            mail = '[mail]\nsender = "hunter2@example.org"\n'
            gateway.config.write_text(f'[gateway]\nhealth = "{health}"\n{mail}{QUICK}{declared(new)}')
            status = await gateway.cli("status")
            assert "changed on disk, and not applied" in status.out

            done = await gateway.cli("reload", "--json")
            assert done.code == 0, done.err
            assert set(done.json["changes"]) == {
                f'gateway.health: none -> "{health}"',
                "mail.sender: changed",
                "nodes.iri-1: removed",
                "nodes.iri-2: removed",
                "nodes.iri-3: added",
            }
            assert await gateway.readyz() == 200
            async with aiohttp.ClientSession() as client, client.get(f"http://{health}/") as response:
                assert response.status == 200
            await served_by(stream, "iri-3")
            unharmed(stream.report())

            after = await gateway.status()
            assert (after["notes"], after["started_at"]) == ([], before["started_at"])
            assert list(await gateway.nodes()) == ["iri-3"]
            await until(lambda: events(gateway, "reloaded"))
            (reloaded,) = await events(gateway, "reloaded")
            assert reloaded["data"]["changes"] == done.json["changes"]
            assert "hunter2" not in f"{reloaded} {gateway.log}"
            assert "Traceback" not in gateway.log


async def test_a_file_that_cannot_be_applied_changes_nothing() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        first = declared(lab.nodes[:1])
        both = declared(lab.nodes)
        async with Gateway(lab.nodes[:1]) as gateway, gateway.load() as stream:
            await gateway.until_serving("iri-1")
            await flowing(stream)
            stream.restart_counts()
            workers = gateway.haproxy_pids
            (gateway.home / "bad.toml").write_text('kind = "iri"\n[budget]\nper_10s = "many"\n')
            with socket.create_server(("127.0.0.1", 0)) as other:
                taken = f"127.0.0.1:{other.getsockname()[1]}"
                portal = f'public_url = "http://{taken}"\n[mail]\nserver = "{taken}"\n'
                for text, reason in {
                    f"[gateway]\nmaxcon = 1\n{QUICK}": "nodegate.toml:2: gateway.maxcon",
                    f'{QUICK}policy = "bad.toml"\n': "bad.toml:3",
                    f'[gateway]\nhealth = "{taken}"\n{QUICK}': f"{taken} is in use",
                    f'[portal]\nlisten = "{taken}"\n{portal}{QUICK}': f"portal.listen: {taken}",
                }.items():
                    gateway.config.write_text(text + both)
                    failed = await gateway.cli("reload")
                    assert failed.code == 3
                    assert reason in failed.err
                    assert "the previous configuration stays active" in failed.err
                    status = await gateway.status()
                    assert reason in status["notes"][0]
                    assert list(await gateway.nodes()) == ["iri-1"]
            await flowing(stream)
            unharmed(stream.report())
            assert set(stream.report().by_node) == {"iri-1"}
            assert gateway.haproxy_pids == workers
            await until(lambda: events(gateway, "reload-failed"))

            gateway.config.write_text(QUICK + first)
            assert (await gateway.status())["notes"] == []
            assert await gateway.terminate() == 0


async def test_sighup_reloads_and_names_what_needs_a_restart() -> None:
    toml = f'{QUICK}tls_ca = "ca.pem"\n'
    async with quick_lab() as lab:
        await lab.start(1)
        async with Gateway(lab.nodes, toml=toml, start=False) as gateway:
            (gateway.home / "ca.pem").write_text(Authority().pem)
            await gateway.start()
            await gateway.until_serving("iri-1")
            worker = (await gateway.status())["haproxy"]["pid"]
            changed = "[dashboard]\nsession_idle = 60\n[safety]\npanic_threshold = 0.25\n"
            gateway.config.write_text(changed + toml + declared(lab.nodes))
            assert gateway.process is not None
            gateway.process.send_signal(signal.SIGHUP)
            status = await gateway.until_status(
                lambda status: status["panic_threshold"] == 0.25, "is reloaded"
            )
            assert status["notes"] == ["not applied until nodegate is restarted: dashboard.session_idle"]
            assert status["haproxy"]["pid"] == worker
            assert "safety.panic_threshold: 0.5 -> 0.25" in gateway.log

            # HAProxy reads a CA bundle itself, so it reloads although its configuration is the same.
            (gateway.home / "ca.pem").write_text(Authority().pem)
            done = await gateway.api("POST", "/api/v1/reload")
            assert done["changes"] == [f"{gateway.home / 'ca.pem'}: changed"]
            await gateway.until_status(
                lambda status: status["haproxy"]["pid"] != worker, "HAProxy is reloaded"
            )

            await gateway.restart()
            assert (await gateway.status())["notes"] == []


@pytest.mark.parametrize("bundle", ["tls_ca", "system"])
async def test_after_a_reload_probes_and_calls_trust_a_changed_ca_bundle(bundle: str, tmp_path: Path) -> None:
    ca = Authority()
    file = tmp_path / "ca.pem"
    file.write_text(Authority().pem)
    node = await Node("secure", tls=ca.context(tmp_path, "localhost")).start()
    toml = QUICK
    if bundle == "tls_ca":
        toml += f'tls_ca = "{file}"\n'
    toml += f'[[nodes]]\nid = "secure"\nkind = "http"\nurl = "https://localhost:{node.port}"\n'
    try:
        async with Gateway(toml=toml) as gateway, aiohttp.ClientSession() as session:
            await gateway.until_node("secure", lambda row: "not trusted" in str(row["reasons"]), "is refused")
            (file if bundle == "tls_ca" else gateway.system_cas).write_text(ca.pem)
            await gateway.api("POST", "/api/v1/reload")
            await gateway.until_serving("secure")

            async def is_served() -> bool:
                async with session.get(f"{gateway.url}/health") as response:
                    return response.status == 200

            await until(is_served)
    finally:
        await node.stop()


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent() as agent:
        yield agent


async def test_subscriptions_dashboard_sessions_and_cluster_state_survive_a_reload(
    consul: ConsulAgent,
) -> None:
    exchange = f"127.0.0.1:{free_port()}"
    toml = f'[registry]\nurl = "{consul.url}"\n[cluster]\njoin_wait = 0\nexchange = "{exchange}"\nsecret_file = "secret"\n{QUICK}'
    async with (
        quick_lab() as lab,
        aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as session,
    ):
        first, second = await lab.start(2, "evm")
        async with Gateway([first], toml=toml, start=False) as gateway:
            (gateway.home / "secret").write_text("a secret of the cluster")
            await gateway.start()
            await gateway.api("POST", "/api/v1/nodes", {"id": "added", "url": second.url, "kind": "evm"})
            await gateway.api("POST", "/api/v1/bans", {"client": "192.0.2.9", "seconds": 600})
            await gateway.until_serving(first.id, "added")
            admin = f"http://{gateway.admin}"
            token = (gateway.state / "token").read_text().strip()
            async with session.post(
                f"{admin}/ui/login", data={"password": token}, headers={"Origin": admin}
            ) as page:
                assert page.status == 200

            async with session.ws_connect(gateway.url) as websocket:
                await websocket.send_json(
                    {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": ["newHeads"]}
                )
                assert "result" in await websocket.receive_json()
                gateway.config.write_text(f"[gateway]\nmaxconn = 500\n{toml}{declared([first])}")
                await gateway.api("POST", "/api/v1/reload")
                head = (await gateway.status())["pools"][0]["height"]
                while int((await websocket.receive_json())["params"]["result"]["number"], 16) < head + 3:
                    pass

            async with session.get(f"{admin}/ui/nodes", allow_redirects=False) as page:
                assert page.status == 200
            await gateway.intend("added", "drain")
            assert [ban["client"] for ban in (await gateway.api("GET", "/api/v1/bans"))["bans"]] == [
                "192.0.2.9"
            ]
            await gateway.until_status(lambda status: status["cluster"]["alive"] == 1, "is in its cluster")
            assert "Traceback" not in gateway.log
            assert "trying again" not in gateway.log
