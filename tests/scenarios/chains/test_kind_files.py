"""The guide's kind file, from `nodegate check` to a running gateway with reloads."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientSession

from support import until
from support.gateway import ROUND_ROBIN, Gateway, run
from support.manual import Page
from support.nodes.near import KIND_FILE, NearNode

pytestmark = pytest.mark.scenario

WRONG_PATH = KIND_FILE.replace("header.hash", "header.hsah")
WRONG_PATH_ERROR = 'kinds/near.toml:14: probe.hash_at: block: header.hsah is missing; header is an object with "height", "hash"'


def write_kind_file(folder: Path, text: str) -> Path:
    (folder / "kinds").mkdir(exist_ok=True)
    file = folder / "kinds" / "near.toml"
    file.write_text(text)
    return file


async def call(gateway: Gateway, method: str, **params: object) -> dict[str, Any]:
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    async with ClientSession() as client, client.post(gateway.url, json=request) as response:
        return await response.json()


async def until_cached(gateway: Gateway, nodes: Sequence[NearNode], method: str, **params: object) -> None:
    def node_calls() -> int:
        return sum(node.calls[f"{method} {json.dumps(params)}"] for node in nodes)

    async def is_cached() -> bool:
        before = node_calls()
        return "result" in await call(gateway, method, **params) and 0 < before == node_calls()

    await until(is_cached, what=f"{method} is served from a cache")


async def test_check_shows_what_a_kind_file_reads_and_where_a_path_is_wrong(tmp_path: Path) -> None:
    async with NearNode() as node:
        options = ("--timeout", "60", "--max-latency", "60", "--kind-file")
        good = await run("check", node.url, *options, str(write_kind_file(tmp_path, KIND_FILE)))
        bad = await run("check", node.url, *options, str(write_kind_file(tmp_path, WRONG_PATH)))
    assert good.code == 0, good
    reads, abilities = good.out.split("Abilities:\n")
    values = dict(line.split() for line in reads.splitlines()[1:])
    assert abilities in Page.read("guides/add-a-chain.md").text
    assert (values["height"], values["finalized"], values["hash_at"]) == ("1000", "998", node.hash_of(1000))
    assert bad.code == 2
    assert WRONG_PATH_ERROR in bad.out


async def test_a_kind_file_is_added_by_a_reload_and_gives_routing_and_fork_and_lag_checks() -> None:
    async with (
        NearNode("archive") as archive,
        NearNode("pruned", earliest=900) as pruned,
        NearNode("faulty", earliest=900) as faulty,
        Gateway(toml=ROUND_ROBIN.replace("timeout = 5.0", "timeout = 25.0")) as gateway,
    ):
        nodes = (archive, pruned, faulty)
        file = write_kind_file(gateway.home, KIND_FILE)
        assert f"{file}: added" in (await gateway.cli("reload", "--json")).json["changes"]
        assert (await gateway.cli("nodes", "add", archive.url, "--id", "archive")).code == 0
        for node in (pruned, faulty):
            await gateway.api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "near"})
        await gateway.until_serving("archive", "pruned", "faulty")
        overlay = gateway.home / "overlay.toml"
        overlay.write_text('kind = "near"\n[methods.query]\ncost = 2\n')
        assert (await gateway.cli("policy", "apply", str(overlay))).code == 0
        assert "error" in await call(gateway, "adv_produce_blocks")

        await gateway.until_history("archive", lane="blocks")
        assert (await call(gateway, "block", block_id=500))["result"]["header"]["height"] == 500

        await until_cached(gateway, nodes, "block", block_id=950)
        await until_cached(gateway, nodes, "status")

        archive.skipped = pruned.skipped = frozenset({960})
        for _ in nodes:  # at least one of these calls begins at a node that lacks the block
            assert "result" in await call(gateway, "query", block_id=960)

        faulty.forked_at = 990
        await gateway.until_out("faulty", "on a minority fork")
        faulty.forked_at = None
        await gateway.until_serving("faulty")
        faulty.height = 940
        await gateway.until_out("faulty", "60 blocks behind")

        for text, error in (
            (WRONG_PATH, WRONG_PATH_ERROR),
            (KIND_FILE.replace("chain_id", "version.build"), "near.toml:11: probe.chain: reads '2.6.3', but"),
            (KIND_FILE.replace("port =", "prot ="), "kinds/near.toml:3: node.prot: unknown key"),
        ):
            file.write_text(text)
            refused = await gateway.cli("reload")
            assert refused.code != 0
            assert error in refused.err
        file.unlink()
        assert "the pool 'main' has near nodes" in (await gateway.cli("reload")).err
        await gateway.until_serving("archive", "pruned")
        assert "result" in await call(gateway, "query", block_id=950)

        file.write_text(KIND_FILE.replace("[methods.query]", "[methods.query]\ndeny = true"))
        assert (await gateway.cli("reload")).code == 0

        async def is_refused() -> bool:
            return "error" in await call(gateway, "query", block_id=950)

        await until(is_refused, what="the changed policy is active")

        # As a gateway of a cluster that has not got the file.
        file.unlink()
        await gateway.restart()
        await gateway.until_node("archive", lambda row: "not a kind" in str(row["reasons"]), "is unknown")
        assert "error" in await call(gateway, "adv_produce_blocks")
        assert [each for node in nodes for each in node.calls if "adv_" in each] == []
