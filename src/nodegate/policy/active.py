"""Interface to the active policies. `daemon` implements it for one gateway, `daemon.cluster` for several. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from pydantic import BaseModel, ConfigDict, Field

from nodegate.base.documents import Document
from nodegate.errors import NotFound
from nodegate.model.actor import Actor
from nodegate.policy.check import PolicyFinding
from nodegate.policy.difference import Difference
from nodegate.policy.document import LoadedPolicy


class PolicyApplied(BaseModel):
    """What activating a policy has changed: its old and new versions, their differences, any warnings, and whether
    HAProxy had to be reloaded."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    kind: str
    version: str
    before: str = Field(description="the previous version; empty: there was none")
    reload: str = Field(description="why HAProxy had to be reloaded; empty: no reload")
    differences: tuple[Difference, ...]
    warnings: tuple[PolicyFinding, ...]


class PolicyRevision(BaseModel):
    """One entry of a policy's history, as it is stored. The time and actor are unknown for a document that was already
    active when the gateway began to keep this history."""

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
    """True if nodegate.toml gives these pools a policy file of their own, instead of the policy that their kind
    shares."""
    loaded: LoadedPolicy
    operator: Document | None
    """The operator's policy document; None while the shipped policy is active unchanged."""
    version: str
    key_required_pools: tuple[str, ...] = ()
    """The pools with this policy in which the setting `gateway.key_required` demands an API key, whatever the policy
    says."""
    document_digest: str = ""
    """A digest of the operator's policy document alone. Unlike `version`, it does not change when nodegate is
    upgraded."""


def of_kind(in_use: Sequence[ActivePolicy], kind: str, pool: str | None = None) -> ActivePolicy:
    """Return the active policy of `pool`, or the first one for `kind` if `pool` is None. Raises NotFound."""
    for each in in_use:
        if each.kind == kind and (pool is None or pool in each.pools):
            return each
    if pool is None:
        raise NotFound(f"no pool of kind {kind!r} has a policy")
    raise NotFound(f"no pool of kind {kind!r} is called {pool!r} and has a policy")


class Policies(Protocol):
    """Reads and replaces the active policies of all kinds.

    The pools of one kind share a policy, unless nodegate.toml gives a pool its own policy file. Methods that take a
    kind refer to the shared policy. If every pool of the kind has its own file, they read the first pool's policy.
    """

    @property
    def faults(self) -> Sequence[str]:
        """The errors in policy files that could not be loaded. The last valid version of each such policy stays
        active."""
        ...

    def in_use(self) -> Sequence[ActivePolicy]:
        """Return each active policy with its pools, sorted by kind. The policy that a kind's pools share precedes those
        configured for specific pools."""
        ...

    def kinds(self) -> Sequence[str]:
        """The kinds that have an active policy."""
        return tuple(sorted({each.kind for each in self.in_use()}))

    def loaded(self, kind: str) -> LoadedPolicy:
        """Return the kind's effective policy: the shipped one, merged with the operator's document. Raises NotFound."""
        return of_kind(self.in_use(), kind).loaded

    def operator(self, kind: str) -> Document | None:
        """Return the policy document with the operator's overrides for this kind; None if the shipped policy applies
        unchanged."""
        return of_kind(self.in_use(), kind).operator

    def version(self, kind: str) -> str:
        """The digest of the active policy. Raises NotFound."""
        return of_kind(self.in_use(), kind).version

    async def history(self, kind: str) -> Sequence[PolicyRevision]:
        """The retained revisions of the kind's document, oldest first. Raises NotFound, Unavailable."""
        return ()

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        """Atomically activate an operator's policy document for a kind, or the shipped policy if `document` is None.
        Pools with their own policy file in nodegate.toml are not affected.

        Raises BadDocument with all its errors, Conflict if every pool of the kind has its own file, NotFound if no pool
        of the kind has a policy, and Refused or Unavailable if HAProxy does not apply it. The previous policy then
        stays active, on disk too.
        """
        ...
