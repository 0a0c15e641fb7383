"""Checkpoints: a counter in the store for each gateway's copy, which the gateway raises after it has seen changes.

If the store has a lower number than the gateway wrote last, it has gone back in time. This does not depend on the
store's own index, which a restore may move forward.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.common.ports import Entry

PREFIX = "nodegate/recovery/checkpoints/"


class Checkpoint(BaseModel):
    """The stored value of one gateway's checkpoint.

    `gateway` is the writer's name in the cluster, and `at` its time in seconds since the epoch. `joining` is True until
    the writer has received the cluster's state. `verified_for` has the checkpoint keys of the joining gateways for
    which the writer has compared the whole store with its copy since they appeared.
    """

    model_config = ConfigDict(frozen=True)

    number: int = 0
    gateway: str = ""
    at: float = 0.0
    joining: bool = False
    verified_for: frozenset[str] = frozenset()


def parse(value: bytes | str | None) -> Checkpoint:
    """Parse a checkpoint. A missing or damaged one gets the number 0."""
    with suppress(ValidationError):
        return Checkpoint.model_validate_json(value or "")
    return Checkpoint()


def parse_all(entries: Mapping[str, Entry]) -> dict[str, Checkpoint]:
    """The checkpoints among these entries, by key."""
    return {key: parse(entry.value) for key, entry in entries.items() if key.startswith(PREFIX)}
