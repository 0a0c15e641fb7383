"""The adapter that probes nodes of a kind that is defined in a TOML file (a kind file) instead of in Python."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePath
from typing import Any

from nodegate.base.documents import Document
from nodegate.errors import Fault, Malformed
from nodegate.kinds import websocket
from nodegate.kinds.adapter import Conversation, KindAdapter, ProbeResult
from nodegate.kinds.files import keeps
from nodegate.kinds.files.reader import Outcome, Reader, Wanted
from nodegate.kinds.files.schema import parse_kind_file, policy_of
from nodegate.kinds.jsonrpc import Call
from nodegate.model import BlockRef, BlockReport, Criteria, Node, Reading, Scalar, Traffic
from nodegate.model.responses import Responses
from nodegate.ports import Conventions

_HEIGHT = Wanted("height")
_HASH = Wanted("hash")
_FORK_DETECTION_KEYS = ("finalized", "hash_at")
"""The keys of `[probe]` that only fork detection reads. Regular probes skip them."""

_SOFTWARE = re.compile(r"/?(?P<app>.*?)[/: -]?v?(?P<version>\d+\.\d[\w.+-]*)")
"""Matches the name and version in strings such as `/Satoshi:27.0.0/` and `v0.38.12`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectedValue:
    """The result of trying one entry of a kind file's `[probe]` table on a node.

    On success it has the `value`. On failure, `fault` has the error with the entry's line in the file. `warning` is set
    if the value suggests a mistake in the file.
    """

    key: str
    value: Any = None
    fault: Fault | None = None
    optional: bool = False
    warning: str = ""


