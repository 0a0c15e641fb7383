"""Which nodes get requests of their own form, and what HAProxy has to know of them (`nodegate.haproxy.config.providers.rewriting`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from nodegate.common.addresses import url_path
from nodegate.common.errors import Malformed
from nodegate.common.model import Change, ChangeKind, Node, Plan, Server, Traffic
from nodegate.common.model.lanes import Topology, backend_name
from nodegate.common.model.runtime_maps import DEEPEST, NO_NAME, SECRETS, WHOLE, header_key, mask_entries, way
from nodegate.common.settings import Settings
from nodegate.core.facts import PassFacts
from nodegate.core.planner.diff import applied
from nodegate.core.planner.lanes import websocket_port
from nodegate.core.planner.plan import endpoint
from nodegate.core.planner.quotas import terms_entries
from nodegate.core.planner.upstream import host_header, key_forms, upstream_of


def rewritten_nodes(facts: PassFacts, topology: Topology) -> frozenset[str]:
    """The ids of the nodes whose requests are not those of the other nodes of their pool, or are counted. The paths of what
    services get are for their routes to say. A node whose certificate cannot be verified is none of them: HAProxy refuses
    its server, and says why."""
    settings = facts.settings
    usual = {pool: _usual_path(pool, settings, each) for pool, each in topology.traffic.items()}
    return frozenset(
        node.id
        for node in facts.inventory.nodes
        if _is_rewritten(node, None if node.pool in topology.service_pools else usual.get(node.pool, ""))
        and _is_verifiable(node, settings)
    )


def own_headers(
    nodes: Iterable[Node], paths: Mapping[str, str], settings: Settings
) -> dict[str, frozenset[str]]:
    """The pools that have such nodes, with the names of the headers that these get. `paths` are the usual ones."""
    found: dict[str, frozenset[str]] = {}
    for node in nodes:
        if _is_rewritten(node, settings.pool(node.pool).upstream_path or paths.get(node.pool, "")):
            names = frozenset(name.lower() for name in node.headers)
            found[node.pool] = found.get(node.pool, frozenset()) | names
    return found


def _is_rewritten(node: Node, path: str | None) -> bool:
    """`path` is the usual one of its pool, None where it does not count."""
    special = node.key is not None or bool(node.headers) or node.provider is not None
    return special or (path is not None and url_path(node.url) != path)


def _is_verifiable(node: Node, settings: Settings) -> bool:
    place = endpoint(node.url)
    return not place.tls or not node.tls_verify or bool(place.sni or settings.pool(node.pool).tls_ca)


def with_upstreams(plan: Plan, facts: PassFacts, topology: Topology) -> Plan:
    """`plan` with the map of the nodes whose requests are rewritten. It comes before the servers that need it, and a node
    stays in it for as long as it has one."""
    outcome = applied(facts.running, plan.changes)
    servers = {server.node_id: server for server in outcome.servers.values() if server.rewritten}
    known = facts.running.maps.get(SECRETS, {})
    entries: dict[str, dict[str, str]] = {}
    for node in facts.inventory.nodes if servers else ():
        main = outcome.servers.get((backend_name(node.pool), node.id))
        if main is not None and main.rewritten:
            with suppress(Malformed):  # what is known of it stays; its probes fail, and say why
                sent, traffic = upstream_of(node), topology.traffic.get(node.pool, Traffic())
                # Where the method is in the path, a page may be what was asked for.
                policy = topology.policy_names.get(node.pool) if traffic.method_key is not None else None
                entries[node.id] = {
                    node.id: _line(node, main, sent.path, facts.settings, traffic),
                    **{header_key(node.id, name): value for name, value in sent.headers.items()},
                    **mask_entries(node.id, key_forms(node)),
                    **terms_entries(node, policy, facts.granted.limits),
                }
    wanted = {
        key: value
        for key, value in known.items()
        if (node_id := key.partition("/")[0]) in servers and node_id not in entries
    }
    for each in entries.values():
        wanted |= each
    if wanted == known:
        return plan
    change = Change(
        kind=ChangeKind.SET_MAP, why=f"{len(known)} → {len(wanted)} entries", map_name=SECRETS, entries=wanted
    )
    changes = sorted((change, *plan.changes), key=lambda each: each.kind is not ChangeKind.RELOAD)
    return replace(plan, changes=tuple(changes))


def with_key_faults(facts: PassFacts) -> PassFacts:
    """`facts` with a reason for each node whose key cannot be read any more, and which goes on with the last one."""
    told = {
        node.id: replace(verdict, reasons=(*verdict.reasons, f"its last key stays in use: {node.secret.fault}"))
        for node in facts.inventory.nodes
        if node.secret.fault and node.secret.value
        and (verdict := facts.judgement.verdicts.get(node.id)) is not None
    }  # fmt: skip
    return facts.with_verdicts(told)


def _usual_path(pool: str, settings: Settings, traffic: Traffic) -> str:
    return settings.pool(pool).upstream_path or traffic.upstream_path


def _line(node: Node, server: Server, path: str, settings: Settings, traffic: Traffic) -> str:
    """What the map says of the node; its fields are those of `providers.Upstream`."""
    place, pool = endpoint(node.url), settings.pool(node.pool)
    path, socket = path.replace("|", "%7C"), ""
    cut: str | int = min(_usual_path(node.pool, settings, traffic).count("/"), DEEPEST)
    if traffic.method_key is not None:
        api, cut = traffic.api_path, WHOLE
        socket = path.removesuffix(api) + traffic.socket_path if api and path.endswith(api) else path or "/"
        path = path or "/"
    fields = (
        server.address,
        server.port,
        way(
            tls=place.tls,
            verify=node.tls_verify,
            pool=node.pool if pool.tls_ca else None,
            http2=traffic.http2,
        ),
        (pool.upstream_host if node.key is None else None) or host_header(node.url),
        place.sni or NO_NAME,
        path,
        socket,
        cut,
        int(node.key is not None or node.provider is not None),
        websocket_port(node) or server.port,
    )
    return "|".join(map(str, fields))
