from __future__ import annotations

import logging
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.errors import BadDocument, Conflict, Malformed, NotFound, Refused
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Intent, ServerState
from nodegate.model import Source as DeclaredBy
from nodegate.model.access import Role
from nodegate.web.api import intents
from nodegate.web.api.events import NewSilence
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.hub import Hub
from nodegate.web.dashboard.pages import add
from nodegate.web.dashboard.sessions import Sessions
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server
from support.daemon.portal_double import waiting_node


class Rig:
    def __init__(self) -> None:
        self.daemon = DaemonDouble()
        self.time = 0.0
        self.sessions = Sessions(idle=60, max_age=600, is_current=lambda role, proof: True)
        self.hub = Hub(self.daemon.context(), self.sessions, lambda: self.time)
        self.operator = self.session(Role.OPERATOR)
        self.viewer = self.session(Role.VIEWER)
        self.daemon.add(an_iri("a", weight=70), a_verdict("a"), a_server("a"))

    def intent(self) -> Intent:
        return self.daemon.registry.nodes["a"].intent

    def session(self, role: Role) -> str:
        found = self.sessions.get(self.sessions.begin(role, "", self.time), self.time)
        assert found is not None
        return found.id

    async def do(self, action: Any, *args: Any, **named: Any) -> Any:
        return await self.do_as(self.operator, action, *args, **named)

    async def do_as(self, session: str, action: Any, *args: Any, **named: Any) -> Any:
        return await actions.perform(self.hub, session, action, *args, **named)


@pytest.fixture
def rig() -> Rig:
    return Rig()


async def test_a_drained_node_serves_again_by_undo(rig: Rig) -> None:
    done = await rig.do(actions.change_node, "a", {"intent": "drain"})
    assert "is draining" in done.text
    assert rig.intent() is Intent.DRAIN
    assert rig.daemon.servers["a"].state is ServerState.DRAIN
    assert done.undo is not None
    assert "was reverted" in (await rig.do(done.undo)).text
    assert rig.intent() is Intent.SERVE


async def test_the_log_says_that_an_operator_changed_a_node_in_the_dashboard(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "nodegate.api")
    done = await rig.do(actions.change_node, "a", {"weight": 5})
    assert done.undo is not None
    await rig.do(done.undo)
    added = await rig.do(add.add_node, an_iri("b", url="http://192.0.2.2:14265"), name="b", pool="main")
    assert added.undo is not None
    await rig.do(added.undo)
    await intents.change(rig.hub.context, "a", {"weight": 6}, None)
    by_operator = "was changed by an operator in the dashboard"
    assert caplog.messages == [
        *[f"a {by_operator}"] * 2,
        *[f"b {by_operator}"] * 2,
        "a was changed by command",
    ]


async def test_a_weight_is_set_and_taken_back(rig: Rig) -> None:
    done = await rig.do(actions.change_node, "a", {"weight": 5})
    assert rig.daemon.registry.nodes["a"].weight == 5
    assert done.undo is not None
    await rig.do(done.undo)
    assert rig.daemon.registry.nodes["a"].weight == 70


async def test_a_removed_node_that_is_forgotten_comes_back_as_it_was(rig: Rig) -> None:
    before = rig.daemon.add(
        an_iri(
            "b", weight=7, maxconn=3, pool="side", tls_verify=False, address="192.0.2.77", intent=Intent.DRAIN
        )
    )
    done = await rig.do(actions.change_node, "b", {"intent": "remove"})
    del rig.daemon.registry.nodes["b"]
    assert done.undo is not None
    await rig.do(done.undo)
    again = rig.daemon.registry.nodes["b"]
    assert again == replace(before, version=again.version)
    assert again.address == "192.0.2.77"


async def test_an_undo_does_not_overwrite_another_users_change(rig: Rig) -> None:
    done = await rig.do(actions.change_node, "a", {"weight": 5})
    await rig.do(actions.change_node, "a", {"weight": 9})
    assert done.undo is not None
    with pytest.raises(Conflict, match="a was not reverted: somebody else has changed it since"):
        await rig.do(done.undo)
    assert rig.daemon.registry.nodes["a"].weight == 9


async def test_an_action_without_effect_has_no_undo(rig: Rig) -> None:
    assert (await rig.do(actions.change_node, "a", {"weight": 70})).undo is None


@pytest.mark.parametrize("who", ["viewer", "expired", "nobody"])
async def test_a_viewer_or_an_invalid_session_changes_nothing(rig: Rig, who: str) -> None:
    session = {"viewer": rig.viewer, "expired": rig.operator, "nobody": "x"}[who]
    if who == "expired":
        rig.time = 61.0
    before = dict(rig.daemon.registry.nodes)
    for job in (
        rig.do_as(session, actions.change_node, "a", {"intent": "drain"}),
        rig.do_as(session, actions.ban, "192.0.2.7", 60),
        rig.do_as(session, actions.unban, "192.0.2.7"),
        rig.do_as(session, actions.approve, "x"),
        rig.do_as(session, actions.reject, "x", ""),
        rig.do_as(session, actions.silence, NewSilence(seconds=60)),
        rig.do_as(session, actions.unsilence, 1),
        rig.do_as(session, add.probe_address, "", tls_verify=True),
        rig.do_as(session, add.add_node, an_iri("b"), name="b", pool="main"),
    ):
        with pytest.raises(Refused, match=r"session has ended|read-only"):
            await job
    assert rig.daemon.registry.nodes == before
    assert rig.daemon.firewall.counts.bans == ()


