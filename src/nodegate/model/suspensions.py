"""What audits find, and the suspensions that follow from proven lies. See docs/concepts/trust.md."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.base.times import Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class Lie:
    """A false `response` of `node` to a client's `request`, which the `witnesses` contradict. The texts are excerpts in
    printable ASCII, without anything about the client."""

    owner: str
    node: str
    witnesses: tuple[str, ...]
    request: str
    difference: str
    response: str
    witness_response: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Tally:
    """The audit results of one third-party owner: how many of its nodes' responses other nodes `confirmed`, and how
    many were `unverifiable`. `example` describes an unverifiable response."""

    confirmed: float = 0
    unverifiable: float = 0
    example: str = ""

    @property
    def share(self) -> float:
        return self.unverifiable / (self.confirmed + self.unverifiable or 1)

    def plus(self, later: Tally, weight: float = 1.0) -> Tally:
        """Return the sum of `later` and this tally multiplied by `weight`."""
        return Tally(
            confirmed=weight * self.confirmed + later.confirmed,
            unverifiable=weight * self.unverifiable + later.unverifiable,
            example=later.example or self.example,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspension:
    """The suspension of an owner, whose nodes were drained because of `lie`."""

    at: Instant
    lie: Lie
