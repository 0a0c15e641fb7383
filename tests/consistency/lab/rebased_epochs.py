"""IOTA Rebased with an epoch every few seconds, and clients that read what the cache keeps for an epoch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from consistency.history import Defect, Guarantee, Read
from consistency.lab.client import Client
from consistency.lab.rebased import RebasedWorkload
from consistency.lab.workload import Action
from nodegate.lab.server import NodeServer

EPOCH_CHECKPOINTS = 40


class EpochWorkload(RebasedWorkload):
    pool_settings = "cache_changing_state = true"

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await super().start_nodes()
        self.ledger.epoch_length = EPOCH_CHECKPOINTS
        self.ledger.epoch_seconds = EPOCH_CHECKPOINTS * self.block_time
        return nodes

    def roles(self) -> Mapping[str, Sequence[Action]]:
        shared = (self._apys, self._system_state)
        return {
            "wallet": (*shared, self._latest_number, self._clock_balance),
            "visitor": shared,
            "backend": (*shared, self._newest_page, self._recent_checkpoint),
            "sender": (*shared, self._latest_number, self._send),
        }

    async def _apys(self, client: Client) -> None:
        await self._read_epoch(client, "iotax_getValidatorsApy")

    async def _system_state(self, client: Client) -> None:
        await self._read_epoch(client, "iotax_getLatestIotaSystemState")

    async def _read_epoch(self, client: Client, method: str) -> None:
        """The result shows its epoch's first checkpoint, and must not be from before one that the client has seen."""
        response = await self._call(client, method)
        epoch = int(response.document["epoch"])
        if epoch < (seen := self.ledger.epoch_of(client.height)):
            response.operation.defect = Defect(Guarantee.MONOTONIC, f"epoch {epoch} after epoch {seen}")
            return
        client.show(response, Read.CANONICAL, epoch * EPOCH_CHECKPOINTS)
        response.operation.names_block = False
