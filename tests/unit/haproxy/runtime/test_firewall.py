"""Bans in HAProxy's tables, and that they outlive HAProxy."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import pytest

from nodegate.errors import Refused
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.runtime.firewall import BanFile, HaproxyFirewall
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import Tables
from support.dataplane.guarded import guarded, policy
from support.dataplane.haproxy_double import HaproxyDouble

GUARDED = guarded(policy("iri"))
CLIENT = "192.0.2.1"


class Runtime(RuntimeSocket):
    """`meanwhile` happens once, between HAProxy's reply and the look at it."""

    meanwhile: Callable[[], Awaitable[object]] | None = None

    async def send(self, commands: Sequence[str]) -> tuple[str, ...]:
        replies = await super().send(commands)
        happening = self.meanwhile
        self.meanwhile = None
        if happening is not None:
            await happening()
        return replies


def a_firewall(haproxy: HaproxyDouble, guarded: GuardedPools = GUARDED) -> HaproxyFirewall:
    """That of a nodegate that has just started."""
    return HaproxyFirewall(
        Runtime(haproxy.paths.runtime_socket), lambda: guarded, BanFile(haproxy.paths.bans)
    )


async def test_without_a_policy_bans_are_refused_and_haproxy_gets_no_command(haproxy: HaproxyDouble) -> None:
    firewall = a_firewall(haproxy, GuardedPools())
    with pytest.raises(Refused, match="no pool has a policy"):
        await firewall.ban(CLIENT, 60)
    await firewall.restore_bans(7)
    assert await firewall.tables() == Tables()
    assert haproxy.said == []


async def test_a_new_process_refuses_whom_the_last_one_refused(haproxy: HaproxyDouble) -> None:
    await a_firewall(haproxy).ban(CLIENT, 60, node="n")
    before = haproxy.tables["st_bans"]
    haproxy.tables = {"st_bans": {"192.0.2.2": {"gpt0": 1, "gpc0": 1}}}
    firewall = a_firewall(haproxy)
    await firewall.restore_bans(8)
    assert haproxy.tables["st_bans"].items() >= before.items()
    assert [(ban.client, ban.node) for ban in (await firewall.tables()).bans] == [(CLIENT, "n")]
    haproxy.said.clear()
    await firewall.restore_bans(8)
    assert haproxy.said == []
    await firewall.restore_bans(9)  # a reload hands the tables over
    assert haproxy.heard("set table") == []


async def test_a_lifted_ban_is_forgotten_with_the_refusals_that_would_bring_it_back(
    haproxy: HaproxyDouble,
) -> None:
    firewall = a_firewall(haproxy)
    assert await firewall.unban(CLIENT) is False
    await firewall.ban(CLIENT, 60)
    await firewall.ban("192.0.2.2", 60)
    haproxy.said.clear()
    assert await firewall.unban(CLIENT) is True
    assert haproxy.tables["st_bans"].keys() == {"192.0.2.2"}
    assert f"clear table st_clients_1m key iri|{CLIENT}" in haproxy.said
    haproxy.tables = {}
    await a_firewall(haproxy).restore_bans(8)
    assert haproxy.tables["st_bans"].keys() == {"192.0.2.2"}


async def test_other_gateways_hear_of_a_lifted_ban(haproxy: HaproxyDouble) -> None:
    sharing = Sharing(me="a", listen="127.0.0.1:1")
    firewall = a_firewall(haproxy, replace(GUARDED, sharing=sharing))
    await firewall.ban(CLIENT, 60)
    assert await firewall.unban(CLIENT) is True
    assert haproxy.tables["st_bans"] == {CLIENT: {"gpt0": 0, "gpc0": 0}}


async def test_a_look_from_before_a_ban_was_lifted_does_not_bring_it_back(haproxy: HaproxyDouble) -> None:
    firewall = a_firewall(haproxy)
    await firewall.ban(CLIENT, 60)
    assert isinstance(firewall._runtime, Runtime)
    firewall._runtime.meanwhile = lambda: firewall.unban(CLIENT)
    assert len((await firewall.refusals()).bans) == 1
    await firewall.ban("192.0.2.2", 60)  # writes the file
    haproxy.tables = {}
    await a_firewall(haproxy).restore_bans(8)
    assert haproxy.tables["st_bans"].keys() == {"192.0.2.2"}


async def test_a_long_list_of_bans_is_reused_until_this_gateway_changes_it(
    haproxy: HaproxyDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.haproxy.runtime.firewall.reusable_until", lambda *_: float("inf"))
    clients = [f"10.0.{number // 256}.{number % 256}" for number in range(600)]
    haproxy.tables["st_bans"] = {client: {"gpt0": 2**32 - 1, "gpc0": 1} for client in clients}
    firewall = a_firewall(haproxy)
    await firewall.refusals()
    haproxy.said.clear()
    assert len((await firewall.refusals()).bans) == 600
    assert await firewall.unban("10.0.0.1")
    assert haproxy.heard("show table st_bans") == ["show table st_bans key 10.0.0.1"]
    assert len((await firewall.refusals()).bans) == 599
