"""Nodes of all kinds, named by their addresses alone."""

from __future__ import annotations

import pytest

from nodegate.lab.lab import KINDS
from support import free_port
from support.gateway import Gateway, quick_lab, run

pytestmark = pytest.mark.scenario


async def test_the_kinds_of_nodes_are_found_by_asking_them() -> None:
    async with quick_lab() as lab, Gateway(start=False) as gateway:
        nodes = [(await lab.start(1, kind))[0] for kind in KINDS]
        gateway.options = tuple(word for node in nodes for word in ("--node", node.url))
        await gateway.start()
        ids = [f"{node.host}-{node.port}" for node in nodes]
        await gateway.until_serving(*ids)
        found = await gateway.nodes()
        assert [found[name]["kind"] for name in ids] == list(KINDS)
        assert all(
            f"http://{node.host}:{node.port} is a node of kind {node.kind}" in gateway.log for node in nodes
        )
        shown = await gateway.cli("nodes", "list")
        assert {line.split()[2] for line in shown.out.splitlines()[1:]} == set(KINDS)
        (wasp,) = await lab.start(1, "evm", habits=("wasp",))
        checked = await run("check", wasp.url.removesuffix("/v1/chain/evm"))
        assert (checked.code, f"found to be evm at {wasp.url}" in checked.out) == (0, True), checked
        one, two = await lab.start(2, KINDS[0])
        added = await gateway.cli("nodes", "add", one.url.removeprefix("http://"), "--wait")
        assert (added.code, f"kind {one.kind}" in added.err) == (0, True), added
        listed = f"# both\n{one.url}\n{two.url}\n"
        done = await gateway.cli("nodes", "import", "-", stdin=listed)
        assert (done.code, done.err.endswith("1 added, 1 unchanged\n")) == (0, True), done
        done = await gateway.cli("nodes", "import", "-", stdin=f"{listed}http://127.0.0.1:{free_port()}\n")
        assert (done.code, "standard input:4: connection refused" in done.err) == (3, True), done
