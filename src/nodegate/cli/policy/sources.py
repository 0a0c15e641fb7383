"""Policy sources for commands: a running gateway, a file, or the shipped policy."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from pydantic import ValidationError

from nodegate.base.documents import Document, load
from nodegate.base.plugins import unknown_kind_message
from nodegate.cli.shared.options import DaemonOptions
from nodegate.errors import BadDocument, Malformed, NotFound
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.document import LoadedPolicy, kind_of
from nodegate.policy.values import Policy
from nodegate.views.policy import PolicyDetail

SHIPPED = "shipped"


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedPolicy:
    """A firewall policy as a command has loaded it. `where` tells the user where it came from, and `pools` are the
    pools that use it."""

    policy: Policy
    where: str
    version: str | None = None
    pools: tuple[str, ...] = ()
    key_required_pools: tuple[str, ...] = ()
    """Those of the policy's pools in which the setting `gateway.key_required` makes clients present an API key."""
    document: Document | None = None
    """The operator's policy document; set only for a gateway's active policy."""


def resolve_policy(
    kind: str, against: str | None, options: DaemonOptions, pool: str | None = None
) -> ResolvedPolicy:
    """Load the policy for nodes of `kind` from the source that `against` names:

    - A file's path: that file, which may set the kind itself.
    - "shipped": the policy that comes with nodegate.
    - None: the gateway's active policy (for `pool`, if given), or the shipped one if no gateway runs.

    Raises Unavailable if the gateway does not respond, and BadDocument.
    """
    if against is not None and against != SHIPPED:
        return ResolvedPolicy(policy=load_file(Path(against), kind).policy, where=against)
    if against == SHIPPED:
        return shipped(kind, "the shipped policy")
    if options.no_daemon():
        return shipped(kind, "the shipped policy (no gateway runs here)")
    daemon = options.client()
    try:
        found = daemon.call(PolicyDetail, "GET", "policies", kind, pool=pool)
    except NotFound:
        if pool is not None:
            raise
        return shipped(kind, f"the shipped policy (the gateway at {daemon.url} has none for {kind})")
    try:
        policy = Policy.model_validate(found.effective)
    except ValidationError as error:
        message = "has policies in a form that this version does not know; use the nodegate that it runs"
        raise Malformed(f"the gateway at {daemon.url} {message}") from error
    where = f"the active policy at {daemon.url}, version {found.version}"
    own = None
    if found.document is not None:
        own = Document(file=found.source, data=dict(found.document), lines={})
    return ResolvedPolicy(
        policy=policy,
        where=where,
        version=found.version,
        pools=found.pools,
        key_required_pools=found.key_required_pools,
        document=own,
    )


def shipped(kind: str, where: str) -> ResolvedPolicy:
    """Load the policy that nodegate ships for `kind`; `where` describes that source to the user. Raises BadDocument for
    an unknown kind, which would otherwise silently get the generic HTTP policy."""
    if kind not in (known := adapters()):
        raise BadDocument.at("--kind", unknown_kind_message(kind, known))
    return ResolvedPolicy(policy=load_policy(kind).policy, where=where)


def load_file(file: Path, kind: str | None = None) -> LoadedPolicy:
    """Load the document in `file` on top of the shipped policy. Raises BadDocument."""
    document = load(file)
    name = kind or kind_of(document)
    if name not in (known := adapters()):
        raise BadDocument([document.fault(("kind",), unknown_kind_message(name, known))])
    return load_policy(name, document)
