"""Cluster members: their form in Consul and on disk. Pure.

A gateway is a Consul service instance with details in its Meta. One that Consul no longer lists is remembered for a
while: it may only be restarting, and forgetting it changes HAProxy's configuration on all its peers."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from nodegate.base.net.addresses import (
    WILDCARDS,
    bracketed,
    host_port,
    is_address,
    is_loopback,
    split_host_port,
)
from nodegate.errors import Malformed, NodegateError
from nodegate.haproxy.config.firewall.identity import Comparison
from nodegate.model import FleetHealth, Instant, Node, Seconds, Snapshot, Status
from nodegate.settings.sections import ClusterSettings, Settings

PASSING = "passing"
MAX_META_BYTES = 512
"""Maximum size of a service Meta value (Consul's `structs.MetaValueMaxLength`)."""

OLD_WORKER_SECONDS = 60.0
"""Seconds after a gateway's upgrade for which forwarded requests may still reach its old HAProxy worker. The daemon
announces itself before it reloads HAProxy, and the other gateways keep idle connections to the old worker."""

_POLICY = "policy-"
_FAULT = "fault"
_EPOCH = Instant(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One gateway of the cluster, as the others see it.

    - `id`: its name in the cluster.
    - `address`, `port`: where clients reach it. `admin`: its admin API's URL.
    - `peers`, `exchange`: its `HOST:PORT` for HAProxy's replication and for other daemons' requests; empty if disabled.
    - `peers_tls`: the fingerprint of the default certificate on `peers`, or a placeholder.
    - `policies`: the active policy's version, by kind.
    - `documents`, `kind_files`: digests of its policy documents and kind files, by kind.
    - `fault`: the shared policies that it could not apply.
    - `alive`: whether it is healthy. `why`: the reason if not. `since`: when this gateway saw `alive` change."""

    id: str
    address: str
    port: int
    version: str = ""
    admin: str = ""
    peers: str = ""
    peers_tls: str = ""
    exchange: str = ""
    started_at: Instant | None = None
    policies: Mapping[str, str] = field(default_factory=dict)
    documents: str = ""
    kind_files: str = ""
    has_portal: bool = False
    fault: str = ""
    alive: bool = True
    why: str = ""
    since: Instant = _EPOCH


GONE = "not registered any more"


def merge_members(
    known: Mapping[str, Member], listed: Iterable[Member], now: Instant, *, me: str, forget_after: Seconds
) -> dict[str, Member]:
    """Merge the currently `listed` gateways into the `known` ones, sorted by id. A gateway that is no longer listed is
    kept as dead for `forget_after` seconds.

    If the list lacks this gateway (`me`), missing gateways stay unchanged. Consul may have lost its data, or the ACL
    token may have lost its access."""
    after: dict[str, Member] = {}
    for member in listed:
        before = known.get(member.id)
        since = now
        if before is not None and before.alive == member.alive:
            since = before.since
        after[member.id] = replace(member, since=since)
    trusted = me in after
    for name, before in known.items():
        if name in after:
            continue
        if not trusted:
            after[name] = before
        elif before.why != GONE:
            since = now if before.alive else before.since
            after[name] = replace(before, alive=False, why=GONE, since=since)
        elif now - before.since < forget_after:
            after[name] = before
    return dict(sorted(after.items()))


# ---- in Consul -----------------------------------------------------------------------------------------


def meta_of(member: Member) -> dict[str, str]:
    meta = {
        "name": member.id,
        "version": member.version,
        "admin": member.admin,
        "peers": member.peers,
        "peers-tls": member.peers_tls,
        "exchange": member.exchange,
        "started": "" if member.started_at is None else f"{member.started_at:.3f}",
        "documents": member.documents,
        "kind-files": member.kind_files,
        "portal": "true" if member.has_portal else "",
        _FAULT: member.fault.encode()[:MAX_META_BYTES].decode(errors="ignore"),
        **{f"{_POLICY}{kind}": version for kind, version in member.policies.items()},
    }
    return {key: value for key, value in meta.items() if value}


def parse_members(document: object) -> tuple[Member, ...]:
    """Parse Consul's response to `/v1/health/service/NAME` into gateways, sorted by id. Service instances without
    `name` in their Meta are skipped. Raises Malformed."""
    if not isinstance(document, list):
        raise Malformed(f"Consul's list of gateways is not a list but a {type(document).__name__}")
    found = []
    try:
        for entry in document:
            service = entry["Service"]
            if not (service.get("Meta") or {}).get("name"):
                continue
            why = "; ".join(
                f"{check['Name']}: {' '.join((check.get('Output') or check['Status']).split())[:200]}"
                for check in entry["Checks"]
                if check["Status"] != PASSING
            )
            address = service.get("Address") or entry["Node"]["Address"]
            found.append(member_of(service["Meta"], address=address, port=int(service["Port"]), why=why))
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Malformed(f"Consul's list of gateways is malformed: {error!r}") from error
    return tuple(sorted(found, key=lambda member: member.id))


def member_of(meta: Mapping[str, str], *, address: str, port: int, why: str) -> Member:
    """Build a `Member` from the metadata that a gateway has published. A non-empty `why` is the reason why the gateway
    is dead. Raises KeyError and ValueError for invalid metadata."""
    return Member(
        id=meta["name"],
        address=address,
        port=port,
        version=meta.get("version", ""),
        admin=meta.get("admin", ""),
        peers=expand_endpoint(meta.get("peers", ""), address),
        peers_tls=meta.get("peers-tls", ""),
        exchange=expand_endpoint(meta.get("exchange", ""), address),
        started_at=Instant(float(meta["started"])) if meta.get("started") else None,
        policies={key[len(_POLICY) :]: value for key, value in meta.items() if key.startswith(_POLICY)},
        documents=meta.get("documents", ""),
        kind_files=meta.get("kind-files", ""),
        has_portal="portal" in meta,
        fault=meta.get(_FAULT, ""),
        alive=not why,
        why=why,
    )


def format_digests(digests: Mapping[str, str]) -> str:
    """Join a digest per kind into one string of `KIND=DIGEST` pairs, because Consul allows a service only 64 Meta
    values. If the string is too long for one value, the result is `*=DIGEST` with a digest of the whole."""
    text = " ".join(f"{kind}={digest}" for kind, digest in sorted(digests.items()))
    if len(text) > MAX_META_BYTES:
        return f"*={sha256(text.encode()).hexdigest()[:8]}"
    return text or "="


def differing_digests(own: str, other: str) -> tuple[str, ...]:
    """Compare two strings of `KIND=DIGEST` pairs. Returns the kinds whose digests differ, or that only one string has.
    If `other` is empty, as for a gateway that is only remembered, nothing differs."""
    if not other:
        return ()
    kinds = {each.partition("=")[0] for each in {*own.split()} ^ {*other.split()}} - {""}
    return ("*",) if "*" in kinds else tuple(sorted(kinds))


def differing_policies(own: Member, other: Member) -> tuple[str, ...]:
    """The kinds whose policies differ between two gateways. Policies from the same document count as equal, even if two
    releases compile them to different versions."""
    different_documents = differing_digests(own.documents, other.documents)
    return tuple(
        kind
        for kind, version in sorted(other.policies.items())
        if version != own.policies.get(kind, version)
        if not other.documents or {kind, "*"} & {*different_documents}
    )


def comparison_with(own: Member, others: Collection[Member]) -> Comparison:
    """Choose how the gateways check that they have the same policies: by compiled version, or by source document.
    The choice must work with the release of each of the `others`."""

    def has_other_code(other: Member) -> bool:
        compiles_differently = other.documents == own.documents and other.policies != own.policies
        return other.version != own.version or compiles_differently

    return Comparison.DOCUMENT if any(map(has_other_code, others)) else Comparison.VERSION


@dataclass(frozen=True, slots=True)
class HeldComparison:
    """How this gateway compares policies, and when another gateway's release last needed that."""

    comparison: Comparison = Comparison.VERSION
    needed_at: Instant = _EPOCH

    def updated(self, needed: Comparison, now: Instant) -> HeldComparison:
        """Change to the `needed` comparison, but keep one for older code while an old HAProxy worker may need it. That
        worker would decline requests with a checksum that it does not know, and its clients' reads could go back."""
        is_held = needed < self.comparison and now - self.needed_at < OLD_WORKER_SECONDS
        return self if is_held else HeldComparison(needed, now)


def expand_endpoint(endpoint: str, address: str) -> str:
    """Complete an endpoint of the form `:PORT` with the host `address`. Any other endpoint is returned unchanged."""
    if not endpoint.startswith(":"):
        return endpoint
    return f"{bracketed(address)}{endpoint}"


# ---- on disk -------------------------------------------------------------------------------------------


def to_json(known: Mapping[str, Member]) -> str:
    """The known members as JSON, for the state directory."""
    records = [asdict(each) for each in known.values()]
    # Store the newer fields next to the `member` object, because the preceding release refuses unknown fields in it.
    members = [
        {
            "since": record.pop("since"),
            "portal": record.pop("has_portal"),
            "documents": record.pop("documents"),
            "member": record,
        }
        for record in records
    ]
    return json.dumps({"members": members}, indent=1) + "\n"


def from_json(text: str) -> dict[str, Member]:
    """Parse the JSON file of remembered gateways into members, by name. Raises Malformed."""
    members = []
    try:
        for entry in json.loads(text)["members"]:
            fields = entry["member"] | {
                "since": Instant(float(entry["since"])),
                "has_portal": entry.get("portal", False),
                "documents": entry.get("documents", ""),
            }
            members.append(Member(**fields))
        return {member.id: member for member in members}
    except (ValueError, KeyError, TypeError) as error:
        raise Malformed(f"the remembered gateways cannot be read: {error!r}") from error


# ---- registering ---------------------------------------------------------------------------------------


CheckTargets = tuple[str, str]
"""Targets of the Consul agent's checks: the gateway's readiness URL, and its HAProxy's `HOST:PORT`."""


def instance_id(service: str, name: str) -> str:
    return f"{service}-{name}"


def service_definition(
    cluster: ClusterSettings, checked: CheckTargets | None, member: Member
) -> dict[str, Any]:
    """The service definition that registers this gateway with the Consul agent.

    With addresses in `checked`, the agent checks both that the daemon is ready and that HAProxy accepts connections.
    The daemon matters too, because without it dead nodes would stay in HAProxy. If `checked` is None, a TTL check
    expects the gateway to report its own health within three check intervals."""
    key = instance_id(cluster.service, member.id)
    interval = cluster.check_interval
    after = {"DeregisterCriticalServiceAfter": f"{round(cluster.forget_after)}s"}
    if checked is not None:
        ready, serves = checked
        every = {"Interval": f"{interval:g}s", "Timeout": f"{max(2.0, interval):g}s"}
        checks = [
            {"CheckID": f"{key}:ready", "Name": "nodegate is ready", "HTTP": ready, **every, **after},
            {"CheckID": f"{key}:serves", "Name": "HAProxy takes connections", "TCP": serves, **every},
        ]
    else:
        ttl = f"{3 * interval:g}s"
        checks = [{"CheckID": f"{key}:ready", "Name": "nodegate says so", "TTL": ttl, **after}]
    definition = {
        "ID": key,
        "Name": cluster.service,
        "Port": member.port,
        "Meta": meta_of(member),
        "Checks": checks,
    }
    if cluster.address is not None:
        definition["Address"] = cluster.address
    return definition


MAX_DIFFERENCES = 100
"""The maximum number of nodes listed as having another status on another gateway. More than that indicate a general
problem, not one with single nodes."""


class NodeStatuses:
    """Summarises which nodes this gateway sees as not up, and compares that with other gateways' views. The summary is
    cached until the nodes' health changes."""

    def __init__(self, snapshot: Callable[[], Snapshot]) -> None:
        self._snapshot = snapshot
        self._fleet_health: FleetHealth | None = None
        self._not_up: tuple[Mapping[str, str], str] = ({}, "")

    def nodes(self) -> Mapping[str, Node]:
        return {node.id: node for node in self._snapshot().nodes}

    def not_up(self) -> tuple[Mapping[str, str], str]:
        """Return the status of each node that is not up, by node id, and a digest of that mapping."""
        fleet_health = self._snapshot().health
        if fleet_health is not self._fleet_health:
            self._fleet_health = fleet_health
            healths = sorted(fleet_health.nodes.items())
            others = {name: item.status.value for name, item in healths if item.status is not Status.UP}
            text = json.dumps(others).encode()
            self._not_up = (others, hashlib.blake2b(text, digest_size=8).hexdigest())
        return self._not_up

    def differences(self, theirs: Mapping[str, str]) -> dict[str, str]:
        """The nodes whose status differs on another gateway, by id, each with a text such as `up here, down there`.
        `theirs` has the statuses of the nodes that are not up there. Nodes unknown to this gateway are omitted."""
        here, _ = self.not_up()
        found: dict[str, str] = {}
        for name in sorted((here.keys() | theirs.keys()) & self.nodes().keys()):
            mine = here.get(name, Status.UP.value)
            other = theirs.get(name, Status.UP.value)
            if mine != other and len(found) < MAX_DIFFERENCES:
                found[name] = f"{mine} here, {other} there"
        return found


def default_name(host: str, directory: Path) -> str:
    """The host name plus a digest of the state directory: unique on a host, and stable across restarts."""
    short = re.sub(r"[^a-zA-Z0-9_-]", "", host.partition(".")[0])
    return f"{short[:40].lstrip('-_') or 'gateway'}-{sha256(str(directory).encode(errors='surrogatepass')).hexdigest()[:6]}"


def check_targets(agent: str, settings: Settings) -> CheckTargets | None:
    """The readiness URL and the HAProxy address that the Consul agent at the URL `agent` should check. None if a TTL
    check is used instead, as when the agent is remote and the admin API listens only on loopback."""
    cluster = settings.cluster
    gateway = settings.gateway
    admin_host, admin_port = split_host_port(gateway.admin)
    listen_host, listen_port = split_host_port(gateway.listen[0])
    local = is_loopback(urlsplit(agent).hostname or "")
    agent_checks = cluster.check == "http" or (
        cluster.check is None and (local or not is_loopback(admin_host))
    )
    stand_ins = dict.fromkeys(WILDCARDS, "127.0.0.1" if local else cluster.address or "")
    if urlsplit(agent).hostname == "::1":  # the machine may have no IPv4 loopback
        stand_ins["::"] = "::1"
    admin_host = stand_ins.get(admin_host, admin_host)
    listen_host = stand_ins.get(listen_host, listen_host)
    if not (agent_checks and admin_host and listen_host):
        return None
    return f"http://{host_port(admin_host, admin_port)}/readyz", host_port(listen_host, listen_port)


def advertised(listen: str | None) -> str:
    """The form in which a listen address is published to other gateways. A wildcard address becomes `:PORT`, and None
    becomes ""."""
    if listen is None:
        return ""
    host, port = split_host_port(listen)
    if host in WILDCARDS:
        return f":{port}"
    return listen


def admin_url(admin: str, address: str | None) -> str:
    """The URL of the admin API that listens on `admin` (`HOST:PORT`). A wildcard host is replaced by the gateway's
    `address`, if known."""
    host, port = split_host_port(admin)
    if host in WILDCARDS:
        host = address or WILDCARDS[host]
    return f"http://{host_port(host, port)}"


def is_ip_and_port(text: str) -> bool:
    """True for `IP:PORT`. An unresolvable peer name in its configuration would keep HAProxy from starting."""
    try:
        host, port = split_host_port(text)
    except NodegateError:
        return False
    return is_address(host) and 0 < port < 65536
