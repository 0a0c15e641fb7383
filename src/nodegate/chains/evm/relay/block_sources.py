"""How third parties agree on EVM blocks, receipts and logs, while a pool has no trusted node."""

from __future__ import annotations

from typing import Any

from nodegate.chains.evm.proofs import HEADER_FIELDS
from nodegate.kinds.differences import Comparison, Level, compact, differences_of
from nodegate.kinds.fields import optional_quantity
from nodegate.relay.jsonrpc import encode_call, json_field
from nodegate.relay.subscriptions.sources import HEADER_TIMEOUT, Ballot, Sources, elect

_BY_NUMBER = "eth_getBlockByNumber"

_STANDARD_FIELDS = frozenset(
    {*HEADER_FIELDS, "hash", "transactions", "logs"}
    | {"address", "topics", "data", "blockHash", "blockNumber", "transactionHash", "transactionIndex"}
    | {"logIndex", "removed"}
)
"""The fields of blocks, receipts and logs that subscriptions need. All node software returns these alike."""


class BlockSources(Sources):
    async def _agreed(self, method: str, params: list[Any], turn: int) -> str | None:
        if method == _BY_NUMBER and params[0] == "latest":
            return await self._head(turn)
        return await super()._agreed(method, params, turn)

    async def _head(self, turn: int) -> str | None:
        """Ask several third parties for their heads, and return the highest block that other owners confirm, as JSON,
        or None.

        This waits for all responses, up to a timeout. If it took the first head on which enough owners agree, a
        malicious node could hold subscribers back by echoing a lagging node's head."""
        by_height: dict[int, dict[str, Ballot]] = {}
        async for node, ballot in self._ballots(
            encode_call(_BY_NUMBER, ["latest", False]), turn, HEADER_TIMEOUT
        ):
            if (height := optional_quantity(json_field(ballot.standard.encode(), "number"))) is not None:
                by_height.setdefault(height, {})[node] = ballot
        for height in sorted(by_height, reverse=True):
            body = encode_call(_BY_NUMBER, [hex(height), False])
            if result := elect(self.trust(), by_height[height]) or await self._vote(
                body, turn, HEADER_TIMEOUT
            ):
                return result
        return None

    @staticmethod
    def _ballot(method: str, result: Any) -> Ballot | None:
        # Some chains return `null` for an empty list of logs.
        if result is None and method == "eth_getLogs":
            result = []
        if result is None:
            return None
        standard = Comparison(Level.EQUIVALENT, differences_of("evm"), _STANDARD_FIELDS).normal_form(result)
        return Ballot(compact(result), compact(standard))
