"""Finds the nodes that need their own path, headers or key in each request, as providers do, and builds the map entries
with which HAProxy rewrites these requests (see `haproxy.config.providers.rewriting`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace

from nodegate.base.net.addresses import has_final_slash, url_path, without_final_slash
from nodegate.errors import Malformed
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Change, ChangeKind, Node, Ownership, Plan, Server, Traffic
from nodegate.model.inventory import WEBSOCKET_URL
from nodegate.model.lanes import Topology, backend_name
from nodegate.model.runtime_maps import (
    HOST_ONLY,
    MAX_PATH_SEGMENTS,
    NO_NAME,
    SECRETS,
    WEBSOCKET_ENTRY,
    WHOLE_PATH,
    header_key,
    is_host_only,
    mask_entries,
    transport_name,
)
from nodegate.planner.diff import applied
from nodegate.planner.lanes import websocket_endpoint, websocket_port
from nodegate.planner.methods import method_entries
from nodegate.planner.plan import endpoint
from nodegate.planner.quotas import terms_entries
from nodegate.planner.upstream import at_verified_url, host_header, key_forms, upstream_of
from nodegate.settings.nodes import KEY, checked_websocket_url
from nodegate.settings.sections import Settings

MAX_FORMER_HOSTS = 2000


def rewritten_nodes(facts: ReconcileFacts, topology: Topology) -> frozenset[str]:
    """Return the ids of the nodes whose requests HAProxy rewrites: they need their own path, headers or key, their
    calls are metered, or their pool has no other way to set their Host header.

    In pools from service discovery, a path in a node's URL causes no rewriting, because the routes set the path there.
    A node whose TLS certificate cannot be verified is left out, so that adding its server to HAProxy fails with an
    explanation.
    """
    settings = facts.settings
    default_paths = {pool: _default_path(pool, settings, each) for pool, each in topology.traffic.items()}
    verified = (
        at_verified_url(node, facts.observations.get(node.id)) for node in facts.index.with_final_slash
    )
    urls = {node.id: node.url for node in verified}
    nodes = facts.inventory.nodes
    whole_pools = frozenset(pool for pool, each in topology.traffic.items() if each.rewrites_host)
    return facts.memo.call(
        _rewritten_nodes, nodes, urls, default_paths, topology.service_pools, whole_pools, settings
    )


def _rewritten_nodes(
    nodes: Sequence[Node],
    verified_urls: Mapping[str, str],
    default_paths: Mapping[str, str],
    service_pools: Set[str],
    whole_pools: Set[str],
    settings: Settings,
) -> frozenset[str]:
    names = set()
    for node in nodes:
        default_path = None if node.pool in service_pools else default_paths.get(node.pool, "")
        url = verified_urls.get(node.id, node.url)
        is_needed = node.pool in whole_pools or _is_rewritten(node, url, default_path)
        if is_needed and _is_verifiable(node, settings):
            names.add(node.id)
    return frozenset(names)


def custom_header_names(
    nodes: Iterable[Node], paths: Mapping[str, str], settings: Settings
) -> dict[str, frozenset[str]]:
    """Return the names of the nodes' custom headers, for each pool with nodes whose requests HAProxy rewrites.
    `paths` has each pool's default request path."""
    headers: dict[str, frozenset[str]] = {}
    for node in nodes:
        default_path = settings.pool(node.pool).upstream_path or paths.get(node.pool, "")
        if _is_rewritten(node, node.url, default_path):
            names = frozenset(name.lower() for name in node.headers)
            headers[node.pool] = headers.get(node.pool, frozenset()) | names
    return headers


def _is_rewritten(node: Node, url: str, path: str | None) -> bool:
    """Whether HAProxy must rewrite the requests to the node at `url`: the node is a provider's, or needs its own key,
    headers, query, path or WebSocket URL.

    - `path`: the request path that the pool's nodes get without rewriting, with no trailing slash. With None, the URL's
      path is ignored.
    """
    special = node.is_external or node.key is not None or bool(node.headers) or node.provider is not None
    special = special or "?" in url or WEBSOCKET_URL in node.options
    return special or (path is not None and (url_path(url) != path or has_final_slash(url)))