class FileKind(KindAdapter):
    """The adapter for a kind file. Raises BadDocument for an invalid `document`, except for errors in its policy, which
    `load_policy` finds."""

    def __init__(self, kind: str, document: Document) -> None:
        file = parse_kind_file(kind, document)
        self.kind = kind
        self.probe = file.probe
        self.policy = policy_of(kind, file.probe, document)
        self.document = document
        is_jsonrpc = self.policy.data["form"] == "jsonrpc"
        usual = Responses() if is_jsonrpc else Responses(statuses=(200, 201, 202, 204))
        self.traffic = Traffic(
            affinity=True,
            method_key="method" if is_jsonrpc else None,
            api_path=file.node.api_path,
            socket_path=file.node.socket_path,
            path_aliases=file.node.path_aliases,
            responses=replace(usual, **file.responses.model_dump(exclude_none=True)),
        )
        self._websocket_check = None
        self._options = keeps.OPTIONS
        if is_jsonrpc:
            self._options = {**keeps.OPTIONS, **websocket.OPTIONS}
            # Any JSON-RPC reply, even an error, shows that the WebSocket endpoint works. A separate WebSocket port may
            # serve only subscriptions, and reject this call.
            self._websocket_check = websocket.WebSocketCheck(
                call=Call(method=file.probe.height.call or "ping"),
                accepts=lambda _: True,
                http_port=file.node.port,
                websocket_port=file.node.socket_port,
            )
        self.criteria = Criteria(unit=file.node.unit, chain_names=file.probe.chains, **dict(file.health))
        self.conventions = Conventions(
            port=file.node.port,
            headers={"Content-Type": "application/json"} if is_jsonrpc else {},
            guarded=True,
            label=file.node.label or "",
            peers=f"nodegate cannot manage the peers of {kind} nodes. Use the node's own tools",
            finality_depth=file.probe.finality_depth,
        )

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Request the head first, then everything else. A server that is not of this kind thus gets only one
        request."""
        reader = Reader(self.probe)
        head = yield from reader.read([_HEIGHT, _HASH] if self.probe.hash else [_HEIGHT])
        self._require(head)
        # Let the prober reuse recent responses instead of sending these two requests. The software version does not
        # affect health, and the chain id cannot have changed while the head's hash is the same.
        reader.reuse_keys = {"version": "version", "chain": head.get(_HASH, Outcome()).value or ""}
        outcomes = yield from reader.read(
            [Wanted(key) for key in self.probe.reads if key not in _FORK_DETECTION_KEYS]
        )
        self._require(outcomes)
        reading = _reading({each.key: outcome.value for each, outcome in outcomes.items()})
        learned: dict[str, Scalar] = {}
        if self._websocket_check is not None:
            learned = yield from websocket.probe_websocket(node, self._websocket_check)
            reading = websocket.with_endpoint(reading, {**learned, **node.options})
        learned |= yield from keeps.probe_keeps(self.probe, node, reading)
        options = {**node.options, **learned}
        return ProbeResult(keeps.with_keeps(reading, self.probe, options), options if learned else {})

    def _require(self, outcomes: Mapping[Wanted, Outcome]) -> None:
        """Raise Malformed if a value could not be read from the node, unless the kind file marks it as optional."""
        for each, outcome in outcomes.items():
            if outcome.error and not self.probe.reads[each.key].optional:
                raise self._error(each.key, outcome)

    def _error(self, key: str, outcome: Outcome) -> Malformed:
        """Build the error for a failed read. A wrong path is reported with the kind file's name and line, but without
        its folder, because node owners may see the message."""
        if not outcome.is_path_error:
            return Malformed(outcome.error)
        fault = self.document.fault(("probe", key), outcome.error)
        return Malformed(str(replace(fault, file=PurePath(fault.file).name)))

    def inspect(self) -> Conversation[tuple[InspectedValue, ...]]:
        """Try every entry of the kind file's `[probe]` table on a node, and return each value or error. This includes
        the entries for fork detection, which regular probes skip."""
        reader = Reader(self.probe)
        found = yield from reader.read([Wanted(key) for key in self.probe.reads if key != "hash_at"])
        outcomes = {each.key: outcome for each, outcome in found.items()}
        if self.probe.hash_at is not None and (height := outcomes["height"].value) is not None:
            outcomes["hash_at"] = yield from _inspect_hash_at(reader, height, outcomes.get("hash", Outcome()))
        return tuple(
            InspectedValue(
                key=key,
                value=outcome.value,
                fault=self.document.fault(("probe", key), outcome.error) if outcome.error else None,
                optional=self.probe.reads[key].optional,
                warning=outcome.warning,
            )
            for key, outcome in outcomes.items()
        )


class BlockReadingFileKind(FileKind):
    """The adapter for a kind file that says how to get a block's hash by height (`probe.hash_at`). That lets the daemon
    compare nodes' blocks to detect forks."""

    def blocks(self, node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
        """Request a node's block hashes at `heights`, at its head, and at its finalized height.

        Raises Malformed if the kind file has a wrong response path, so that the finalized height or every hash is
        unreadable.
        """
        reader = Reader(self.probe)
        found = yield from reader.read(
            [Wanted(key) for key in ("height", "finalized") if key in self.probe.reads]
        )
        head = found[_HEIGHT].value
        if head is None:
            return BlockReport(hashes={})
        final = found.get(Wanted("finalized"), Outcome())
        if final.is_path_error and not self.probe.reads["finalized"].optional:
            raise self._error("finalized", final)
        wanted = {head, *(height for height in heights if self.probe.first_height <= height <= head)}
        if final.value is not None:
            wanted.add(final.value)
        outcomes = yield from reader.read([Wanted("hash_at", height) for height in sorted(wanted)])
        hashes = {each.height: outcome.value for each, outcome in outcomes.items() if not outcome.error}
        if not hashes and (at_head := outcomes[Wanted("hash_at", head)]).is_path_error:
            raise self._error("hash_at", at_head)
        if final.value not in hashes:
            return BlockReport(hashes=hashes)
        finalized = BlockRef(height=final.value, hash=hashes[final.value])
        return BlockReport(hashes=hashes, finalized=finalized)


def file_kind(kind: str, document: Document) -> FileKind:
    """The adapter for a kind file. Raises BadDocument."""
    probe = document.data.get("probe")
    if isinstance(probe, dict) and "hash_at" in probe:
        return BlockReadingFileKind(kind, document)
    return FileKind(kind, document)


def _inspect_hash_at(reader: Reader, height: int, head_hash: Outcome) -> Conversation[Outcome]:
    """Test the kind file's request for a block hash by height (`probe.hash_at`) at the node's head, `height`. The
    result must equal `head_hash`, if that is known. If the request fails, the previous height's result is returned with
    a warning."""
    at_head = Wanted("hash_at", height)
    below = Wanted("hash_at", max(0, height - 1))
    outcomes = yield from reader.read([at_head, below])
    if outcomes[at_head].error and outcomes[below].error:
        return outcomes[at_head]
    if outcomes[at_head].error:  # some nodes serve a block a moment after they announce it
        warning = f"read at {below.height}, since the node lacks {height}: is probe.height a count of blocks?"
        return replace(outcomes[below], warning=warning)
    found = outcomes[at_head].value
    if head_hash.value not in {None, found}:
        return Outcome(error=f"reads {found} at height {height}, but probe.hash reads {head_hash.value}")
    return outcomes[at_head]


def _reading(values: Mapping[str, Any]) -> Reading:
    """Build a node's reported state from the `values` that a probe has read. They are keyed as in the kind file's
    `[probe]` table, and are None where an optional request has failed."""
    app = None
    version = values.get("version")
    if software := _SOFTWARE.match(version or ""):
        app = software["app"] or None
        version = software["version"]
    pruned = None
    if "earliest" in values:  # a node that returns no earliest block is assumed to have pruned nothing
        pruned = max(0, (values["earliest"] or 0) - 1)
    return Reading(
        height=values["height"],
        hashes=(values["hash"],) if values.get("hash") else (),
        head_time=values.get("time"),
        chain=values.get("chain"),
        syncing=values.get("syncing"),
        claimed_tip=values.get("network_height"),
        first_block=values.get("earliest"),
        pruned=pruned,
        peers=values.get("peers"),
        app=app,
        version=version,
    )
