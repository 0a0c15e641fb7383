"""A simulated IRI node: request parsing and validation. Pure.

Checks run in IRI's order: header, length, JSON, command, remote limit, route. Two releases are simulated: 1.8.6,
the last one, and 1.4.1.7, which was current when public nodes were stalled in January 2018. They differ in commands,
validation error statuses and some fields; see `Release`. Unless `IriProfile.stall` is zero, both deliberately have
the old release's weakness: tip selection from an old reference holds the serialised commands' lock for a long time.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

from nodegate.errors import Malformed
from nodegate.lab.chain import ChainNode
from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.iri.gson import request_map
from nodegate.lab.iri.tangle import Tangle
from nodegate.lab.iri.transaction import NULL_HASH, Transaction, fake_trytes, is_trytes
from nodegate.lab.outcomes import Rejected, Reply, Work
from nodegate.model import Instant, Seconds

Params = Mapping[Any, Any]
Value = TypeVar("Value")
Handler = Callable[["IriNode", Params], Work]

_OPTIONS: Final = Reply(
    headers={
        "Content-Type": "text/plain",
        "Allow": "GET,HEAD,POST,PUT,DELETE,TRACE,OPTIONS,CONNECT,PATCH",
        "Access-Control-Allow-Headers": (
            "User-Agent, Origin, X-Requested-With, Content-Type, Accept, X-IOTA-API-Version"
        ),
    }
)
_HEADERS: Final = {
    "Access-Control-Allow-Origin": "*",
    "Keep-Alive": "timeout=500, max=100",
    "Content-Type": "application/json",
}
NO_TIME: Final = Seconds(0.0)
# How long a stall lasts: less than the minutes measured in 2018, so that a lab recovers.
STALL_SECONDS: Final = Seconds(20.0)
WALK_SECONDS: Final = Seconds(0.02)
POW_SECONDS: Final = Seconds(0.05)  # about as fast as a GPU; no real work is done
MAX_BODY_CHARACTERS: Final = 1_000_000
MAX_REQUEST_LIST: Final = 1_000
MAX_FIND: Final = 100_000
MAX_TRYTES: Final = 10_000
MAX_DEPTH: Final = 15
MAX_NEIGHBORS: Final = 5
_MAX_INT32: Final = 2**31 - 1

SERIALISED: Final = frozenset(
    {"getTransactionsToApprove", "attachToTangle", "findTransactions", "getTrytes", "getTips"}
)
"""The commands that run one at a time under a shared lock, because they are synchronized methods in IRI."""

NEIGHBOR_COMMANDS: Final = frozenset({"getNeighbors", "addNeighbors", "removeNeighbors"})
POW_COMMANDS: Final = frozenset({"attachToTangle", "interruptAttachingToTangle"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """The client-visible differences between IRI releases."""

    app_version: str
    legacy: bool = False
    """True for IRI 1.4.1.7. Unlike 1.8.6, it has no `features` list and no local snapshots, requires more parameters,
    and serves requests while it lags. Its HTTP statuses for parse errors and validation errors are also swapped."""
    added: frozenset[str]  # commands that only this one of the two releases has
    remote_limited: frozenset[str] = frozenset()


RELEASES: Final[Mapping[str, Release]] = {
    "1.8.6": Release(
        app_version="1.8.6-RELEASE",
        added=frozenset({"getNodeAPIConfiguration", "wereAddressesSpentFrom"}),
        remote_limited=NEIGHBOR_COMMANDS | POW_COMMANDS,
    ),
    "1.4.1.7": Release(app_version="1.4.1.7", legacy=True, added=frozenset({"getTips", "setApiRateLimit"})),
}
DEFAULT_RELEASE: Final = "1.8.6"


@dataclass(frozen=True, slots=True, kw_only=True)
class IriProfile:
    """Per-node settings of a simulated IRI node. Times are in seconds."""

    id: str
    release: Release = RELEASES[DEFAULT_RELEASE]
    remote_limited: frozenset[str] = RELEASES[DEFAULT_RELEASE].remote_limited
    neighbors: tuple[str, ...] = ()
    delay: Seconds = NO_TIME  # time from a milestone's issue until the node sees it
    solidify: Seconds = NO_TIME  # time from seeing a milestone until it is solid
    # Duration of a tip selection from an old reference. With 0, such a call is refused, as in IRI since 1.4.2.1.
    stall: Seconds = STALL_SECONDS
    walk: Seconds = WALK_SECONDS  # duration of a normal tip selection
    work: Seconds = POW_SECONDS  # duration of the proof of work for one transaction


class IriNode(ChainNode):
    """One node: its profile, its neighbours and its fault; the tangle is shared by all."""

    kind = "iri"

    def __init__(self, profile: IriProfile, tangle: Tangle, commands: Mapping[str, Handler]) -> None:
        super().__init__(tangle, name=profile.id, delay=profile.delay)
        self.profile = profile
        self.tangle = tangle
        self.neighbors = list(profile.neighbors)
        self.joined: dict[str, int] = {}
        """The latest milestone when each neighbour was added; the profile's neighbours have no entry."""
        self._commands = commands
        self._silent: frozenset[str] = frozenset()

    def set_fault(self, fault: Fault | None, now: Instant) -> None:
        super().set_fault(fault, now)
        silent = fault is not None and fault.name is FaultName.SILENT
        self._silent = frozenset(self.neighbors[-fault.neighbours :] if fault and silent else ())

    def headers(self) -> Mapping[str, str]:
        return _HEADERS

    def height(self, now: Instant) -> int:
        return super().height(Instant(now - self.profile.solidify))

    def find_transaction(self, name: str, now: Instant) -> Transaction | None:
        """The transaction with hash `name`; None if this node does not have it."""
        if not self.tangle.has_reached(name, self.name, self.received_until(now)):
            return None
        return self.tangle.get(name)

    def snapshot(self, now: Instant) -> int:
        if self.has_fault(FaultName.SNAPSHOT):
            return self.height(now)
        return self.tangle.snapshot

    def synchronised(self, now: Instant) -> bool:
        """True if IRI would consider itself synchronised.

        Its solid milestone must be newer than its snapshot. Since IRI 1.8.1, it must also be at most one behind the
        latest."""
        solid = self.height(now)
        latest = self.latest(now)
        return solid != self.snapshot(now) and (self.profile.release.legacy or solid >= latest - 1)

    @property
    def coordinator(self) -> str:
        wrong = self.has_fault(FaultName.WRONG_CHAIN)
        if wrong:
            return fake_trytes(f"{self.tangle.seed}/another network")
        return self.tangle.coordinator

    def neighbor_height(self, uri: str, now: Instant) -> int:
        """Milestones received from a neighbour since it was added."""
        if uri in self._silent:
            until = min(now, self._since)
        else:
            until = now
        newest = self.tangle.height(until)
        return max(0, newest - self.joined.get(uri, 0))

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Work]:
        if request.method == "OPTIONS":
            return "OPTIONS", _OPTIONS
        try:
            params, command = self._parse(request)
        except Rejected as rejected:
            return "unreadable", rejected.reply
        known = command in self._commands and self._supports(command)
        counter_name = command if known else "unknown"
        if command in self.profile.remote_limited:
            return counter_name, error(f"COMMAND {command} is not available on this node", status=401)
        if not known:
            return counter_name, error(f"Command [{command}] is unknown")
        try:
            work = self._commands[command](self, params)
        except Rejected as rejected:
            return counter_name, rejected.reply
        return counter_name, replace(work, serialised=command in SERIALISED)

    def _supports(self, command: str) -> bool:
        others = (release for release in RELEASES.values() if release is not self.profile.release)
        return not any(command in other.added for other in others)

    def _parse(self, request: Request) -> tuple[Params, str]:
        """Parse the request's parameters and command. Raises Rejected."""
        unreadable = exception if self.profile.release.legacy else error
        if "x-iota-api-version" not in request.headers:
            raise Rejected(error("Invalid API Version"))
        text = request.body.decode("utf-8", "replace")
        limit = MAX_BODY_CHARACTERS
        # The limit is in UTF-16 code units, as Java counts characters.
        if len(text) > limit // 2 and len(text.encode("utf-16-le")) // 2 > limit:
            raise Rejected(error("Request too long"))
        try:
            params = request_map(text)
        except Malformed as malformed:
            raise Rejected(unreadable(f"Invalid JSON syntax: {malformed}")) from malformed
        if params is None:
            raise Rejected(unreadable(f"Invalid request payload: '{text}'"))
        command = params.get("command")
        if command is None:
            raise Rejected(error("COMMAND parameter has not been specified in the request."))
        return params, _cast(command, str, "java.lang.String")

    def encode(self, reply: Reply, duration: Seconds) -> bytes:
        if reply.document is None:
            return b""
        document = {**reply.document, "duration": int(duration * 1000)}
        return json.dumps(document, separators=(",", ":")).encode()


