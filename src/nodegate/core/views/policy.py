"""Policies, clients and bans as documents of the admin API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import Field

from nodegate.core.policy.check import Finding
from nodegate.core.policy.difference import Difference
from nodegate.core.views.models import OpenCounts, View
from nodegate.core.views.requests import RecentUse


class PolicyRow(View):
    """One policy, in one look."""

    kind: str
    version: str = Field(description="digest of what is in force")
    source: str = Field(description="shipped, or the operator's document laid over it by name")
    default: str = Field(description="what happens to methods that the policy does not name: deny or allow")
    open: int = Field(description="methods that clients may call")
    closed: int = Field(description="methods that are named and closed")
    pools: tuple[str, ...] = Field((), description="pools that are under it")


class PoliciesDocument(View):
    """All policies in force, and what is wrong with documents that are not."""

    policies: tuple[PolicyRow, ...] = Field(description="one for each kind")
    own: tuple[PolicyRow, ...] = Field(
        (), description="those of pools for which nodegate.toml names a document of their own"
    )
    faults: tuple[str, ...] = Field(description="documents that could not be taken; the last good ones stay")


class PolicyDetail(PolicyRow):
    """One policy, whole."""

    document: Mapping[str, Any] | None = Field(
        description="the operator's document, null while the shipped one is in force as it is"
    )
    effective: Mapping[str, Any] = Field(description="all values in force, by the keys of the document")


class DifferentClient(View):
    """A client whose requests another policy would have treated differently."""

    client: str
    requests: int
    now_refused: int
    now_allowed: int
    rules: tuple[str, ...] = Field(description="the rules that make the difference")


class PolicyPreview(View):
    """What a policy would change. The newest requests of the access log are judged by it and by the one in force."""

    kind: str
    differences: tuple[Difference, ...]
    warnings: tuple[Finding, ...]
    exposures: tuple[str, ...] = Field(
        (), description="methods that control a node and that it opens: ask the operator before applying it"
    )
    since: str | None = Field(description="time of the oldest of these requests; null: there are none")
    requests: int
    now_refused: int = Field(description="let through until now, and refused then")
    now_allowed: int = Field(description="refused until now, and let through then")
    clients: tuple[DifferentClient, ...] = Field(description="those that differ most, ten at most")
    locks_out: bool = Field(
        description="it refuses what every client may ask now, or more than half of what is let through now"
    )


def refused(counted: int, recent: RecentUse | None) -> int:
    """A client's refusals in the last minute, by whatever rule: HAProxy has counted those that lead to a ban."""
    return max(counted, 0 if recent is None else recent.refused)


class ClientRow(View):
    """One client as HAProxy counts it: an address, an IPv6 /64, or an API key."""

    client: str
    kind: str = Field(description="kind of node it asks for")
    key: str | None = Field(description="name of its API key, null: none")
    requests: int = Field(description="as long as HAProxy has remembered the client")
    rate_10s: int = Field(description="requests in the last 10 seconds")
    concurrent: int = Field(description="requests under way")
    cost_10s: int = Field(description="units in the last 10 seconds")
    cost_1m: int = Field(description="units in the last minute")
    refusals_1m: int = Field(description="refusals in the last minute that count towards a ban")
    banned_until: str | None
    open: OpenCounts | None = Field(
        None, description="WebSockets, subscriptions and filters; null: not known, their service hangs"
    )
    recent: RecentUse | None = Field(
        None, description="its latest requests by the access log; null: none, or there is no log"
    )

    @property
    def refused(self) -> int:
        return refused(self.refusals_1m, self.recent)


class BanRow(View):
    """One ban."""

    client: str
    until: str = Field(description="when it ends by itself")
    automatic: bool = Field(description="by the policy, not by an operator or a node")
    node: str | None = Field(None, description="the node that asked for it")

    @property
    def by(self) -> str:
        if self.node is not None:
            return f"node {self.node}"
        return "policy" if self.automatic else "operator"


class CacheRow(View):
    """The cached answers to one method."""

    kind: str
    method: str
    requests: int = Field(description="calls since HAProxy began to count, also those that a node answered")
    hits: int = Field(description="of these, calls that were answered from the cache")
    answers: int = Field(description="answers that are stored now")
    bytes: int = Field(description="what these take, with the questions")


class CacheDocument(View):
    """What the gateway answers without a node."""

    answers: int
    bytes: int
    methods: tuple[CacheRow, ...] = Field(
        description="methods with hits or answers, those with the most hits first"
    )


class CachePurged(View):
    """Answers that were deleted."""

    purged: int


class ClientsDocument(View):
    """The clients that cost most, and all bans."""

    seen: int = Field(description="clients that HAProxy remembers now, or that have something open")
    clients: tuple[ClientRow, ...]
    bans: tuple[BanRow, ...]
    open: OpenCounts | None = Field(None, description="what all clients have open; null as above")


class BansDocument(View):
    """All bans now."""

    bans: tuple[BanRow, ...]


class BansLifted(View):
    """Who was set free."""

    lifted: tuple[str, ...]
