"""Checkpoints, which reveal that the shared store (Consul or Kubernetes) was wiped or rolled back.

A checkpoint is a counter that each gateway keeps in the store, and increments after it has seen changes. If the store
has a lower number than the gateway last wrote, the store has gone back in time. The store's own change counter cannot
show that, because restoring a snapshot may increase it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.ports import Entry

PREFIX = "nodegate/recovery/checkpoints/"


class Checkpoint(BaseModel):
    """A counter (`number`) that one gateway keeps in the shared store, to notice if the store is rolled back.

    `gateway` is the writer's name, and `at` the time of writing, in seconds since the epoch. `joining` is True until
    the writer has received the cluster's state.

    `verified_for` tells joining gateways that the store is complete. It lists their checkpoint keys once the writer has
    seen them join and then compared the whole store with its local copy.
    """

    model_config = ConfigDict(frozen=True)

    number: int = 0
    gateway: str = ""
    at: float = 0.0
    joining: bool = False
    verified_for: frozenset[str] = frozenset()


def parse(value: bytes | str | None) -> Checkpoint:
    """Parse the JSON of a gateway's checkpoint, its counter in the shared store. A missing or damaged value gives a
    checkpoint with the number 0."""
    with suppress(ValidationError):
        return Checkpoint.model_validate_json(value or "")
    return Checkpoint()


def parse_all(entries: Mapping[str, Entry]) -> dict[str, Checkpoint]:
    """Parse the gateways' checkpoints (their counters in the shared store) among `entries`, by key. Other entries are
    skipped."""
    return {key: parse(entry.value) for key, entry in entries.items() if key.startswith(PREFIX)}
