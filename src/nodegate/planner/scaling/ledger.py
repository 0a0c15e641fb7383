"""The scaling ledger: the nodes that nodegate has started, and their lifecycle phases. It is updated in every
reconciliation, and stored as JSON."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from pydantic import TypeAdapter, ValidationError

from nodegate.errors import BadDocument
from nodegate.model import Instant, Intent, Seconds, Status
from nodegate.planner.scaling.values import Ledger, ManagedNode, Member, Phase, ScalingFacts

_FORMAT = 1
_LEDGERS = TypeAdapter(dict[str, Ledger])
RECORD_TIMEOUT = Seconds(15.0)
"""Seconds that autoscaling waits for a drained node to disappear from the registry, before it runs the node's stop
command anyway."""
_MAX_POOL_CHARS = 46
"""Characters of the pool name used in a node id, to stay within the maximum id length."""


def own_id(pool: str, suffix: str) -> str:
    """Return the id for a node that autoscaling starts. `suffix` is six random characters of a-z and 0-9."""
    return f"{pool[:_MAX_POOL_CHARS]}-auto-{suffix}"


def is_own(pool: str, node_id: str) -> bool:
    """True if the id has the form that autoscaling gives to the pool's nodes. Recognising autoscaled nodes by their ids
    needs no extra data in the registry."""
    return re.fullmatch(rf"{re.escape(pool[:_MAX_POOL_CHARS])}-auto-[a-z0-9]{{6}}", node_id) is not None


def settle(ledger: Ledger, facts: ScalingFacts) -> Ledger:
    """Update the lifecycle phases of the nodes that autoscaling has started, after a successful registry read.

    Nodes that another gateway's autoscaling has started are added, so that this gateway can stop them. A node is marked
    for stopping when it has left the registry after draining, or has been missing from it for `replace_after` seconds.
    If an operator sets a draining node's intent back to `serve`, it is not stopped.
    """
    now = facts.now
    timeout = Seconds(facts.rules.replace_after)
    members = {member.id: member for member in facts.members}
    own = {entry.id: _settled(entry, members.get(entry.id), now, timeout) for entry in ledger.own.values()}
    for member in facts.members:
        if member.id not in own and is_own(facts.pool, member.id) and not _is_drained(member):
            entry = ManagedNode(
                id=member.id, kind=member.kind, url=member.url, started_at=now, at=now, phase=Phase.RUNNING
            )
            own[member.id] = _settled(entry, member, now, Seconds(0.0))
    if own == ledger.own:
        return ledger
    return replace(ledger, own=own)


def _is_drained(member: Member) -> bool:
    """True if the node is being removed and HAProxy has no server for it any more, although it is still in the
    registry."""
    return member.intent is Intent.REMOVE and not member.routed


def _settled(own: ManagedNode, member: Member | None, now: Instant, timeout: Seconds) -> ManagedNode:
    phase = _phase(own, member, now, timeout)
    settled = own
    if phase is not own.phase:
        settled = replace(own, phase=phase, at=now)
    if member is None:
        # Track how long a running node has been missing from the registry. A node without a URL is not missing: it has
        # yet to register itself.
        waits = phase is Phase.RUNNING and bool(own.url)
        if not waits:
            return replace(settled, missing_since=None)
        if own.missing_since is None:
            return replace(settled, missing_since=now)
        return settled
    joined = own.joined or member.status is Status.UP
    return replace(settled, url=member.url, joined=joined, missing_since=None)


def _phase(own: ManagedNode, member: Member | None, now: Instant, timeout: Seconds) -> Phase:
    if member is None:
        lost = own.missing_since is not None and now - own.missing_since >= timeout
        if own.phase is Phase.DRAINING or lost:
            return Phase.GONE
        return own.phase
    if member.intent is not Intent.REMOVE:
        return Phase.RUNNING
    if own.phase is Phase.GONE:
        return own.phase
    # A drained node is normally stopped once it has left the registry. A node that registers itself stays in the
    # registry for as long as it runs, so it is stopped after a timeout instead.
    if own.phase is Phase.DRAINING and _is_drained(member) and now - own.at >= RECORD_TIMEOUT:
        return Phase.GONE
    return Phase.DRAINING


def write_ledgers(ledgers: Mapping[str, Ledger]) -> str:
    document = {"format": _FORMAT, "pools": _LEDGERS.dump_python(dict(ledgers), mode="json")}
    return json.dumps(document, indent=1) + "\n"


def read_ledgers(text: str, *, file: str) -> dict[str, Ledger]:
    """Parse the stored JSON into each pool's autoscaling state. Raises BadDocument if it is invalid."""
    try:
        document: Any = json.loads(text)
        if not isinstance(document, dict) or document.get("format") != _FORMAT:
            raise ValueError(f"not a ledger of format {_FORMAT}")
        return _LEDGERS.validate_python(document.get("pools"))
    except (ValueError, ValidationError) as error:
        first = str(error).splitlines()[0]
        message = (
            f"not what nodegate wrote ({first}); repair it, or remove it and stop the nodes it named by hand"
        )
        raise BadDocument.at(file, message) from error
