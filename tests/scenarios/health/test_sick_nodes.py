"""Nodes fall ill in all the ways they can; clients must not notice, and operators must read why."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from typing import Any

import pytest

from support.gateway import QUICK, Gateway, flowing, ids, quick_lab, restart_counts, served_by, unharmed
from support.sharing import ON_FILE_LOOP, per_case, per_file
from support.site import Site, site

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]


@per_file
async def shared() -> AsyncIterator[Site]:
    async with site(toml=QUICK + 'kind = "iri"\n') as started:
        yield started


@per_case
async def case(shared: Site) -> AsyncIterator[Site]:
    async with shared.case() as started:
        yield started


@pytest.mark.parametrize(
    ("fault", "parameters", "words"),
    [
        ("refuse", {}, "refused"),
        ("lag", {"milestones": 20}, "behind"),
        ("lie", {"milestones": 1000}, "ahead"),
        ("frozen", {}, "behind"),
        ("wrong-chain", {}, "chain"),
        ("error", {"status": 503}, "503"),
        ("garbage", {"layer": "wire"}, "HTTP"),
    ],
)
async def test_a_sick_node_is_out_with_the_reason_and_back_when_healed_and_no_client_notices(
    case: Site, fault: str, parameters: dict[str, Any], words: str
) -> None:
    lab, gateway = case.lab, case.gateway
    sick = (await case.add(5, "iri"))[1].id
    async with gateway.load() as stream:
        await served_by(stream, sick)
        await lab.fault(sick, fault, **parameters)
        await gateway.until_out(sick, words)
        unharmed(await restart_counts(stream))
        await flowing(stream)
        assert sick not in stream.report().by_node
        await lab.heal(sick)
        await gateway.until_serving(sick)
        await served_by(stream, sick)
    unharmed(stream.report())


@pytest.mark.parametrize(
    ("fault", "parameters", "words"),
    [
        ("garbage", {"layer": "body"}, "JSON"),
        ("error", {"status": 500}, "500"),
        ("half", {}, "close"),
    ],
)
async def test_a_fault_that_looks_like_a_valid_response_reaches_clients_only_briefly(
    case: Site, fault: str, parameters: dict[str, Any], words: str
) -> None:
    lab, gateway = case.lab, case.gateway
    sick = (await case.add(5, "iri"))[1].id
    async with gateway.load() as stream:
        await served_by(stream, sick)
        await lab.fault(sick, fault, **parameters)
        await gateway.until_out(sick, words)
        await restart_counts(stream)
        await flowing(stream)
        assert sick not in stream.report().by_node
        await lab.heal(sick)
        await gateway.until_serving(sick)
        await served_by(stream, sick)
    unharmed(stream.report())


async def test_a_hung_node_is_ejected_before_its_probes_fail_and_its_requests_are_answered() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        async with Gateway(lab.nodes, toml="[pools.main]\naffinity = false\n") as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load(rate=50.0) as stream:
                await served_by(stream, "iri-2")
                await lab.fault("iri-2", "hang")
                await gateway.until_out("iri-2")
                assert "no response to client requests" in gateway.log
                await flowing(stream, 100)
                await lab.heal("iri-2")
                await gateway.until_serving("iri-2")
                await served_by(stream, "iri-2")
            unharmed(stream.report())


async def test_a_node_that_is_slow_under_load_is_degraded_and_gets_a_small_share() -> None:
    toml = QUICK + "max_latency = 0.25\n"  # which the other nodes keep on a busy machine, too
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, toml=toml) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await served_by(stream, "iri-2")
                await lab.fault("iri-2", "slow", seconds=0.5)  # from a second on it would count as hanging

                def is_degraded(row: dict[str, Any]) -> bool:
                    said = re.match(r"latency ([\d.]+) s ", "; ".join(row["reasons"]))
                    return row["status"] == "degraded" and said is not None and float(said[1]) >= 0.5

                row = await gateway.until_node("iri-2", is_degraded, "is degraded by at least 0.5 s")
                assert row["serving"]
                await restart_counts(stream)
                await flowing(stream, 100)
                shares = stream.report().by_node
                assert shares.get("iri-2", 0) < 0.15 * sum(shares.values())
            unharmed(stream.report())


async def test_two_of_five_nodes_that_die_at_once_cost_no_request_and_are_out(case: Site) -> None:
    lab, gateway = case.lab, case.gateway
    first, second, *others = ids(await case.add(5, "iri"))
    async with gateway.load(connections=50, rate=400.0) as stream:
        await flowing(stream, 200)
        await lab.fault(first, "refuse")
        await lab.fault(second, "refuse")
        for node in (first, second):
            await gateway.until_node(node, lambda row: row["serving"] is False, "is out")
        await flowing(stream, 60)  # responses that were in flight
        unharmed(await restart_counts(stream))
        await flowing(stream, 200)
        assert set(stream.report().by_node) == set(others)
    unharmed(stream.report())


async def test_nodes_list_shows_the_reason_as_text_and_as_json(case: Site) -> None:
    lab, gateway = case.lab, case.gateway
    sick = (await case.add(3, "iri"))[1].id
    await lab.fault(sick, "refuse")
    await gateway.until_out(sick, "refused")
    table = await gateway.cli("nodes", "list")
    assert table.code == 0
    line = next(line for line in table.out.splitlines() if line.startswith(sick))
    assert "down" in line
    listed = await gateway.cli("nodes", "list", "--json")
    (row,) = [row for row in listed.json["nodes"] if row["id"] == sick]
    assert row["status"] == "down"
    assert any("refused" in reason for reason in row["reasons"])
    documented = "id url kind pool intent status reasons height lag latency_ms since source"
    assert set(documented.split()) <= set(row)
