"""IOTA Rebased nodes with different versions and retention, and calls in which they differ."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any

from consistency.audits.kind import Edit, Request, batch, rewritten, rpc
from consistency.lab.rebased import CLOCK_OWNER, KEPT_CHECKPOINTS, RebasedWorkload, pruned, unindexed
from consistency.volunteers.workload import FORGED
from consistency.workload import Run
from nodegate.base.text.base58 import base58
from nodegate.lab.server import NodeServer

TRANSACTION = dict.fromkeys(
    ("showInput", "showEffects", "showEvents", "showObjectChanges", "showBalanceChanges"), True
)
OBJECT = dict.fromkeys(("showType", "showOwner", "showContent", "showPreviousTransaction"), True)
OWNERS = 200
_RETENTION = {"pruned": pruned, "unindexed": unindexed}


class AuditedRebased(RebasedWorkload):
    honest_software = ("archive", "pruned", "unindexed", "newer", "late")
    forgeries = ("recent_payment", "recent_history", "coin", "coins", "unknown_payment")
    searches = ("clock", "old_transactions", "new_transactions", "pages", "past_objects")
    anchors = ("digest",)
    heights = ("checkpoint", "version")

    def __init__(self, run: Run, software: Mapping[str, str]) -> None:
        super().__init__(run)
        self._software = software

    async def start_nodes(self) -> Sequence[NodeServer]:
        for name, software in self._software.items():
            node = (await self.lab.add(self.kind, name=name)).simulated
            if software in _RETENTION:
                node.state = partial(_RETENTION[software], node.state)
            if software == "late":
                await self.lab.fault(name, "late", seconds=self.max_lateness)
        return self.lab.nodes

    def background(self) -> Sequence[Coroutine[object, object, None]]:
        return ()

    def habits(self, node: str) -> Edit:
        return lambda _, result: rewritten(result, _as_newer) if self._software[node] == "newer" else result

    def forge(self, call: Any, result: Any) -> Any:
        if call["method"] == "iota_getTransactionBlock" and result is None:
            change = {"owner": {"AddressOwner": CLOCK_OWNER}, "amount": "1"}
            result = {
                "digest": call["params"][0],
                "checkpoint": str(self.height - 20),
                "balanceChanges": [change],
            }
        return rewritten(
            result, lambda each: each | dict.fromkeys(each.keys() & {"amount", "balance"}, FORGED)
        )

    # Calls whose results even a pruned node can check

    def _payment(self, random: Random, youngest: int, oldest: int) -> str:
        checkpoint = self.height - random.randint(youngest, oldest)
        return self._clock_transactions.get(checkpoint) or self.ledger.system_digest(checkpoint)

    def recent_payment(self, random: Random) -> Request:
        return rpc(
            "iota_getTransactionBlock",
            self._payment(random, 10, 20),
            _some(TRANSACTION, random) | {"showBalanceChanges": True},
        )

    def recent_history(self, random: Random) -> Request:
        options = _some(TRANSACTION, random) | {"showBalanceChanges": True}
        query = {"filter": {"FromAddress": CLOCK_OWNER}, "options": options}
        return rpc("iotax_queryTransactionBlocks", query, None, random.randint(1, 5), True)

    def coin(self, random: Random) -> Request:
        return rpc("iota_getObject", random.choice(self._coins(_owner(random))).id, OBJECT)

    def coins(self, random: Random) -> Request:
        return rpc("iotax_getCoins", _owner(random))

    def unknown_payment(self, random: Random) -> Request:
        return rpc("iota_getTransactionBlock", base58(random.randbytes(32)), TRANSACTION)

    # Calls in which honest nodes differ

    def clock(self, random: Random) -> Request:
        coin = self._coins(CLOCK_OWNER)[0].id
        options = _some(OBJECT, random)
        return random.choice(
            [
                rpc("iota_getObject", random.choice((coin, "0x6")), options),
                rpc("iota_multiGetObjects", [coin, _owner(random)], options),
                rpc("iotax_getCoins", CLOCK_OWNER, None, None, random.randint(1, 50)),
                rpc("iotax_getOwnedObjects", CLOCK_OWNER, {"options": options}),
            ]
        )

    def old_transactions(self, random: Random) -> Request:
        return self._transactions(random, KEPT_CHECKPOINTS // 3, 3 * KEPT_CHECKPOINTS)

    def new_transactions(self, random: Random) -> Request:
        return self._transactions(random, 0, 6)

    def _transactions(self, random: Random, youngest: int, oldest: int) -> Request:
        digests = list({self._payment(random, youngest, oldest) for _ in range(3)})
        options = _some(TRANSACTION, random)
        query = {"filter": {"FromAddress": CLOCK_OWNER}, "options": options}
        return random.choice(
            [
                rpc("iota_getTransactionBlock", digests[0], options),
                rpc("iota_multiGetTransactionBlocks", [*digests, base58(random.randbytes(32))], options),
                rpc("iotax_queryTransactionBlocks", query, None, random.randint(1, 8), youngest == 0),
                batch(*(rpc("iota_getTransactionBlock", each, options) for each in digests)),
            ]
        )

    def pages(self, random: Random) -> Request:
        """At the head, and where pruned nodes mix up their checkpoints."""
        cursor = self.height - random.choice((0, KEPT_CHECKPOINTS)) - random.randint(0, 8)
        return rpc("iota_getCheckpoints", str(cursor), random.randint(1, 8), random.random() < 0.3)

    def past_objects(self, random: Random) -> Request:
        coin = self._coins(CLOCK_OWNER)[0]
        return rpc(
            "iota_tryGetPastObject", coin.id, random.randint(1, coin.version + 1), _some(OBJECT, random)
        )


def _owner(random: Random) -> str:
    return f"0x{0x1000 + random.randrange(OWNERS):064x}"


def _some(options: Mapping[str, bool], random: Random) -> dict[str, bool]:
    return {name: random.random() < 0.7 for name in options}


def _as_newer(record: dict[str, Any]) -> dict[str, Any]:
    """Also as an indexer writes it, with whole addresses in types."""
    changed = dict(record)
    if "balanceChanges" in record:
        changed["balanceChanges"] = record["balanceChanges"][::-1]
    if "objectChanges" in record:
        changed["objectChanges"] = [
            {"type": "unwrapped", "objectId": "0x77", "version": "1"},
            *record["objectChanges"],
        ]
    if "validatorSignature" in record:
        changed["validatorSignature"] = record["validatorSignature"][::-1]
    if "coinType" in record:
        changed["coinType"] = record["coinType"].replace("0x2::", f"0x{2:064x}::")
    return changed
