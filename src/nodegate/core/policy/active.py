"""Interface to the active policies. `gateway.daemon` implements it for one gateway, `gateway.cluster` for several."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from pydantic import BaseModel, ConfigDict, Field

from nodegate.common.documents import Document
from nodegate.common.errors import NotFound
from nodegate.common.model.actor import Actor
from nodegate.core.policy.check import PolicyFinding
from nodegate.core.policy.difference import Difference
from nodegate.core.policy.document import LoadedPolicy


class PolicyApplied(BaseModel):
    """The result of applying a policy."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    kind: str
    version: str
    before: str = Field(description="the previous version; empty: there was none")
    reload: str = Field(description="why HAProxy had to be reloaded; empty: no reload")
    differences: tuple[Difference, ...]
    warnings: tuple[PolicyFinding, ...]


class PolicyRevision(BaseModel):
    """One entry of a policy's history, as it is stored. A document that was applied before the history began has no
    time or actor."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    format: Literal[1] = 1
    revision: int = Field(ge=1, description="counts up from 1 for each kind, across the cluster")
    version: str = Field(description="digest of the resulting policy")
    source: str = Field(description="shipped, or the document's name")
    toml: str | None = Field(description="the document; null: the shipped policy")
    at: str | None = None
    actor: Actor | None = None
    gateway: str = Field("", description="the gateway of the cluster on which it was applied")
    reason: str | None = Field(None, description="such as: rollback to revision 3")


@dataclass(frozen=True, slots=True, kw_only=True)
class ActivePolicy:
    """An active policy, and the pools to which it applies."""

    kind: str
    pools: tuple[str, ...]
    own: bool
    """True if nodegate.toml names this policy's document for its pools, overriding the kind's policy."""
    loaded: LoadedPolicy
    operator: Document | None
    """The operator's policy document; None while the shipped policy is active unchanged."""
    version: str
    key_required_pools: tuple[str, ...] = ()
    """The policy's pools to which `gateway.key_required` applies."""


def of_kind(in_use: Sequence[ActivePolicy], kind: str, pool: str | None = None) -> ActivePolicy:
    """The policy of `pool`, or of the kind if `pool` is None. Raises NotFound."""
    for each in in_use:
        if each.kind == kind and (pool is None or pool in each.pools):
            return each
    if pool is None:
        raise NotFound(f"no pool of kind {kind!r} has a policy")
    raise NotFound(f"no pool of kind {kind!r} is called {pool!r} and has a policy")


class Policies(Protocol):
    """Reads and replaces the active policies of all kinds.

    A kind's policy is the one that its pools use unless they have their own document. If all of them have one, it is
    the first pool's.
    """

    @property
    def faults(self) -> Sequence[str]:
        """Errors in documents on disk; the last good versions stay active."""
        ...

    def in_use(self) -> Sequence[ActivePolicy]:
        """Each policy with its pools, sorted by kind, with the kind's own policy first."""
        ...

    def kinds(self) -> Sequence[str]:
        """The kinds that have an active policy."""
        return tuple(sorted({each.kind for each in self.in_use()}))

    def loaded(self, kind: str) -> LoadedPolicy:
        """Return the kind's effective policy: the shipped one, merged with the operator's document. Raises NotFound."""
        return of_kind(self.in_use(), kind).loaded

    def operator(self, kind: str) -> Document | None:
        """The operator's document; None while the shipped policy is active unchanged."""
        return of_kind(self.in_use(), kind).operator

    def version(self, kind: str) -> str:
        """The digest of the active policy. Raises NotFound."""
        return of_kind(self.in_use(), kind).version

    async def history(self, kind: str) -> Sequence[PolicyRevision]:
        """The retained revisions of the kind's document, oldest first. Raises NotFound, Unavailable."""
        return ()

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        """Atomically activate a document (None: the shipped one) for the kind's pools that have none of their own.

        Raises BadDocument with all its errors, Conflict if nodegate.toml names documents for all those pools, NotFound
        if no pool of the kind has a policy, and Refused or Unavailable if HAProxy does not apply it. The previous
        policy then stays active, on disk too.
        """
        ...
