"""Routing diff: the ordered changes from the running routing to the desired one, and their result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from nodegate.base.net.addresses import host_port
from nodegate.model import Change, ChangeKind, Routing, Server, ServerState
from nodegate.planner.plan import Key, pool_of

_RANK = {kind: rank for rank, kind in enumerate(ChangeKind)}
_CHANGED_FIELDS = {
    ChangeKind.SET_ADDRESS: ("address", "port"),
    ChangeKind.SET_WEIGHT: ("weight",),
    ChangeKind.SET_MAXCONN: ("maxconn",),
    ChangeKind.SET_STATE: ("state",),
}
"""The server fields that each kind of change sets."""
_STATE_RANK = {ServerState.READY: 0, ServerState.DRAIN: 1, ServerState.MAINT: 2}


def diff(running: Routing, wanted: Routing) -> tuple[Change, ...]:
    """Return the changes that turn the running routing into the wanted one, in this order: reload, add, set attributes,
    enable servers, disable servers, set maps, delete. Capacity therefore never dips, and no route points to something
    that does not exist yet.

    Each attribute of each server is set by a separate change, so safety checks can withhold it alone. A `reload`
    carries the hash of the desired configuration. HAProxy may refuse to reload, so the remaining changes are listed
    anyway, for the runtime API. Before a reload, the configuration file is written with all changes applied, so a
    successful reload also puts the remaining changes into effect.

    TLS, SNI and certificate verification are fixed when a server is created. To change them, an idle server is deleted
    and added again; a server in service is replaced by a reload, which loses no request. A server's name is its Host
    header, so a new header needs a new server: both exist until the next reconciliation removes the old one. A server
    whose backup flag changes is drained and deleted, and the next reconciliation adds it again.
    """
    changes: list[Change] = []
    replaced: list[Change] = []
    reloads: list[str] = []
    current = running.servers
    for key, want in wanted.servers.items():
        have = current.get(key)
        if have is want:
            continue
        if have is None:
            changes.append(Change(kind=ChangeKind.ADD, why="new server", server=want))
        elif have.host != want.host:
            changes += _host_changes(have, want)
        elif have.backup != want.backup:
            changes += _removal_changes(have, "now on standby" if want.backup else "no longer on standby")
        elif not (why := _recreate_reason(have, want)):
            changes += _attribute_changes(have, want)
        else:
            if not _is_idle(have):
                reloads.append(f"{want.name} in pool {pool_of(want.backend)}: {why}")
            replaced.append(Change(kind=ChangeKind.DELETE, why=why, server=have))
            replaced.append(Change(kind=ChangeKind.ADD, why=why, server=want))
    changes += [
        Change(kind=ChangeKind.DELETE, why="no longer needed", server=have)
        for key, have in current.items()
        if key not in wanted.servers
    ]
    changes += [
        _map_change(name, entries, running.maps.get(name))
        for name, entries in wanted.maps.items()
        if running.maps.get(name) != entries
    ]
    changes.sort(key=_rank)
    if reason := _reload_reason(running, wanted, reloads):
        changes.insert(0, Change(kind=ChangeKind.RELOAD, why=reason, config_hash=wanted.config_hash))
    return (*changes, *replaced)


def _map_change(name: str, entries: Mapping[str, str], old: Mapping[str, str] | None) -> Change:
    old_count = "no" if old is None else len(old)
    why = f"{old_count} → {len(entries)} entries"
    return Change(kind=ChangeKind.SET_MAP, why=why, map_name=name, entries=entries)


def applied(running: Routing, changes: Sequence[Change]) -> Routing:
    """Return the routing that results if HAProxy accepts all the changes. The configuration file is written from it."""
    if not changes:
        return running
    config_hash = running.config_hash
    servers = dict(running.servers)
    maps = dict(running.maps)
    for change in changes:
        if change.kind is ChangeKind.RELOAD:
            config_hash = change.config_hash or config_hash
        elif change.kind is ChangeKind.SET_MAP and change.map_name is not None:
            maps[change.map_name] = change.entries or {}
        elif change.server is not None:
            _apply(servers, change.kind, change.server)
    return Routing(config_hash=config_hash, servers=servers, maps=maps)


def _apply(servers: dict[Key, Server], kind: ChangeKind, server: Server) -> None:
    key = (server.backend, server.name)
    have = servers.get(key)
    if kind in {ChangeKind.ADD, ChangeKind.SET_HOST}:
        servers[key] = server
    elif kind is ChangeKind.DELETE:
        servers.pop(key, None)
    elif have is not None:
        servers[key] = replace(have, **{name: getattr(server, name) for name in _CHANGED_FIELDS[kind]})


def _rank(change: Change) -> tuple[int, int, str, str]:
    server = change.server
    if server is None:
        return _RANK[change.kind], 0, "", change.map_name or ""
    state = _STATE_RANK[server.state] if change.kind is ChangeKind.SET_STATE else 0
    return _RANK[change.kind], state, server.backend, server.name


def _host_changes(have: Server, want: Server) -> list[Change]:
    """Return the changes that give a server another Host header. HAProxy sends a server's name as that header, so a new
    server is created. It starts in the old one's state: if it must also be disabled, that is a separate change, which
    safety checks can withhold."""
    why = f"Host header is now {want.host or 'passed through'}"
    renamed = replace(want, state=have.state)
    changes = [Change(kind=ChangeKind.SET_HOST, why=why, server=renamed)]
    return changes + _attribute_changes(renamed, want)


def _attribute_changes(have: Server, want: Server) -> list[Change]:
    descriptions = {
        ChangeKind.SET_ADDRESS: f"{host_port(have.address, have.port)} → {host_port(want.address, want.port)}",
        ChangeKind.SET_WEIGHT: f"weight {have.weight} → {want.weight}",
        ChangeKind.SET_MAXCONN: f"maxconn {have.maxconn or 'unlimited'} → {want.maxconn or 'unlimited'}",
        ChangeKind.SET_STATE: f"{have.state} → {want.state}",
    }
    return [
        Change(kind=kind, why=why, server=want)
        for kind, why in descriptions.items()
        if any(getattr(have, name) != getattr(want, name) for name in _CHANGED_FIELDS[kind])
    ]


def _removal_changes(have: Server, why: str) -> list[Change]:
    """Return the next step in removing a server without losing a request: drain it, wait, or delete it once idle."""
    if _is_idle(have):
        return [Change(kind=ChangeKind.DELETE, why=why, server=have)]
    if have.state is ServerState.DRAIN:
        return []
    return [Change(kind=ChangeKind.SET_STATE, why=why, server=replace(have, state=ServerState.DRAIN))]


def _recreate_reason(have: Server, want: Server) -> str:
    """Why a server must be recreated; empty if it need not be."""
    if have.rewritten != want.rewritten:
        what = f"request rewriting {_switched(want.rewritten)}"
    elif have.tls != want.tls:
        what = f"TLS {_switched(want.tls)}"
    elif want.tls and have.verify != want.verify:
        what = f"certificate verification {_switched(want.verify)}"
    elif want.tls and have.sni != want.sni:
        what = f"TLS server name is now {want.sni or 'none'}"
    else:
        return ""
    return f"{what}, which requires a new server"


def _switched(is_on: bool) -> str:
    return "enabled" if is_on else "disabled"


def _is_idle(server: Server) -> bool:
    """True if a server has no requests in flight and gets no new ones."""
    return server.sessions == 0 and (server.state is not ServerState.READY or server.marked_down)


def _reload_reason(running: Routing, wanted: Routing, reloads: list[str]) -> str:
    """Explain why HAProxy must be reloaded; empty if it need not be. `reloads` describes the servers that must be
    recreated while in service."""
    if running.config_hash == wanted.config_hash:
        reason = "; ".join(reloads[:3])
        if len(reloads) > 3:
            reason += f" and {len(reloads) - 3} more"
        return reason
    known = {backend for backend, _ in running.servers}
    new_pools = sorted({pool_of(backend) for backend, _ in wanted.servers if backend not in known})
    reason = "the static configuration changed (listeners, pools or their settings), which requires a reload"
    if new_pools:
        reason += f"; pools without servers so far: {', '.join(new_pools[:5])}"
    return reason