async def test_an_undo_needs_the_session_too(rig: Rig) -> None:
    done = await rig.do(actions.change_node, "a", {"weight": 5})
    rig.sessions.end(rig.operator)
    assert done.undo is not None
    with pytest.raises(Refused):
        await rig.do(done.undo)
    assert rig.daemon.registry.nodes["a"].weight == 5


async def test_the_registrys_errors_reach_the_caller(rig: Rig) -> None:
    rig.daemon.add(an_iri("f", source=DeclaredBy.FILE))
    with pytest.raises(Refused):
        await rig.do(actions.change_node, "f", {"intent": "remove"})
    with pytest.raises(NotFound):
        await rig.do(actions.change_node, "gone", {"weight": 5})
    with pytest.raises(BadDocument):
        await rig.do(actions.change_node, "a", {"weight": 900})


async def test_a_ban_is_lifted_by_undo(rig: Rig) -> None:
    done = await rig.do(actions.ban, " 192.0.2.7 ", 60)
    assert [ban.client for ban in rig.daemon.firewall.counts.bans] == ["192.0.2.7"]
    assert done.undo is not None
    await rig.do(done.undo)
    assert rig.daemon.firewall.counts.bans == ()
    with pytest.raises(NotFound):
        await rig.do(actions.unban, "192.0.2.7")
    with pytest.raises(Malformed):
        await rig.do(actions.ban, "everybody", 60)


async def test_a_ban_reports_the_gateways_that_have_not_confirmed_it(rig: Rig) -> None:
    async def unconfirmed(subject: str) -> str:
        return f"b lacks {subject}"

    rig.hub.context.unconfirmed = unconfirmed
    assert (await rig.do(actions.ban, "192.0.2.7", 60)).warning == "b lacks client/192.0.2.7"


async def test_the_undo_of_a_ban_leaves_the_one_before_it(rig: Rig) -> None:
    first = await rig.daemon.firewall.ban("192.0.2.7", 86_400, node="a")
    done = await rig.do(actions.ban, "192.0.2.7", 600)
    assert done.undo is not None
    assert "for another 24 h" in (await rig.do(done.undo)).text
    assert rig.daemon.firewall.counts.bans == (first,)


async def test_without_a_portal_there_is_nothing_to_approve(rig: Rig) -> None:
    with pytest.raises(Refused, match="no registration page"):
        await rig.do(actions.approve, "x")


async def test_a_registration_that_was_approved_in_the_meantime_is_not_rejected_as_one_that_waits(
    rig: Rig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rig.hub.context.directory = tmp_path
    caplog.set_level(logging.INFO)
    async with waiting_node(rig.hub.context):
        await rig.do(actions.approve, "r1")
        assert "registration r1 of http://192.0.2.1:14265 was approved" in caplog.messages
        with pytest.raises(Conflict, match="somebody has already decided"):
            await rig.do(actions.reject, "r1", "", waits=True)
        assert "has ended" in (await rig.do(actions.reject, "r1", "")).text


async def test_an_empty_address_is_answered_with_an_example(rig: Rig) -> None:
    with pytest.raises(BadDocument, match="enter the address of the node's API"):
        await rig.do(add.probe_address, ' "" ', tls_verify=True)


async def test_the_page_says_when_the_pool_has_the_address_already(rig: Rig) -> None:
    async with Lab(LabOptions()) as lab:
        node = await lab.add("iri")
        _, text = await rig.do(add.probe_address, node.url, tls_verify=True)
        assert "already" not in text
        rig.daemon.add(an_iri("first", url=node.url, pool="other"))
        rig.daemon.add(an_iri("second", url=node.url))
        found, text = await rig.do(add.probe_address, node.url, tls_verify=True)
    assert found.pool == "main"
    assert text.endswith(
        "pool main has this address already, as second; under another name it gets the requests of another node."
    )


async def test_a_new_node_gets_a_name_and_leaves_by_undo(rig: Rig) -> None:
    found = an_iri("found", url="http://192.0.2.9:14265")
    done = await rig.do(add.add_node, found, name=" ", pool=add.pool_for(rig.hub.context, "iri"))
    [added] = [node for node in rig.daemon.registry.nodes.values() if node.url == found.url]
    assert (added.id, added.pool) == ("192.0.2.9-14265", "main")
    assert add.pool_for(rig.hub.context, "evm") == "evm"
    assert done.undo is not None
    await rig.do(done.undo)
    assert rig.daemon.registry.nodes[added.id].intent is Intent.REMOVE
