"""Shared probes: assigns each node to one gateway, whose results the others reuse. No I/O, no clock.

Ownership uses rendezvous hashing: each gateway's score for a node is a digest of both names, and the highest score
wins, so all gateways agree without communicating. When a gateway leaves, only its nodes move, spread over the others; a
new one takes its share evenly from all.

The owner's results only save probes. A gateway still probes a node when the owner's result is missing or stale, when
its own last probe failed, and every `OWN_PROBE_PERIOD`-th time, because its network path to the node is different. A
peer's failed probe is never adopted: it triggers an immediate local probe."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from pydantic import TypeAdapter

from nodegate.base.net.addresses import is_address, url_host_port
from nodegate.errors import Malformed
from nodegate.model import Failure, FailureKind, Instant, Node, Observation, Reading, Seconds


@dataclass(slots=True)
class _LocalProbe:
    """The latest local probe of a node, and the number of probes skipped since."""

    ok: bool
    at: Instant
    round_trip: Seconds | None
    skipped: int = 0


class SharedProbes:
    """Decides which probes this gateway may skip because another gateway shares its results, and holds the results to
    share in turn. The callback `living` returns the participating gateways. Results expire after `max_age` seconds."""

    def __init__(self, *, me: str, living: Callable[[], Collection[str]], max_age: Seconds) -> None:
        self._me = me
        self._living = living
        self._max_age = max_age
        self._own: dict[str, _LocalProbe] = {}
        self._received: dict[str, Instant] = {}
        self._published: OrderedDict[str, tuple[int, str, Observation]] = OrderedDict()
        self.newest = 0
        """Sequence number of the newest shared result."""
        self._epoch = secrets.token_hex(4)
        self.skipped = 0
        self.not_up: dict[str, Mapping[str, str]] = {}

    def may_skip(self, node: Node, now: Instant) -> bool:
        """Whether this gateway may skip the node's due probe; a True result is counted as a skip.

        The node must be assigned to another gateway, whose probe succeeded within `max_age`. This gateway's latest own
        probe must have succeeded too."""
        own = self._own.get(node.id)
        shared_at = self._received.get(node.id)
        if own is None or not own.ok or own.skipped >= OWN_PROBE_PERIOD - 1 or shared_at is None:
            return False
        if now - shared_at > self._max_age or not is_shareable(node) or self._owns(node):
            return False
        own.skipped += 1
        self.skipped += 1
        return True

    def _owns(self, node: Node) -> bool:
        return owner(node.id, {*self._living(), self._me}) == self._me

    def record_own(self, node: Node, observation: Observation) -> None:
        """Record a local probe, and share it if this gateway owns the node."""
        ok = observation.reading is not None
        self._own[node.id] = _LocalProbe(ok=ok, at=observation.at, round_trip=observation.round_trip)
        if is_shareable(node) and self._owns(node):
            self.newest += 1
            self._published[node.id] = (self.newest, fingerprint(node), observation)
            self._published.move_to_end(node.id)

    def receive(
        self, observations: Iterable[SharedObservation], nodes: Mapping[str, Node], now: Instant
    ) -> tuple[list[Observation], list[str]]:
        """Process another gateway's probe results. Returns the results to use here, and the ids of the nodes to probe
        at once because they failed there.

        A result counts only if it is recent, and both gateways define the node alike. This gateway's latest own probe
        must also be older, and must have succeeded."""
        accepted: list[Observation] = []
        to_probe: list[str] = []
        for digest, sent in observations:
            node = nodes.get(sent.node_id)
            own = self._own.get(sent.node_id)
            fits = node is not None and is_shareable(node) and fingerprint(node) == digest
            if not fits or own is None or not own.ok or -sent.at > self._max_age:
                continue
            observation = replace(sent, at=Instant(now + sent.at))
            if observation.at <= own.at:
                continue
            if isinstance(sent.outcome, Failure):
                to_probe.append(sent.node_id)
            elif observation.at > self._received.get(sent.node_id, Instant(0.0)):
                self._received[sent.node_id] = observation.at
                accepted.append(_at_distance(observation, own.round_trip))
        return accepted, to_probe

    def retain(self, node_ids: Collection[str]) -> None:
        for known in (self._own, self._received, self._published):
            for node_id in [name for name in known if name not in node_ids]:
                del known[node_id]

    def parse_cursor(self, cursor: str) -> int:
        """The sequence number of the last probe result that a peer has received, from its `cursor` (`EPOCH:NUMBER`). It
        is 0 if the cursor predates this gateway's restart."""
        epoch, _, number = cursor.partition(":")
        if epoch == self._epoch and number.isdecimal():
            return int(number)
        return 0

    def report(self, cursor: str, now: Instant, not_up: Mapping[str, str] | None) -> ProbeReport:
        """Build the response to a peer's poll: this gateway's unexpired probe results after `cursor`. The node statuses
        in `not_up` are passed along."""
        after = self.parse_cursor(cursor)
        observations = []
        for number, digest, observation in reversed(self._published.values()):
            if number <= after:
                break
            if now - observation.at <= self._max_age:
                sent = replace(observation, at=Instant(min(0.0, observation.at - now)))
                observations.append(SharedObservation(digest, sent))
        return ProbeReport(
            cursor=f"{self._epoch}:{self.newest}", observations=tuple(reversed(observations)), not_up=not_up
        )


