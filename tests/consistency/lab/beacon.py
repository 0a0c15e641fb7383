"""Beacon nodes: the head, blocks and states by slot and by root, empty slots, reorgs and finality.

Only the first node keeps old blobs. The others return empty lists for them, and for some recent blocks too."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import cast

from consistency.history import Defect, Guarantee, Read
from consistency.lab.client import CallError, Client, Response, block_id
from consistency.lab.pruned import keep_only
from consistency.lab.workload import Action, LabWorkload
from consistency.schedule import Fault
from consistency.workload import Run
from nodegate.lab.beacon.node import GENESIS_BALANCE, UNFINALIZED_EPOCHS, BeaconChain, BeaconNode
from nodegate.lab.beacon.validators import SLOTS_PER_EPOCH
from nodegate.lab.faults import FaultName
from nodegate.lab.server import NodeServer

EMPTY_SLOT_SHARE = 0.25
"""While the fault `empty-slots` is active."""

KEPT_BLOBS = 100
BLOBLESS_EVERY = 3
LOST_EVERY = 5


class BeaconWorkload(LabWorkload):
    kind = "beacon"
    block_time = 1.0
    max_lateness = 1.0
    history_blocks = 400
    pruning = "checkpoint-synced"

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._empty_slots: Random | None = None
        self._reorg_depth = 0

    @property
    def beacon_chain(self) -> BeaconChain:
        return cast(BeaconChain, self.chain)

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await super().start_nodes()
        slots = range(self.height - self.history_blocks, self.height + self.history_blocks)
        self.beacon_chain.blobless_slots.update(slots[::BLOBLESS_EVERY])
        for node in nodes[1:]:
            keep_only(node, FaultName.PRUNED_BLOBS, KEPT_BLOBS)
        cast(BeaconNode, nodes[1].simulated).lost_blobs.update(slots[::LOST_EVERY])
        return nodes

    def roles(self) -> Mapping[str, Sequence[Action]]:
        head = (partial(self._header, name="head"), partial(self._block, name="head"))
        return {
            "wallet": (*head, partial(self._state, name="head"), self._by_recent_slot),
            "backend": (*head, self._by_recent_slot, self._by_recent_root),
            "indexer": (self._finalized, self._by_recent_slot, self._by_old_slot),
            "explorer": (self._by_recent_root, self._by_old_slot, self._blobs),
        }

    # The chain

    def faults(self) -> Sequence[Fault]:
        return (
            *super().faults(),
            Fault("empty-slots", self._skip_slots, seconds=(5.0, 15.0)),
            Fault("reorg", self._reorg, seconds=(0.0, 0.0), episodes=4),
        )

    @asynccontextmanager
    async def _skip_slots(self, random: Random) -> AsyncIterator[None]:
        self._empty_slots = random
        yield
        self._empty_slots = None

    @asynccontextmanager
    async def _reorg(self, random: Random) -> AsyncIterator[None]:
        self._reorg_depth = random.choice((1, 1, 2))
        yield

    def extend(self) -> None:
        chain = self.beacon_chain
        slot = self.height + 1
        if self._empty_slots is not None and self._empty_slots.random() < EMPTY_SLOT_SHARE:
            chain.empty_slots.add(slot)
        else:
            chain.orphan(self._reorg_depth, self.lab.now())
            self._reorg_depth = 0
            self.announce(slot, chain.last_block(slot - 1, slot))
        chain.extend(self.lab.now())

    # Calls

    async def _by_recent_slot(self, client: Client) -> None:
        await self._read(client, self.recent_height(client))

    async def _by_old_slot(self, client: Client) -> None:
        await self._read(client, self.old_height(client))

    async def _by_recent_root(self, client: Client) -> None:
        slot = self.recent_height(client)
        if block_id(slot) in self.run.truth.blocks:
            await self._read(client, slot, by_root=True)

    async def _read(self, client: Client, slot: int, *, by_root: bool = False) -> None:
        read = client.random.choice((self._header, self._block, self._state))
        response = await read(client, self.chain.hash_of(slot) if by_root else str(slot))
        operation = response.operation
        if response.document is None:
            # No version of the chain contains a block at an empty slot, so the checks accept its 404.
            operation.missing = block_id(slot)
        elif operation.defect is None:
            self.expect(response, _slot(response), slot)
            if operation.block != block_id(slot) and slot not in self.beacon_chain.empty_slots:
                operation.missing = block_id(slot)  # a state that skips the slot's block

    async def _header(self, client: Client, name: str) -> Response:
        response = await client.look_up(f"headers/{name:.12}", f"/eth/v1/beacon/headers/{name}")
        if response.document is not None:
            data = response.document["data"]
            slot = _slot(response)
            client.show(response, _read_of(name), slot)
            if data["canonical"] and response.operation.read is Read.KNOWN:
                response.operation.read = Read.CANONICAL
            self.expect_hash(response, data["root"], slot)
        return response

    async def _block(self, client: Client, name: str) -> Response:
        response = await client.look_up(f"blocks/{name:.12}", f"/eth/v2/beacon/blocks/{name}")
        if response.document is not None:
            slot = _slot(response)
            client.show(response, _read_of(name), slot)
            parent = self.beacon_chain.last_block(slot - 1, slot)
            self.expect_hash(response, response.document["data"]["message"]["parent_root"], parent)
        return response

    async def _state(self, client: Client, name: str) -> Response:
        """Only the simulated node's state says which block it is from; a real validator record does not."""
        response = await client.look_up(f"states/{name:.12}", f"/eth/v1/beacon/states/{name}/validators/1")
        if response.document is not None:
            data = response.document["data"]
            root = data["latest_block_root"]
            latest = self.beacon_chain.named_slots[root]
            response.operation.read = _read_of(name)
            response.operation.block = block_id(latest)
            response.operation.names_block = False
            self.expect(response, int(data["balance"]), GENESIS_BALANCE + _slot(response))
            self.expect_hash(response, root, latest)
        return response

    async def _blobs(self, client: Client) -> None:
        slot = client.random.choice((self.recent_height, self.old_height))(client)
        route = client.random.choice(("blobs", "blob_sidecars"))
        holders = self._blob_holders(slot)
        try:
            response = await client.look_up(f"{route}/{slot}", f"/eth/v1/beacon/{route}/{slot}?indices=1")
        except CallError:
            client.operations[-1].able_nodes = holders
            raise
        if response.document is not None and holders:
            self.expect(
                response, len(response.document["data"]), slot not in self.beacon_chain.blobless_slots
            )

    def _blob_holders(self, slot: int) -> frozenset[str]:
        """The nodes that have a slot's block and its blobs."""
        nodes = {node.id: cast(BeaconNode, node.simulated) for node in self.lab.nodes}
        now = self.lab.now()
        return frozenset(name for name, node in nodes.items() if node.has_blobs(slot, now))

    async def _finalized(self, client: Client) -> None:
        response = await self._header(client, "finalized")
        if response.document is None:
            raise response.fail("status 404")
        finalized = (self.height // SLOTS_PER_EPOCH - UNFINALIZED_EPOCHS) * SLOTS_PER_EPOCH
        if _slot(response) > finalized:
            response.operation.defect = Defect(Guarantee.VALID, f"slot {_slot(response)} is not finalized")


def _slot(response: Response) -> int:
    """The slot of a header, a block or a state."""
    data = response.document["data"]
    data = data.get("header", data)
    return int(data.get("message", data)["slot"])


def _read_of(name: str) -> Read:
    if name == "head":
        return Read.HEAD
    if name.startswith("0x"):
        return Read.KNOWN
    return Read.CANONICAL