def _is_verifiable(node: Node, settings: Settings) -> bool:
    target = endpoint(node.url)
    return not target.tls or not node.tls_verify or bool(target.sni or settings.pool(node.pool).tls_ca)


def with_upstreams(plan: Plan, facts: ReconcileFacts, topology: Topology) -> Plan:
    """Add to the plan an update of the HAProxy map that holds the address, path, headers and limits of each node whose
    requests HAProxy rewrites, such as a provider's. The update precedes the changes to servers, and a node's entries
    stay until its server is deleted, so that no request finds them missing."""
    outcome = applied(facts.running, plan.changes)
    servers = {server.node_id: server for server in outcome.servers.values() if server.rewritten}
    known = facts.running.maps.get(SECRETS, {})
    entries: dict[str, dict[str, str]] = {}
    for node in facts.inventory.nodes if servers else ():
        main = outcome.servers.get((backend_name(node.pool), node.id))
        # If a node's URL ends in a slash, a probe finds out whether requests to the node should keep that slash. Until
        # there is a probe result, as after a restart of the daemon, the node keeps the map entries that HAProxy already
        # has.
        awaits_probe = node.id in known and has_final_slash(node.url) and facts.reading_of(node.id) is None
        if main is not None and main.rewritten and not awaits_probe:
            # If the node's provider key is missing or cannot be sent, the node keeps its old map entries. Its probes
            # report the error.
            with suppress(Malformed):
                entries[node.id] = _entries_of(node, main, facts, topology)
    wanted = {
        key: value
        for key, value in known.items()
        if (node_id := key.partition("/")[0]) in servers and node_id not in entries
    }
    wanted |= _former_hosts(known, servers.keys())
    for each in entries.values():
        wanted |= each
    if facts.index.providers:
        wanted |= method_entries(facts.inventory.nodes, topology.lanes, outcome)
    if wanted == known:
        return plan
    change = Change(
        kind=ChangeKind.SET_MAP, why=f"{len(known)} → {len(wanted)} entries", map_name=SECRETS, entries=wanted
    )
    changes = sorted((change, *plan.changes), key=lambda each: each.kind is not ChangeKind.RELOAD)
    return replace(plan, changes=tuple(changes))


def _former_hosts(known: Mapping[str, str], current: Set[str]) -> dict[str, str]:
    """Return the map entries of the most recently removed nodes that needed only their Host header rewritten.

    The entries must be kept because after a reload, HAProxy's old worker process still has servers for these nodes. It
    sends their requests through the new worker for rewriting.
    """
    former = [(key, value) for key, value in known.items() if key not in current and is_host_only(value)]
    return dict(former[-MAX_FORMER_HOSTS:])


def _entries_of(node: Node, server: Server, facts: ReconcileFacts, topology: Topology) -> dict[str, str]:
    """Return the HAProxy map entries for a node whose requests HAProxy rewrites. Raises Malformed if the node's
    provider key is missing or cannot be sent."""
    traffic = topology.traffic.get(node.pool) or Traffic()
    verified = at_verified_url(node, facts.observations.get(node.id))
    default_path = _default_path(node.pool, facts.settings, traffic)
    if traffic.rewrites_host and not _is_rewritten(node, verified.url, default_path):
        return {node.id: _host_only_entry(verified, server, facts, traffic)}
    headers = upstream_of(node).headers
    # A provider that has shut down an endpoint may respond with an HTML page. HAProxy checks for that only if the
    # node's map entries name a policy. Leave the name out in REST pools, where HTML may be a valid response.
    policy = topology.policy_names.get(node.pool) if traffic.method_key is not None else None
    secrets = key_forms(node) if _may_echo_key(node, topology) else ()
    return {
        node.id: _map_entry(verified, server, facts, traffic),
        **_websocket_entry(node, server, facts, traffic),
        **{header_key(node.id, name): value for name, value in headers.items()},
        **mask_entries(node.id, secrets),
        **terms_entries(node, policy, facts.granted.limits),
    }


