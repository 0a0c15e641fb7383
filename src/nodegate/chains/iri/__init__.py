"""Kind `iri`: the IOTA Reference Implementation's HTTP API, and HORNET 0.5 which speaks it too.

Field names, status codes and error bodies are those of IRI 1.4 to 1.8: every request needs the header
X-IOTA-API-Version (else 400 "Invalid API Version"), errors are `{"error": …}` or `{"exception": …}`, a
command in the node's remote limit gets 401 (HORNET and proxies: 403).

Options: `check_exposed` (default false) also tries the commands that should be closed to the public; `pow`
(default false) declares that the node offers proof of work, so attachToTangle is intentionally open;
`api_version` (default "1") is the header's value."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

from nodegate.base.text.phrases import phrase_pattern
from nodegate.errors import Malformed
from nodegate.kinds import fields
from nodegate.kinds.adapter import (
    Conversation,
    KindAdapter,
    OptionValidator,
    ProbeResult,
    boolean,
    is_on,
    must_be,
    whole_number,
)
from nodegate.kinds.documents import dig, document_of, final_blocks
from nodegate.model import (
    Answer,
    BlockReport,
    Criteria,
    Node,
    Question,
    Reading,
    Responses,
    Scalar,
    Seconds,
    Traffic,
)
from nodegate.ports import Conventions

ATTACH = "attachToTangle"
INTERRUPT = "interruptAttachingToTangle"
# The commands that IRI blocks for remote clients by default. Probes send them without parameters, so that they fail
# after the access check but before they have any effect. interruptAttachingToTangle is blocked too, but is left out
# because it would take effect.
RESTRICTED_COMMANDS = ("getNeighbors", "addNeighbors", "removeNeighbors", ATTACH)
REMOTE_POW = "RemotePOW"
BLOCKED_STATUSES = frozenset({401, 403})
# No response, or a proxy's error: inconclusive as to whether the node would refuse the command.
INCONCLUSIVE_STATUSES = frozenset({0, 429, 502, 503, 504})


# The message for a node that has processed no milestone since its snapshot. Its getNodeInfo looks fine, but
# getTransactionsToApprove, getInclusionStates and getBalances fail with "The subtangle has not been updated yet".
_AT_SNAPSHOT = "has processed no milestone since its snapshot: it refuses getTransactionsToApprove and all that needs one"

_RESPONSES = Responses(
    # From IRI's API.java. 1.8.6 has the first message for getInclusionStates, checkConsistency and
    # getTransactionsToApprove. Older releases, such as 1.4.1.6 and 1.5.5, also have the second. The others are failures
    # of the tip selection, which depends on the node's own ledger. One that has timed out is left out, because it could
    # stall the next node too.
    unready=(
        "The subtangle has not been updated yet", "The subtangle is not solid",
        "LedgerException", "SnapshotException", "inconsistent tips pair selected",
    ),
)  # fmt: skip


def _is_header(value: Scalar) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 32 and value.isascii() and value.isprintable()


class Iri(KindAdapter):
    kind = "iri"
    # Commands that are safe to retry normally come from the default policy. That policy denies getNeighbors, so it is
    # listed here.
    traffic = Traffic(
        responses=_RESPONSES,
        affinity=True,
        method_key="command",
        idempotent=frozenset({"getNeighbors"}),
    )
    # The limits follow the diagnostic script node_check.sh. It counts a node as synchronised up to one milestone
    # behind, and has latency limits of 1 s and 3 s for getNodeInfo. One neighbour is required, because a node without
    # any receives nothing new.
    criteria = Criteria(unit="milestone", max_lag=1, min_peers=1, max_latency=Seconds(2.0))

    conventions = Conventions(
        port=14265,
        headers={"X-IOTA-API-Version": "1"},
        policy=(__name__, "iri.toml"),
        guarded=True,
        # Only a thorough check, as when a node is registered, tests whether restricted commands are open to the public.
        # Regular probes skip that, because it takes several more requests.
        examination={"check_exposed": True},
        proof_of_work={"pow": True},
        label="IOTA (IRI)",
    )

    _options: Mapping[str, OptionValidator] = {
        "check_exposed": boolean,
        "pow": boolean,
        "api_version": must_be('a short string such as "1"', _is_header),
        "maxconn_pow": whole_number,
    }

    def blocks(self, node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
        """Report the node's latest solid milestone. IRI names no other, so only nodes at the same height can be
        compared."""
        (response,) = yield (command(node, "getNodeInfo"),)
        info = document_of(response)
        latest = dig(info, "latestSolidSubtangleMilestoneIndex"), dig(info, "latestSolidSubtangleMilestone")
        return final_blocks([latest])

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Probe an IRI node with getNodeInfo. If its options ask for it, also test which restricted commands it
        accepts. Those tests can take seconds, and their failure does not fail the probe."""
        (response,) = yield (_node_info(_api_version(node)),)
        info = _info(response)
        height = fields.integer(info, "latestSolidSubtangleMilestoneIndex")
        tip = fields.integer(info, "latestMilestoneIndex")
        if height > tip:
            raise Malformed(
                f"latestSolidSubtangleMilestoneIndex {height} is above latestMilestoneIndex {tip}"
            )
        offers_pow = is_on(node, "pow", default=False)
        names: tuple[str, ...] = ()
        if is_on(node, "check_exposed", default=False):
            names = RESTRICTED_COMMANDS
        elif offers_pow and info.get("features") is None:
            names = (ATTACH,)  # before 1.5.6 there is no feature list, so try the command
        responses = yield tuple(replace(command(node, name), optional=True) for name in names)
        limits = {name: _is_open(response) for name, response in zip(names, responses, strict=True)}
        if names == RESTRICTED_COMMANDS and limits[ATTACH] is False:
            # This command cancels running proof of work. So test it only if attachToTangle is blocked, when no client's
            # work can be running.
            (response,) = yield (replace(command(node, INTERRUPT), optional=True),)
            limits[INTERRUPT] = _is_open(response)
        intended = {ATTACH} if offers_pow else set()
        is_at_snapshot = height == _snapshot(info)
        reading = Reading(
            height=height,
            claimed_tip=tip,
            peers=fields.integer(info, "neighbors"),
            chain=fields.optional_string(info, "coordinatorAddress"),
            app=fields.text(info, "appName"),
            version=fields.text(info, "appVersion"),
            exposed=tuple(name for name, is_open in limits.items() if is_open and name not in intended),
            features=_features(info, limits),
            expected=not is_at_snapshot,
            note=_AT_SNAPSHOT if is_at_snapshot else "",
        )
        return ProbeResult(reading)


