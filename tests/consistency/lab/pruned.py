"""The usual pool of Bitcoin and CometBFT: one archive node and two pruned ones, which speak JSON-RPC."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence, Set
from typing import Any, ClassVar

from consistency.history import Read
from consistency.lab.client import CallError, Client, Response, block_id
from consistency.lab.workload import Action, LabWorkload
from nodegate.lab.faults import FaultName
from nodegate.lab.server import NodeServer

KEPT_BLOCKS = 45


def keep_only(node: NodeServer, pruning: FaultName, blocks: int) -> None:
    """Prune a node for the whole run. As a fault that would end with the next, because a node has one at a time."""
    fault_blocks = node.simulated.fault_blocks
    node.simulated.fault_blocks = lambda name: blocks if name is pruning else fault_blocks(name)


def at(choose: Callable[[Client], int], read: Callable[[Client, int], Awaitable[None]]) -> Action:
    """The action that reads at a chosen height."""
    return lambda client: read(client, choose(client))


class PrunedPoolWorkload(LabWorkload):
    block_time = 1.0
    max_lateness = 1.0
    pruning = None
    not_found: ClassVar[tuple[str, ...]]
    """Parts of the errors which mean that there is no such block or transaction."""
    error_statuses: ClassVar[tuple[int, ...]] = ()
    """With these statuses, a node sends ordinary JSON-RPC errors."""

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await self.lab.start(3, self.kind)
        for node in nodes[1:]:
            keep_only(node, FaultName.PRUNED, KEPT_BLOCKS)
        return nodes

    async def call(
        self,
        client: Client,
        method: str,
        params: Any,
        height: int | None = None,
        able: Set[str] | None = None,
    ) -> Response:
        """The response's document is the result, or None for "not found". `height` is the block that the call needs.
        `able` are the nodes that have its data, if that takes more than the block."""
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        holders = self.holders(height)
        try:
            response = await client.request(
                f"{method} {height or ''}", "/", body, statuses=self.error_statuses
            )
            error = response.document.get("error")
            if error is not None and not any(text in str(error) for text in self.not_found):
                raise response.fail(f"error {error['code']}: {error['message'][:40]}")
        except CallError:
            client.operations[-1].able_nodes = holders if able is None else holders & able
            raise
        return Response(response.document.get("result"), response.operation)

    @property
    def archive(self) -> frozenset[str]:
        return frozenset({self.lab.nodes[0].id})

    def holders(self, height: int | None) -> frozenset[str]:
        """The nodes that have a block. If there is none yet, only the archive node's "not found" proves that."""
        heads = {node.id: node.simulated.height(self.lab.now()) for node in self.lab.nodes}
        if height is None:
            return frozenset(heads)
        if height > max(heads.values()):
            return self.archive
        return frozenset(
            node
            for node, head in heads.items()
            if height <= head and (node in self.archive or height > head - KEPT_BLOCKS)
        )

    def show_or_miss(
        self, client: Client, response: Response, read: Read, height: int, found: object
    ) -> bool:
        """Record a lookup of something in the block at `height`. Returns whether it was `found`."""
        if found:
            client.show(response, read, height)
        else:
            response.operation.missing = block_id(height)
        return bool(found)