def error(text: str, *, status: int = 400) -> Reply:
    """IRI's response to a request that it parsed but refuses."""
    return Reply(status=status, document={"error": text})


def exception(text: str | None) -> Reply:
    """IRI's response to a Java exception; the field is omitted if there is no message."""
    if text is None:
        return Reply(status=500, document={})
    return Reply(status=500, document={"exception": text})


def invalid(node: IriNode, text: str) -> Rejected:
    if node.profile.release.legacy:
        return Rejected(error(text))
    return Rejected(exception(text))


def require_synced(node: IriNode, now: Instant) -> None:
    """Raise Rejected with IRI's message if the node is not synchronised."""
    if not node.synchronised(now):
        prefix = "This operations cannot" if node.profile.release.legacy else "This operation cannot"
        raise Rejected(error(f"{prefix} be executed: The subtangle has not been updated yet."))


def ok(**document: Any) -> Reply:
    return Reply(document=document)


# --- parameters of a command ---


def required(node: IriNode, params: Params, name: str) -> Any:
    if name not in params:
        raise invalid(node, "Invalid parameters")
    return params[name]


def integer(node: IriNode, params: Params, name: str) -> int:
    """Read the required parameter `name` as a 32-bit integer, truncated as in Java. Raises Rejected if invalid."""
    value = required(node, params, name)
    if value is None:
        raise Rejected(exception(None))
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise invalid(node, f"Invalid {name} input")
    if math.isnan(value):
        return 0
    return int(max(-_MAX_INT32 - 1, min(_MAX_INT32, value)))


