"""Policies, clients and bans as documents of the admin API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import Field

from nodegate.errors import NotFound
from nodegate.policy.active import PolicyRevision
from nodegate.policy.check import PolicyFinding
from nodegate.policy.difference import Difference
from nodegate.views.models import OpenCounts, View
from nodegate.views.requests import RecentUse


class PolicyRow(View):
    """A summary of one policy."""

    kind: str
    version: str = Field(description="digest of the active policy")
    source: str = Field(description="shipped, or the name of the operator's document merged over it")
    default: str = Field(description="the action for unlisted methods: deny or allow")
    open: int = Field(description="methods that clients may call")
    closed: int = Field(description="methods that are listed and denied")
    pools: tuple[str, ...] = Field((), description="pools that use it")
    key_required_pools: tuple[str, ...] = Field(
        (), description="those of its pools in which `gateway.key_required` requires an API key"
    )


class PoliciesDocument(View):
    """All active policies, and the errors in documents that could not be activated."""

    policies: tuple[PolicyRow, ...] = Field(description="one for each kind")
    own: tuple[PolicyRow, ...] = Field((), description="policies that nodegate.toml names for specific pools")
    faults: tuple[str, ...] = Field(description="errors in documents; the last good versions stay active")


class PolicyDetail(PolicyRow):
    """One policy with the operator's document, and the effective values after merging it over the shipped policy."""

    document: Mapping[str, Any] | None = Field(
        description="the operator's document; null while the shipped policy is active unchanged"
    )
    toml: str | None = Field(None, description="the same as text, with its comments")
    effective: Mapping[str, Any] = Field(description="all effective values, by the document's keys")


class PolicyHistory(View):
    """The retained revisions of the operator's policy document for one kind, oldest first."""

    kind: str
    active: int | None = Field(description="the active revision; null: nodegate.toml names the active file")
    revisions: tuple[PolicyRevision, ...]

    def find(self, revision: int | None) -> PolicyRevision:
        """Return the revision with this number, or for None the revision before the active one. Raises NotFound."""
        if revision is None:
            found = [each for each in self.revisions if each.revision < (self.active or 0)]
            wanted = "earlier revision"
        else:
            found = [each for each in self.revisions if each.revision == revision]
            wanted = f"revision {revision}"
        if not found:
            raise NotFound(
                f"the policy of {self.kind} has no {wanted}; see `nodegate policy history {self.kind}`"
            )
        return found[-1]


class DifferentClient(View):
    """A client whose requests another policy would have treated differently."""

    client: str
    requests: int
    now_refused: int
    now_allowed: int
    rules: tuple[str, ...] = Field(description="the rules that make the difference")


class PolicyPreview(View):
    """The effect of a new policy: the latest logged requests are replayed against it and the active one."""

    kind: str
    differences: tuple[Difference, ...]
    warnings: tuple[PolicyFinding, ...]
    exposures: tuple[str, ...] = Field(
        (),
        description="node control methods that it opens: get the operator's confirmation before applying it",
    )
    since: str | None = Field(description="time of the oldest of these requests; null: there are none")
    requests: int
    now_refused: int = Field(description="allowed by the active policy, refused by the new one")
    now_allowed: int = Field(description="refused by the active policy, allowed by the new one")
    clients: tuple[DifferentClient, ...] = Field(description="the most affected clients, up to ten")
    locks_out: bool = Field(
        description="it refuses what all clients may call now, or over half of the requests that are allowed now"
    )


def refused(counted: int, recent: RecentUse | None) -> int:
    """Return the number of a client's requests that any rule has refused in the last minute.

    - `counted`: HAProxy's count, which has only the refusals that lead to a ban.
    - `recent`: the client's summary from the access log, which may cover less than a minute."""
    if recent is None:
        return counted
    return max(counted, recent.refused)


class ClientRow(View):
    """One client as HAProxy counts it: an address, an IPv6 /64, or an API key."""

    client: str
    kind: str = Field(description="kind of node that it calls")
    key: str | None = Field(description="name of its API key, null: none")
    requests: int = Field(description="since HAProxy began tracking the client")
    rate_10s: int = Field(description="requests in the last 10 seconds")
    concurrent: int = Field(description="requests in flight")
    cost_10s: int = Field(description="units in the last 10 seconds")
    cost_1m: int = Field(description="units in the last minute")
    refusals_1m: int = Field(description="refusals in the last minute that count towards a ban")
    banned_until: str | None
    open: OpenCounts | None = Field(
        None, description="WebSockets, subscriptions and filters; null: the relay is unresponsive"
    )
    recent: RecentUse | None = Field(
        None, description="its latest requests in the access log; null: none, or there is no log"
    )

    @property
    def refused(self) -> int:
        return refused(self.refusals_1m, self.recent)


class BanRow(View):
    """An active ban of one client."""

    client: str
    until: str = Field(description="when it expires")
    automatic: bool = Field(description="by the policy, not by an operator or a node")
    node: str | None = Field(None, description="the node that requested it")

    @property
    def by(self) -> str:
        if self.node is not None:
            return f"node {self.node}"
        return "policy" if self.automatic else "operator"


class ClientsDocument(View):
    """The clients that use the most compute units, and all active bans."""

    seen: int = Field(description="clients that HAProxy is tracking, or that have something open")
    clients: tuple[ClientRow, ...]
    bans: tuple[BanRow, ...]
    open: OpenCounts | None = Field(None, description="what all clients have open; null as above")


class BansDocument(View):
    """All active bans."""

    bans: tuple[BanRow, ...]


class BansLifted(View):
    """The clients whose bans were lifted."""

    lifted: tuple[str, ...]
