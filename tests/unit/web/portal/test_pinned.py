"""A node's pinned address: stored in its record, and the only one that is probed and that serves."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.errors import BadDocument
from nodegate.kinds import adapters
from nodegate.model import FleetHealth, Node, NodeHealth, Reading, Status
from nodegate.nodes.probe.once import probe_once
from nodegate.nodes.records.node import document_of, new_node, read_record, revise, write_record
from nodegate.planner.plan import desired_routing
from nodegate.settings.sections import ProbeSettings
from support.daemon.daemon_double import T0, SetClock
from support.daemon.planning import a_shape, facts_of
from support.gateway import quick_lab

NODE = Node(id="n", url="http://node.invalid:14265", kind="iri", address="8.8.8.8")


def test_a_record_keeps_it_and_one_without_it_is_as_it_always_was() -> None:
    assert read_record(write_record(NODE), node_id="n", version=3) == replace(NODE, version=3)
    assert "address" not in document_of(replace(NODE, address=None))


def test_a_new_url_does_not_keep_the_address_of_the_old_one() -> None:
    assert revise(NODE, {"weight": 3}).address == "8.8.8.8"
    assert revise(NODE, {"url": "http://other.example:14265"}).address is None


@pytest.mark.parametrize("address", ["node.example", "", "fe80::1%eth0", "8.8.8.8/32", "8.8.8"])
def test_an_invalid_pinned_address_is_refused(address: str) -> None:
    with pytest.raises(BadDocument, match="address"):
        new_node({"url": NODE.url, "kind": "iri", "address": address})


async def test_a_name_that_does_not_resolve_is_probed_at_its_pinned_address() -> None:
    async with quick_lab() as lab:
        [real] = await lab.start(1)
        port = real.url.rpartition(":")[2]
        node = replace(NODE, url=f"http://node.invalid:{port}", address="127.0.0.1")
        observation = await probe_once(adapters()["iri"], node, ProbeSettings(), SetClock())
    assert isinstance(observation.outcome, Reading)
    assert observation.address == "127.0.0.1"


def test_the_pinned_address_serves_whatever_an_earlier_probe_found() -> None:
    verdict = NodeHealth(node_id="n", status=Status.UP, since=T0, address="192.0.2.9")
    wanted, _ = desired_routing(facts_of([NODE], health=FleetHealth(nodes={"n": verdict})), a_shape())
    assert [server.address for server in wanted.servers.values()] == ["8.8.8.8"]
