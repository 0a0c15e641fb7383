"""A simulated beacon node: status and head endpoints. Slots are the heights of the lab's chain. Pure."""

from __future__ import annotations

from typing import Any, Final

from nodegate.common.model import Instant, Seconds
from nodegate.tools.lab.chain import Chain, ChainNode
from nodegate.tools.lab.evm import CHAIN_ID, OTHER_CHAIN_ID
from nodegate.tools.lab.faults import FaultName
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.outcomes import Forwarded, Reply

SLOTS_PER_EPOCH: Final = 32

UNFINALIZED_EPOCHS: Final = 2
"""Finality lags this many epochs behind the head."""

HEADERS_PATH: Final = "/eth/v1/beacon/headers/"
BLOBS_PATH: Final = "/eth/v1/beacon/blobs/"
_BLOB: Final = "0x" + "00" * 131_072

EVENTS_PATH: Final = "/eth/v1/events"


class BeaconNode(ChainNode):
    """One node; the chain is shared by all. `events` is the URL that serves its event stream."""

    kind = "beacon"

    def __init__(self, chain: Chain, *, name: str, delay: Seconds, events: str | None = None) -> None:
        self.events = events
        super().__init__(chain, name=name, delay=delay)

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Forwarded]:
        path = request.target.partition("?")[0]
        if request.method != "GET":
            return "unknown", _error(405, "Method not allowed")
        if path == EVENTS_PATH and self.events is not None:
            return path, Forwarded(self.events)
        if path == "/eth/v1/node/health":
            return path, Reply(status=206 if self._distance(now) else 200)
        if path.startswith(BLOBS_PATH):
            lacks = self.has_fault(FaultName.NO_BLOBS)
            return BLOBS_PATH, _error(400, "Too few data columns") if lacks else Reply(
                document={"data": [_BLOB] * 6}
            )
        documents = {
            "/eth/v1/node/syncing": self._syncing,
            "/eth/v1/node/version": lambda _: {"version": "Lighthouse/v8.0.1-lab/x86_64-linux"},
            "/eth/v1/node/peer_count": lambda _: {"connected": "64", "disconnected": "3"},
            "/eth/v1/config/deposit_contract": self._contract,
            "/eth/v1/beacon/states/head/finality_checkpoints": self._finality,
        }
        if path.startswith(HEADERS_PATH):
            slot = self._slot_of(path.removeprefix(HEADERS_PATH), now)
            reply = (
                _error(404, "Not found")
                if slot is None
                else Reply(document={"data": self._header(slot, now)})
            )
            return f"{HEADERS_PATH}head" if path.endswith("/head") else f"{HEADERS_PATH}{{block}}", reply
        if path not in documents:
            return "unknown", _error(404, "Not found")
        return path, Reply(document={"data": documents[path](now)})

    def _distance(self, now: Instant) -> int:
        return self.latest(now) - self.height(now)

    def _syncing(self, now: Instant) -> dict[str, Any]:
        distance = self._distance(now)
        return {
            "head_slot": str(self.height(now)),
            "sync_distance": str(distance),
            "is_syncing": distance > SLOTS_PER_EPOCH,
            "is_optimistic": False,
            "el_offline": self.has_fault(FaultName.UNHEALTHY),
        }

    def _contract(self, now: Instant) -> dict[str, str]:
        del now
        wrong = self.has_fault(FaultName.WRONG_CHAIN)
        return {"chain_id": str(OTHER_CHAIN_ID if wrong else CHAIN_ID), "address": f"0x{0:040x}"}

    def _finalized_epoch(self, now: Instant) -> int:
        return max(0, self.height(now) // SLOTS_PER_EPOCH - UNFINALIZED_EPOCHS)

    def _slot_of(self, block: str, now: Instant) -> int | None:
        """The slot of a block given by name, slot or checkpoint root; None if the node does not have it."""
        head, finalized = self.height(now), self._finalized_epoch(now) * SLOTS_PER_EPOCH
        names = {self.hash_of(slot, now): slot for slot in (finalized, finalized + SLOTS_PER_EPOCH)}
        names |= {"head": head, "finalized": head if self.has_fault(FaultName.FALSE_FINALITY) else finalized}
        slot = int(block) if block.isascii() and block.isdecimal() and len(block) < 20 else names.get(block)
        return slot if slot is not None and slot <= head else None

    def _finality(self, now: Instant) -> dict[str, Any]:
        epoch = self._finalized_epoch(now)
        names = {"finalized": epoch, "current_justified": epoch + 1, "previous_justified": epoch}
        return {
            name: {"epoch": str(each), "root": self.hash_of(each * SLOTS_PER_EPOCH, now)}
            for name, each in names.items()
        }

    def _header(self, height: int, now: Instant) -> dict[str, Any]:
        message = {"slot": str(height), "parent_root": self.hash_of(height - 1, now)}
        return {"root": self.hash_of(height, now), "canonical": True, "header": {"message": message}}


def _error(status: int, message: str) -> Reply:
    return Reply(status=status, document={"code": status, "message": message})
