"""A pool keeps its size: what dies is replaced, what is too much goes, and nothing that was started is forgotten."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from nodegate.lab.control import Control
from support import until
from support.daemon.starting import forked_nodegate
from support.gateway import QUICK, Gateway, flowing, quick_lab, unharmed
from support.site import Site

pytestmark = pytest.mark.scenario

EAGER = "cooldown = 0.2\nreplace_after = 1.0\nidle_for = 0.5\ntimeout = 20.0\n"


class ScaledSite(Site):
    async def rows(self) -> list[dict[str, Any]]:
        """Nodes that nodegate started."""
        return [row for name, row in (await self.gateway.nodes()).items() if "-auto-" in name]

    async def scaling(self) -> dict[str, Any]:
        document = await self.gateway.api("GET", "/api/v1/scaling")
        pool: dict[str, Any] = document["pools"][0]
        return pool

    async def until_events(self, kind: str, count: int) -> list[dict[str, Any]]:
        """The events of the kind, the oldest first, once there are so many."""

        async def enough_events() -> list[dict[str, Any]]:
            document = await self.gateway.api("GET", f"/api/v1/events?kind={kind}")
            return document["events"] if len(document["events"]) >= count else []

        events: list[dict[str, Any]] = await until(enough_events, what=f"{count} events {kind}")
        return events

    async def until_started(self, count: int = 1) -> list[str]:
        async def serving() -> list[str]:
            found = [row["id"] for row in await self.rows() if row["serving"] and row["status"] == "up"]
            return found if len(found) == count else []

        names: list[str] = await until(serving, what=f"{count} started nodes serve", every=0.05)
        return names

    def of_its_own(self) -> list[str]:
        return [node.id for node in self.lab.nodes if "-auto-" in node.id]


@asynccontextmanager
async def scaled_site(
    *, scaling: str = "size = 3\n", start: str = "", **options: Any
) -> AsyncIterator[ScaledSite]:
    """Three lab nodes behind a gateway whose pool the lab itself scales."""
    async with quick_lab() as lab, AsyncExitStack() as stack:
        control = Control(lab)
        url = await control.start()
        provider = [str(forked_nodegate()), "lab", "provider"]
        table = f"\n[pools.main.scaling]\n{scaling}{EAGER}"
        table += f"start = {start or json.dumps([*provider, 'start', '--control', url])}\n"
        table += f"stop = {json.dumps([*provider, 'stop', '--control', url])}\n"
        stack.push_async_callback(control.stop)
        gateway = await stack.enter_async_context(Gateway(await lab.start(3), toml=QUICK + table, **options))
        await gateway.until_serving("iri-1", "iri-2", "iri-3")
        yield ScaledSite(lab, gateway, stack)


async def test_a_dead_node_is_replaced_and_the_replacement_goes_when_it_is_back() -> None:
    async with scaled_site() as pool:
        load = pool.gateway.load()
        await load.start()
        await pool.lab.fault("iri-2", "refuse")
        (name,) = await pool.until_started()
        assert pool.of_its_own() == [name]
        await flowing(load)
        await pool.lab.heal("iri-2")
        await until(lambda: not pool.of_its_own(), what="the replacement is stopped")
        await until(is_settled(pool), what="nothing is owed any more")
        unharmed(await load.stop())
        said = await pool.gateway.cli("scale", "status")
        assert said.code == 0
        assert "3 healthy, 3 wanted" in said.out
        logged = await pool.until_events("scaled", 3)
        assert [(row["data"]["action"], row["data"]["node"]) for row in logged] == [
            ("start", name),
            ("drain", name),
            ("stop", name),
        ]
        assert {row["subject"] for row in logged} == {"pool/main"}
        # Two, unless the machine was so busy that the first probes of the others took too long.
        assert re.fullmatch(
            f"pool main: {name} was started: [012] healthy nodes?, 3 wanted", logged[0]["text"]
        )


def is_settled(pool: ScaledSite) -> Any:
    async def settled() -> bool:
        return not (await pool.scaling())["own"] and not await pool.rows()

    return settled


async def test_a_node_that_was_started_is_not_forgotten_over_a_restart_and_goes_when_it_is_removed() -> None:
    async with scaled_site(scaling="size = 4\n") as pool:
        (name,) = await pool.until_started()
        await pool.gateway.kill()
        await pool.gateway.start()
        assert [own["id"] for own in (await pool.scaling())["own"]] == [name]
        assert (await pool.gateway.cli("nodes", "remove", name)).code == 0
        await until(lambda: name not in pool.of_its_own(), what="the node itself is stopped")
        (other,) = await pool.until_started()
        assert other != name


async def test_a_failing_provider_is_reported_with_its_message_and_retried_for_the_same_node(
    tmp_path: Path,
) -> None:
    calls = tmp_path / "calls"
    script = f"read -r line; echo $NODEGATE_NODE >> {calls}; echo 'no quota left' >&2; exit 4"
    async with scaled_site(scaling="size = 4\n", start=json.dumps(["/bin/sh", "-c", script])) as pool:
        await until(
            lambda: calls.exists() and len(calls.read_text().split()) > 1,
            what="the provider is retried",
        )
        assert len(set(calls.read_text().split())) == 1
        said = await pool.gateway.cli("scale", "status", "--json")
        assert said.code == 1
        (row,) = said.json["pools"]
        assert "ended with exit code 4: no quota left" in row["failure"]
        assert [own["phase"] for own in row["own"]] == ["starting"]
        logged = await pool.until_events("scaling-failed", 2)
        assert logged[0]["text"].endswith("ended with exit code 4: no quota left")
        assert logged[0]["severity"] == "warning"

        async def fires() -> bool:
            alerts = await pool.gateway.api("GET", "/api/v1/alerts")
            return any(row["rule"] == "scaling-failed" for row in alerts["alerts"])

        await until(fires, what="the alert fires")


async def test_a_dry_run_shows_the_very_call_and_makes_none() -> None:
    async with scaled_site(scaling="size = 4\ndry_run = true\n") as pool:

        def said_so() -> list[str]:
            # On a busy machine the first probes may take so long that fewer nodes count as healthy at first.
            lines = [line for line in pool.gateway.log.splitlines() if "dry run: would start a node" in line]
            return [line for line in lines if "3 healthy nodes, 4 wanted" in line]

        await until(said_so, what="it says what it would do")
        said = await pool.gateway.cli("scale", "status", "--dry-run")
        assert "would call:" in said.out
        assert "NODEGATE_ACTION=start" in said.out
        assert '"healthy": 3, "wanted": 4' in said.out
        assert pool.of_its_own() == []
        assert len(said_so()) == 1


async def test_more_load_brings_nodes_up_to_the_limit() -> None:
    async with scaled_site(scaling="size = 3\nmax_size = 4\nload_per_node = 5.0\n") as pool:
        load = pool.gateway.load(connections=30, rate=120.0)
        await load.start()

        async def asks_for_more() -> dict[str, Any] | None:
            row = await pool.scaling()
            return row if (row["rate"] or 0) > 4 * 5.0 else None

        # The figures are those of one moment: on a busy machine the next one may bring less load.
        row = await until(asks_for_more, what="the load asks for more nodes than there may be")
        assert row["wanted"] == 4
        await pool.until_started(1)
        unharmed(await load.stop())