def _may_echo_key(node: Node, topology: Topology) -> bool:
    """Whether the node's responses may contain its key, so that HAProxy must mask the key.

    This is assumed of all nodes except the operator's own Bitcoin nodes, which never echo their password. Masking would
    slow down their large blocks, and corrupt results that happen to contain a weak password. A node that takes a
    password without TLS counts as the operator's own, because no provider does that.
    """
    if node.ownership in {Ownership.PROVIDER, Ownership.THIRD_PARTY}:
        return True
    is_own = node.pool in topology.basic_auth_pools and node.provider is None and not endpoint(node.url).tls
    return not is_own or KEY in node.url


def with_key_errors(facts: ReconcileFacts) -> ReconcileFacts:
    """Add a warning to the health of each node whose provider key can no longer be read, for example because its file
    is gone. The node keeps serving with the key that was last read."""
    updated = {
        node.id: replace(health, reasons=(*health.reasons, f"its last key stays in use: {node.secret.fault}"))
        for node in facts.index.with_key_faults
        if node.secret.value and (health := facts.health.nodes.get(node.id)) is not None
    }
    return facts.with_health(updated)


def _default_path(pool: str, settings: Settings, traffic: Traffic) -> str:
    return settings.pool(pool).upstream_path or traffic.upstream_path


def _websocket_entry(node: Node, server: Server, facts: ReconcileFacts, traffic: Traffic) -> dict[str, str]:
    """Return the map entry with which HAProxy sends WebSockets to the node's `websocket_url`; empty until a probe
    has verified that URL."""
    if WEBSOCKET_URL not in node.options or (found := websocket_endpoint(node, facts)) is None:
        return {}
    url = checked_websocket_url(str(node.options[WEBSOCKET_URL]))
    reading = facts.reading_of(node.id)
    if not (reading and reading.websocket_final_slash):
        url = without_final_slash(url)
    moved = replace(node, url=url, options={WEBSOCKET_URL: ""})
    server = replace(server, address=found[0], port=found[1])
    return {
        header_key(node.id, WEBSOCKET_ENTRY): _map_entry(
            moved, server, facts, replace(traffic, socket_path="", native_paths=())
        )
    }


def _map_entry(node: Node, server: Server, facts: ReconcileFacts, traffic: Traffic) -> str:
    """Return the map value that tells HAProxy how to reach the node: the fields of `rewriting.Upstream`, joined by
    `|`."""
    upstream = upstream_of(node)
    path = upstream.path.replace("|", "%7C")
    socket = ""
    cut: str | int = min(_default_path(node.pool, facts.settings, traffic).count("/"), MAX_PATH_SEGMENTS)
    if traffic.method_key is not None:
        cut = WHOLE_PATH
        socket = traffic.socket_path_of(path) or "/"
        path = path or "/"
    entry = _with_address(f"{path}|{socket}|{cut}", node, server, facts, traffic)
    return f"{entry}|{upstream.query}" if upstream.query else entry


def _host_only_entry(node: Node, server: Server, facts: ReconcileFacts, traffic: Traffic) -> str:
    return _with_address(f"||{HOST_ONLY}", node, server, facts, traffic)


def _with_address(paths: str, node: Node, server: Server, facts: ReconcileFacts, traffic: Traffic) -> str:
    """Build the HAProxy map value for a node whose requests are rewritten. `paths` is the value's three path fields,
    already joined by `|`. The fields that say how to connect to the node, such as its address and port, are added."""
    target = endpoint(node.url)
    pool = facts.settings.pool(node.pool)
    host = host_header(node.url)
    if node.key is None and pool.upstream_host:
        host = pool.upstream_host
    pool_with_ca = node.pool if pool.tls_ca else None
    fields = [
        server.address,
        server.port,
        transport_name(tls=target.tls, verify=node.tls_verify, pool=pool_with_ca, http2=traffic.http2),
        host,
        target.sni or NO_NAME,
        paths,
        int(node.is_external),
        websocket_port(node, facts) or server.port,
    ]
    return "|".join(map(str, fields))
