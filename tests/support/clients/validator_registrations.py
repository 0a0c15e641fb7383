"""Items of the requests with which a validator client registers."""

from __future__ import annotations

import json
import random
from typing import Any

from nodegate.chains.beacon.registrations.formats import Registration, Topic, parse

ALICE = "0x" + "a1" * 20
BOB = "0x" + "b0" * 20


def fee_recipient(index: int, address: str = ALICE) -> dict[str, Any]:
    return {"validator_index": str(index), "fee_recipient": address}


def builder_registration(index: int) -> dict[str, Any]:
    """With a key and a signature that compress as badly as real ones."""
    noise = random.Random(index)
    pubkey = f"0x{noise.randbytes(48).hex()}"
    message = {"fee_recipient": ALICE, "gas_limit": "60000000", "timestamp": "1700000000", "pubkey": pubkey}
    return {"message": message, "signature": f"0x{noise.randbytes(96).hex()}"}


def builder_ssz(item: dict[str, Any]) -> bytes:
    message = item["message"]
    parts = (
        bytes.fromhex(message["fee_recipient"][2:]),
        int(message["gas_limit"]).to_bytes(8, "little"),
        int(message["timestamp"]).to_bytes(8, "little"),
        bytes.fromhex(message["pubkey"][2:]),
        bytes.fromhex(item["signature"][2:]),
    )
    return b"".join(parts)


def committee_subscription(index: int, slot: int) -> dict[str, Any]:
    committee = {"committee_index": "3", "committees_at_slot": "64", "slot": str(slot)}
    return {"validator_index": str(index), **committee, "is_aggregator": True}


def sync_subscription(index: int, until_epoch: int) -> dict[str, Any]:
    return {"validator_index": str(index), "sync_committee_indices": ["7"], "until_epoch": str(until_epoch)}


def parsed(topic: Topic, items: list[dict[str, Any]], now: float) -> list[Registration]:
    return parse(topic, json.dumps(items).encode(), "application/json", now)