def trytes(node: IriNode, params: Params, name: str, length: int) -> str:
    value = _cast(required(node, params, name), str, "java.lang.String")
    if not is_trytes(value, length):
        raise invalid(node, f"Invalid {name} input")
    return value


def strings(node: IriNode, params: Params, name: str, length: int | None = None) -> list[str]:
    value = _cast(required(node, params, name), list, "java.util.List")
    if len(value) > MAX_REQUEST_LIST:
        raise invalid(node, "Could not complete request")
    for item in value:
        text = _cast(item, str, "java.lang.String")
        if length is not None and not is_trytes(text, length):
            raise invalid(node, f"Invalid {name} input")
    return value


def hashes(node: IriNode, params: Params, name: str) -> list[str]:
    """Read the parameter `name` as a list of 81-tryte hashes. Raises Rejected if one is the null hash (all nines)."""
    found = strings(node, params, name, 81)
    if NULL_HASH in found:
        raise invalid(node, f"Invalid {name} input")
    return found


def _cast(value: Any, kind: type[Value], java: str) -> Value:
    """Imitate a Java cast: a wrong type throws immediately, and null on first use."""
    if value is None:
        raise Rejected(exception(None))
    if not isinstance(value, kind):
        raise Rejected(exception(f"{_java_class(value)} cannot be cast to {java}"))
    return value


def _java_class(value: object) -> str:
    """The Java class that Gson maps a value to, as named in IRI's messages."""
    if isinstance(value, bool):
        return "java.lang.Boolean"
    if isinstance(value, int | float):
        return "java.lang.Double"
    if isinstance(value, list):
        return "java.util.ArrayList"
    return "com.google.gson.internal.LinkedTreeMap"