def command(node: Node, name: str) -> Question:
    return _question(_api_version(node), {"command": name})


def _api_version(node: Node) -> str:
    return str(node.options.get("api_version", "1"))


def _question(api_version: str, document: Mapping[str, Any]) -> Question:
    headers = {"Content-Type": "application/json", "X-IOTA-API-Version": api_version}
    return Question(headers=headers, body=json.dumps(document).encode())


# Cached, because every probe builds this request twice.
@lru_cache(maxsize=16)
def _node_info(api_version: str) -> Question:
    return _question(api_version, {"command": "getNodeInfo"})


def _info(response: Answer) -> Mapping[str, Any]:
    """Parse a getNodeInfo response. Raises Malformed with the node's error message."""
    if response.status != 200:
        raise Malformed(f"getNodeInfo: {fields.explain(response)}")
    info = fields.parse_object(response.body)
    if info.keys() & {"error", "exception"}:
        raise Malformed(f"getNodeInfo: {fields.explain(response)}")
    return info


def _snapshot(info: Mapping[str, Any]) -> int | None:
    """The milestone of the node's initial snapshot: a local one or, in old releases, the global one."""
    local = fields.optional_integer(info, "lastSnapshottedMilestoneIndex")
    if local is None:
        return fields.optional_integer(info, "milestoneStartIndex")
    return local


def _is_open(response: Answer) -> bool | None:
    """Return True if the node accepted the command, None if the response is inconclusive."""
    if response.status in BLOCKED_STATUSES:
        return False
    if response.status in INCONCLUSIVE_STATUSES or 300 <= response.status < 400:
        return None
    return not (response.status in {400, 404} and phrase_pattern("is unknown").search(response.body))


def _features(info: Mapping[str, Any], limits: Mapping[str, bool | None]) -> tuple[str, ...] | None:
    declared = fields.optional_strings(info, "features")
    if declared is None and limits.get(ATTACH) is not None:
        return (REMOTE_POW,) if limits[ATTACH] else ()
    return declared
