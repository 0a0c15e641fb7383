"""Proven lies, and the suspensions that follow from them. See docs/concepts/audits.md."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model.times import Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class Lie:
    """The `witnesses` contradict the `response` of `node` to a client's `request`. The texts are excerpts in printable
    ASCII, without anything about the client."""

    owner: str
    node: str
    witnesses: tuple[str, ...]
    request: str
    difference: str
    response: str
    witness_response: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspension:
    """The owner's nodes were drained because of this lie."""

    at: Instant
    lie: Lie