def _at_distance(observation: Observation, round_trip: Seconds | None) -> Observation:
    """Adjust the latency in another gateway's probe result to this gateway's distance from the node. The other
    gateway's network round-trip time is replaced by `round_trip`."""
    if round_trip is None or observation.round_trip is None or observation.latency is None:
        return replace(observation, round_trip=round_trip)
    service_time = max(0.0, observation.latency - observation.round_trip)
    return replace(observation, latency=Seconds(service_time + round_trip), round_trip=round_trip)


def is_shareable(node: Node) -> bool:
    """Return True if peers' probes of the node are usable, which needs an IP address in its URL. A name may resolve
    differently on a peer, and only the probed address may serve."""
    return is_address(url_host_port(node.url)[0])


OWN_PROBE_PERIOD = 5
"""Every gateway makes one in this many probes itself. With three gateways a node is then probed 1.4 times per interval
instead of three times, and a gateway detects a broken network path within five intervals."""


def owner(node_id: str, gateways: Collection[str]) -> str | None:
    """The gateway that probes the node; None without gateways. The order of `gateways` does not matter."""
    return max(gateways, key=lambda gateway: (_score(gateway, node_id), gateway), default=None)


def rendezvous_rank(task: str, gateways: Collection[str], me: str) -> int:
    """The place of gateway `me` in the order in which the `gateways`, which include it, take on `task`. The first has
    rank 0. All gateways compute the same order."""
    mine = _score(me, task), me
    return sum((_score(gateway, task), gateway) > mine for gateway in gateways)


def _score(gateway: str, node_id: str) -> bytes:
    return hashlib.blake2b(f"{gateway}\0{node_id}".encode(), digest_size=8).digest()


class SharedObservation(NamedTuple):
    """A probe result from another gateway. Its timestamp is relative to the moment of sending, because clocks may
    differ. `fingerprint` is a digest of that gateway's definition of the node, where the same id may have another
    URL."""

    fingerprint: str
    observation: Observation


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeReport:
    """A gateway's response to a poll for its probe results. The next poll continues at `cursor`. `not_up` has the
    status of each node that is not up on that gateway, by node id; None if unchanged since the last poll."""

    cursor: str
    observations: tuple[SharedObservation, ...]
    not_up: Mapping[str, str] | None = None


def fingerprint(node: Node) -> str:
    """A digest of the node's URL, kind, pool and probe options, by which two gateways tell that they probe the same
    thing. All releases must compute the same value, so the node's headers, API key and pinned IP address are left
    out."""
    parts = (node.url, node.kind, node.pool, node.tls_verify, sorted(node.options.items()))
    return hashlib.blake2b(repr(parts).encode(), digest_size=8).hexdigest()


# ---- JSON ----------------------------------------------------------------------------------------------
# The JSON below is exchanged between gateways of different releases, so its field names must not change.


def report_json(report: ProbeReport) -> bytes:
    document: dict[str, Any] = {
        "cursor": report.cursor,
        "words": [_observation_json(item) for item in report.observations],
    }
    if report.not_up is not None:
        document["others"] = dict(report.not_up)
    return json.dumps(document, separators=(",", ":")).encode()


def read_report(raw: bytes) -> ProbeReport:
    """Parse another gateway's JSON response with its probe results. Raises Malformed."""
    try:
        document = json.loads(raw)
        not_up = document.get("others")
        if not_up is not None:
            not_up = {str(key): str(value) for key, value in not_up.items()}
        return ProbeReport(
            cursor=str(document["cursor"]),
            observations=tuple(_read_observation(entry) for entry in document["words"]),
            not_up=not_up,
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise Malformed(f"another gateway's probe results are malformed: {error!r}") from error


_READING = TypeAdapter(Reading)


def _observation_json(item: SharedObservation) -> dict[str, Any]:
    seen = item.observation
    document: dict[str, Any] = {
        "node": seen.node_id,
        "print": item.fingerprint,
        "age": round(-seen.at, 4),
        "duration": round(seen.duration, 6),
        "latency": seen.latency,
        "round_trip": seen.round_trip,
        "address": seen.address,
    }
    if isinstance(seen.outcome, Failure):
        return document | {"failure": seen.outcome.kind.value, "text": seen.outcome.text}
    return document | {"reading": _READING.dump_python(seen.outcome, exclude_defaults=True)}


def _read_observation(entry: Mapping[str, Any]) -> SharedObservation:
    outcome: Reading | Failure
    if "failure" in entry:
        outcome = Failure(kind=FailureKind(entry["failure"]), text=str(entry["text"])[:500])
    else:
        outcome = _READING.validate_python(entry["reading"])
    latency = entry.get("latency")
    round_trip = entry.get("round_trip")
    address = entry.get("address")
    age = float(entry["age"])
    if not 0 <= age < 1e9:
        raise ValueError(f"an age of {age}")
    observation = Observation(
        node_id=str(entry["node"]),
        at=Instant(-age),
        duration=Seconds(float(entry["duration"])),
        outcome=outcome,
        latency=None if latency is None else Seconds(float(latency)),
        round_trip=None if round_trip is None else Seconds(float(round_trip)),
        address=None if address is None else str(address),
    )
    return SharedObservation(str(entry["print"]), observation)
