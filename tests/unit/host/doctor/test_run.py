"""Auditing several hosts: which one holds the virtual IP, and how one failure affects the others."""

from __future__ import annotations

import json
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from nodegate.errors import Unavailable
from nodegate.host.doctor import run
from nodegate.host.doctor.facts import Expect, State
from nodegate.host.doctor.hosts import Host
from nodegate.host.doctor.run import audit, clock_ahead, own_address
from nodegate.host.rules import WANTED
from nodegate.model import Instant
from support import free_port


def gateway(*held: str, shared: tuple[str, ...] = ("192.0.2.100",)) -> dict[str, Any]:
    addresses = [{"interface": "eth0", "address": address} for address in held]
    return {"keepalived": {"value": {"addresses": list(shared)}}, "addresses": {"value": addresses}}


async def holders(monkeypatch: pytest.MonkeyPatch, known: dict[str, Any]) -> list[tuple[State, str]]:
    """What the audit of hosts with these facts says of the shared address."""

    async def facts(host: Host, *_: object) -> dict[str, Any]:
        return dict(known[host.name])

    monkeypatch.setattr(run, "_facts", facts)
    hosts = [Host(name=name) for name in known]
    audits = await audit(hosts, Expect(), now=Instant(1.8e9), progress=lambda host, state: None)
    assert [each.host for each in audits] == list(known)
    found = [{result.rule.id: (result.state, result.text) for result in each.results} for each in audits]
    return [each["vrrp-address"] for each in found if "vrrp-address" in each]


async def test_holders_are_counted_over_all_gateways(monkeypatch: pytest.MonkeyPatch) -> None:
    known = {"a": gateway("192.0.2.1", "192.0.2.100"), "b": gateway("192.0.2.2")}
    assert await holders(monkeypatch, known) == [(State.PASS, "192.0.2.100: one holder")] * 2


async def test_malformed_facts_from_one_host_do_not_break_the_audit_of_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    liar = {"keepalived": {"value": 5}, "addresses": {"value": [5]}, "ssh_listeners": {"value": [5]}}
    found = await holders(monkeypatch, {"a": gateway("192.0.2.1"), "b": gateway(), "c": liar})
    assert {state for state, _ in found} == {State.UNKNOWN}
    outside = await run._outside(Host(name="192.0.2.1"), None, Expect(), liar)
    assert "nothing could be seen from outside" in outside["outside"]["unknown"]


@pytest.mark.parametrize(
    "known", [{"a": gateway("192.0.2.100")}, {"a": gateway(), "b": {"keepalived": {"value": None}}}]
)
async def test_the_address_holder_is_unknown_when_only_one_gateway_is_audited(
    monkeypatch: pytest.MonkeyPatch, known: dict[str, Any]
) -> None:
    ((state, text),) = await holders(monkeypatch, known)
    assert state is State.UNKNOWN
    assert "check all gateways together" in text


def test_a_hosts_own_address_is_one_that_others_can_use() -> None:
    assert own_address(gateway("fe80::1", "192.0.2.1")) == "192.0.2.1"
    with pytest.raises(Unavailable):
        own_address(gateway("fe80::1"))


@pytest.mark.parametrize(("there", "ahead"), [(90.0, -10.0), (103.0, 0.0), (112.0, 7.0)])
def test_clock_skew_excludes_the_round_trip_time(there: float, ahead: float) -> None:
    assert clock_ahead({"identity": {"value": {"now": there}}}, 100.0, 105.0) == {"value": ahead}


async def test_this_machine_and_one_that_is_not_there_are_audited_beside_each_other() -> None:
    updates: list[tuple[str, str]] = []
    gone = Host(name="192.0.2.1", options=("-o", "ProxyCommand=false"))
    first, second = await audit(
        [gone, Host()],
        Expect(kind="none"),
        now=Instant(1.8e9),
        progress=lambda host, state: updates.append((host, state)),
    )
    assert isinstance(first.error, Unavailable)
    assert second.error is None
    found = {result.rule.id: result for result in second.results}
    assert found["memory"].state in {State.PASS, State.FAIL}
    assert sorted(updates) == [
        ("192.0.2.1", "asked"),
        ("192.0.2.1", "failed"),
        ("localhost", "answered"),
        ("localhost", "asked"),
    ]


class Evm(BaseHTTPRequestHandler):
    """A node that exposes only its admin API to the public."""

    def do_POST(self) -> None:
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_open = call["method"] == "admin_nodeInfo"
        said = {"result": {}} if is_open else {"error": {"code": -32601, "message": "not there"}}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": 1, **said}).encode())

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


async def test_the_outside_check_finds_open_ports_and_exposed_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def address(_host: Host) -> str:
        return "127.0.0.1"

    monkeypatch.setattr(run, "address_of", address)
    closed = free_port()
    ssh = free_port()
    values = {"ssh_listeners": {"value": [{"address": "::", "port": ssh}]}}
    with HTTPServer(("127.0.0.1", 0), Evm) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        wanted = replace(WANTED, node_port=server.server_port, client_port=closed, admin_port=closed)
        found = await run._outside(Host(name="h"), None, Expect(wanted=wanted, kind="evm"), values)
        unasked = await run._outside(Host(name="h"), None, Expect(wanted=wanted, kind="none"), values)
        server.shutdown()
        thread.join()
    port = server.server_port
    assert found["outside"]["value"] == {
        "name": "this machine",
        "ports": {str(port): "open", str(closed): "refused", str(ssh): "refused"},
        "answers": {str(port): 200},
    }
    assert found["exposed"]["value"] == {"asked": [port], "commands": ["admin_nodeInfo"]}
    assert unasked["outside"]["value"]["answers"] == {}
    alone = await run._outside(Host(), None, Expect(), values)
    assert "name another one with --from HOST" in alone["outside"]["unknown"]
