"""Checkpoints: a counter in the store for each gateway's copy, which the gateway raises after it has seen changes.

If the store has a lower number than the gateway wrote last, it has gone back in time. This does not depend on the store's
own index, which a restore may move forward."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.common.ports import Entry

PREFIX = "nodegate/recovery/checkpoints/"


class Checkpoint(BaseModel):
    """`gateway` is the writer's name in the cluster, and `at` its time in seconds since the epoch. `joining` is True
    until it has had the cluster's state. `verified_for` has the keys of the joining gateways' checkpoints after whose
    appearance the writer has compared the whole store with its copy."""

    model_config = ConfigDict(frozen=True)

    number: int = 0
    gateway: str = ""
    at: float = 0.0
    joining: bool = False
    verified_for: frozenset[str] = frozenset()


def parse(value: bytes | str | None) -> Checkpoint:
    """A missing or damaged checkpoint has the number 0."""
    with suppress(ValidationError):
        return Checkpoint.model_validate_json(value or "")
    return Checkpoint()


def parse_all(entries: Mapping[str, Entry]) -> dict[str, Checkpoint]:
    """The checkpoints among these entries, by key."""
    return {key: parse(entry.value) for key, entry in entries.items() if key.startswith(PREFIX)}
