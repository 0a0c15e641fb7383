"""Parsers for HAProxy's status reports. Unexpected input raises Malformed, never another error."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from operator import itemgetter

from nodegate.base.memo import fleet_cache
from nodegate.errors import Malformed, Refused
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.config.backend.servers import parse_traits
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.cluster import forwarding, peers_port
from nodegate.haproxy.config.firewall.refusals import refusals_name
from nodegate.haproxy.config.firewall.sharing import Sharing, gateway_number
from nodegate.haproxy.config.frontend import acme, health, registration
from nodegate.haproxy.config.frontend.listeners import CLIENTS, RESERVED_CONNECTIONS
from nodegate.haproxy.config.providers import rewriting
from nodegate.haproxy.config.relay import grpc, large_bodies, restarts, subscriptions
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.model import Server, ServerState, ServerTraffic

Key = tuple[str, str]

_DRAIN = 0x08 | 0x10
"""The bits of a server's admin state that mean draining: HAProxy's SRV_ADMF_FDRAIN and SRV_ADMF_IDRAIN."""
_MAINT = 0x01 | 0x02 | 0x20 | 0x40
"""The bits of a server's admin state that mean maintenance: forced, inherited, by DNS and by host name.

The bit 0x04 (disabled in the configuration file) is left out, because it stays set after the server is made ready. A
disabled server is recognised anyway, because it also starts in forced maintenance (0x01)."""
_NON_NODE_BACKENDS = (
    registration.BACKEND,
    acme.BACKEND,
    health.BACKEND,
    forwarding.BACKEND,
    peers_port.BACKEND,
    subscriptions.BACKEND,
    large_bodies.BACKEND,
    restarts.BACKEND,
    grpc.BACKEND,
    rewriting.BACKEND,
    cache.FILL_BACKEND,
    refusals_name(""),
)
"""Name prefixes of the backends whose servers are not nodes."""
_STOPPED = 0
_UNIX = "-"
"""The address that HAProxy reports for a server on a Unix socket. A node's server has this address if HAProxy first
passes its requests to an internal listener, which rewrites them for that node, for example to add a provider's key."""
_SERVER_ROW = "2"
_STATE_COLUMNS = (
    "be_name", "srv_name", "srv_id", "srv_addr", "srv_port", "srv_op_state", "srv_admin_state", "srv_uweight",
    "srv_check_addr", "srv_check_port",
)  # fmt: skip
_STAT_COLUMNS = (
    "type",
    "pxname",
    "svname",
    "scur",
    "slim",
    "stot",
    "econ",
    "eresp",
    "wredis",
    "bck",
    "cookie",
)
_DOWN_GATEWAY = re.compile(rf"\n{forwarding.CHECKS_BACKEND},[a-z]+(\d+),.*?,DOWN")
_SUCCESS = re.compile(r"Success=(?P<done>[01])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Info:
    """The parsed reply of an HAProxy worker to `show info`."""

    pid: int
    uptime: float
    """Seconds since the worker started."""
    version: str
    description: str
    """The `description` line of HAProxy's configuration, in which nodegate stores the configuration's hash."""
    stopping: bool
    dropped_logs: int = 0
    """The number of access log lines that HAProxy has dropped, because the pipe was full or in use."""
    connections: int = 0
    max_connections: int = 0
    """The number of connections that all clients together may have. It is less than `gateway.maxconn` if the limit on
    open files is low."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Processes:
    """A master's `show proc`: the process ids of the master, its current workers and its old workers."""

    master: int
    workers: tuple[int, ...]
    old_workers: tuple[int, ...]


def parse_info(reply: str) -> Info:
    """Parse the reply to `show info`. Raises Malformed if a field is missing or not a number."""
    fields = dict(line.partition(": ")[::2] for line in check_reply(reply).splitlines())
    try:
        return Info(
            pid=int(fields["Pid"]),
            uptime=float(fields["Uptime_sec"]),
            version=fields["Version"],
            description=fields.get("description", ""),
            stopping=int(fields.get("Stopping", "0")) != 0,
            dropped_logs=int(fields.get("DroppedLogs", "0")),
            connections=int(fields.get("CurrConns", "0")),
            max_connections=max(0, int(fields.get("Maxconn", "0")) - RESERVED_CONNECTIONS),
        )
    except (KeyError, ValueError) as error:
        raise Malformed(f"HAProxy's `show info` cannot be understood: {error}") from error


def parse_processes(reply: str) -> Processes:
    """Parse the reply to the master's `show proc`. Raises Malformed if it lists no master."""
    found: dict[str, list[int]] = {"master": [], "workers": [], "old workers": []}
    section = "master"
    for line in check_reply(reply).splitlines():
        if line.startswith("# "):
            section = line.removeprefix("# ").strip()
        elif (cells := line.split()) and cells[0].isascii() and cells[0].isdigit():
            found.setdefault(section, []).append(int(cells[0]))
    if len(found["master"]) != 1:
        raise Malformed("HAProxy's `show proc` names no master process")
    return Processes(
        master=found["master"][0], workers=tuple(found["workers"]), old_workers=tuple(found["old workers"])
    )


def parse_reload(reply: str) -> str:
    """Parse the master's reply to `reload`, and return HAProxy's messages. Raises Refused if the reload failed, which
    leaves the old worker serving, or Malformed if the reply has no result."""
    match = _SUCCESS.search(reply)
    if match is None:
        raise Malformed(f"HAProxy's reply to `reload` cannot be understood: {reply[:200]!r}")
    text = reply[match.end() :].strip().removeprefix("--").strip()
    if match["done"] == "0":
        raise Refused(text or "no reason given")
    return text


def parse_map(reply: str) -> dict[str, str]:
    """The entries of a map, from `show map NAME`. Raises Malformed, or Refused when there is no such map."""
    entries: dict[str, str] = {}
    for line in check_reply(reply).splitlines():
        cells = line.split(" ", 2)
        if len(cells) != 3 or not cells[0].startswith("0x"):
            raise Malformed(f"HAProxy's map has a line that cannot be understood: {line[:200]!r}")
        entries[cells[1]] = cells[2]
    return entries


Row = tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerReport:
    """The nodes' servers in HAProxy, and their traffic counters."""

    servers: Mapping[Key, Server]
    traffic: Mapping[Key, ServerTraffic]
    ids: Mapping[int, Server]
    """HAProxy's servers by numeric id. A node's servers in different lanes share one id, and only one of them is
    listed."""
    state_rows: Sequence[Row] = field(compare=False)
    """The raw rows of `show servers state`, kept so that the next poll need not parse unchanged servers."""
    stat_rows: Sequence[Row] = field(compare=False)
    """The raw rows of `show stat`, kept so that the next poll need not parse unchanged servers."""


def parse_servers(state: str, stat: str, previous: ServerReport | None = None) -> ServerReport:
    """All servers and their counters, from the replies to `show servers state` and `show stat`. Rows that are unchanged
    since the `previous` result are not parsed again.

    A server that is in only one reply (added or deleted in between) is omitted until the next poll. Servers that are
    not nodes are always omitted. Raises Malformed for a missing column or an invalid value.

    A node whose Host header has changed has two servers until the old one is deleted. The new one is returned under the
    node's id, and the old one as `NODE_ID:SERVER_NAME`, so that it is not mistaken for the node."""
    stats = list(stat_rows(stat))
    states = list(_state_rows(state))
    if previous is not None and (updated := _updated(previous, states, stats)):
        return updated
    by_name = {row[:2]: row for row in stats}
    servers: dict[Key, Server] = {}
    traffic: dict[Key, ServerTraffic] = {}
    known: dict[Row, Server] = {}
    for cells in states:
        backend = cells[0]
        if (row := by_name.get(cells[:2])) is None or backend.startswith(_NON_NODE_BACKENDS):
            continue
        server, counters = _parse_server(cells, row)
        key = (backend, server.name)
        if (former := servers.get(key)) is not None:
            left = replace(former, name=f"{former.name}:{server_name(former)}", host=server_name(former))
            servers[backend, left.name] = known[backend, server_name(former)] = left
            traffic[backend, left.name] = traffic[key]
        servers[key] = known[cells[:2]] = server
        traffic[key] = counters
    try:
        ids = {int(cells[2]): known[cells[:2]] for cells in states if cells[:2] in known}
    except ValueError as error:
        raise Malformed(f"cannot parse HAProxy's `show servers state`: {error}") from error
    return ServerReport(servers=servers, traffic=traffic, ids=ids, state_rows=states, stat_rows=stats)


def _updated(previous: ServerReport, states: Sequence[Row], stats: Sequence[Row]) -> ServerReport | None:
    """Update the previous poll's servers and counters by parsing only the rows that have changed. Return None if
    servers may have been added, deleted or renamed, in which case the caller parses all rows. This relies on HAProxy
    listing servers in the same order in `show servers state` and `show stat`."""
    if stats == previous.stat_rows and states == previous.state_rows:
        return previous
    if not len(stats) == len(states) == len(previous.stat_rows) == len(previous.state_rows):
        return None
    servers = dict(previous.servers)
    traffic = dict(previous.traffic)
    ids = dict(previous.ids)
    for row, old_row, cells, old_cells in zip(
        stats, previous.stat_rows, states, previous.state_rows, strict=True
    ):
        if row == old_row and cells == old_cells:
            continue
        has_same_name = row[:2] == old_row[:2] == cells[:2]
        has_same_id_and_cookie = cells[:3] == old_cells[:3] and row[-1] == old_row[-1]
        if not (has_same_name and has_same_id_and_cookie):
            return None
        if row[0].startswith(_NON_NODE_BACKENDS):
            continue
        server, counters = _parse_server(cells, row)
        key = (server.backend, server.name)
        old = servers[key]
        # After its Host header has changed, a node has two servers until the old one is deleted. Updating in place
        # would let the old server's row overwrite the new one's, so the caller must parse all rows instead.
        if old.host != server.host:
            return None
        servers[key] = server
        traffic[key] = counters
        if ids[int(cells[2])] is old:
            ids[int(cells[2])] = server
    return replace(previous, servers=servers, traffic=traffic, ids=ids, state_rows=states, stat_rows=stats)


def _parse_server(cells: Row, row: Row) -> tuple[Server, ServerTraffic]:
    """Parse one server and its traffic. Raises Malformed.

    - `cells`: its row of `show servers state`.
    - `row`: its row of `show stat`."""
    backend, name, current, limit, total, connect_errors, response_errors, redispatches, backup, cookie = row
    try:
        return (
            _server(backend, name, cells[3:], cookie, limit, current, backup),
            _traffic(total, (connect_errors, response_errors, redispatches), current),
        )
    except ValueError as error:
        raise Malformed(f"cannot parse HAProxy's report of server {backend}/{name}: {error}") from error


def unreachable_gateways(stat: str, sharing: Sharing) -> frozenset[str]:
    """Return the names of the cluster's other gateways that fail HAProxy's health checks, so that no requests can be
    forwarded to them. `stat` is the reply to `show stat`."""
    down = _DOWN_GATEWAY.findall(stat) if sharing.others else ()
    return frozenset(each.name for each in sharing.others if str(gateway_number(each.name)) in down)


def parse_sessions(stat: str) -> int:
    """The requests in flight on all servers, from the reply to `show stat`. Raises Malformed."""
    try:
        return sum(_count(row[2]) for row in stat_rows(stat))
    except ValueError as error:
        raise Malformed(f"cannot parse HAProxy's `show stat`: {error}") from error


def parse_failures(stat: str) -> dict[tuple[str, str], int]:
    """Failed attempts by backend and server name, for servers that have any. Raises Malformed."""
    # Retries and redispatches are included, because HAProxy counts a failure as an error only if no retry follows. Some
    # are not the node's fault, which is harmless: the caller uses the count only to postpone deleting a server.
    rows = stat_rows(stat, ("type", "pxname", "svname", "econ", "wretr", "wredis"))
    return {(backend, name): count for backend, name, *counts in rows if (count := sum(map(_count, counts)))}


# Parsed servers are cached, because HAProxy is polled every second and most rows are unchanged. Each poll reads every
# row once, so an LRU cache helps only if it holds them all. This one fits 10,000 nodes with their lanes.
@fleet_cache
def _server(
    backend: str, name: str, cells: tuple[str, ...], cookie: str, limit: str, current: str, backup: str
) -> Server:
    address, port, operational, administrative, weight, node_address, node_port = cells
    if rewritten := address == _UNIX:
        address = node_address
        port = node_port
    tls, verify, sni, node_id = parse_traits(cookie)
    state = _administrative(int(administrative))
    return Server(
        backend=backend,
        name=node_id or name,
        address=address,
        port=int(port),
        weight=int(weight),
        state=state,
        maxconn=_count(limit) or None,
        tls=tls,
        verify=verify,
        sni=sni,
        host=None if node_id is None else name,
        backup=backup == "1",
        rewritten=rewritten,
        marked_down=int(operational) == _STOPPED and state is not ServerState.MAINT,
        sessions=_count(current),
    )


@fleet_cache
def _traffic(total: str, errors: tuple[str, ...], current: str) -> ServerTraffic:
    return ServerTraffic(
        requests=_count(total),
        # The sum includes redispatches that were not the node's fault. The daemon subtracts them later
        # (error_counts.py).
        errors=sum(map(_count, errors)),
        sessions=_count(current),
    )


def _administrative(bits: int) -> ServerState:
    if bits & _MAINT:
        return ServerState.MAINT
    if bits & _DRAIN:
        return ServerState.DRAIN
    return ServerState.READY


def _state_rows(reply: str) -> Iterator[tuple[str, ...]]:
    version, header, *lines = [*check_reply(reply).split("\n"), "", ""]
    if version != "1":
        raise Malformed("HAProxy's `show servers state` is not of version 1")
    names = header.removeprefix("# ").split(" ")
    pick = itemgetter(*_positions("show servers state", names, _STATE_COLUMNS))
    for line in filter(None, lines):
        cells = line.split(" ")
        if len(cells) != len(names):
            raise Malformed(f"HAProxy's `show servers state` has a malformed line: {line[:200]!r}")
        yield pick(cells)


def stat_rows(reply: str, columns: Sequence[str] = _STAT_COLUMNS) -> Iterator[tuple[str, ...]]:
    """Yield the given columns of each server's row in the reply to `show stat`. `columns` must start with `type`, which
    serves only to recognise servers' rows and is not yielded. At least two more columns must follow. Raises
    Malformed."""
    header, *lines = check_reply(reply).split("\n")
    positions = _positions("show stat", header.removeprefix("# ").split(","), columns)
    kind = positions[0]
    pick = itemgetter(*positions[1:])
    last = max(positions) + 1
    for line in filter(None, lines):
        cells = _csv_cells(line) if '"' in line else line.split(",", last)
        if len(cells) <= last:
            raise Malformed(f"HAProxy's `show stat` has a malformed line: {line[:200]!r}")
        if cells[kind] == _SERVER_ROW:
            yield pick(cells)


def _csv_cells(line: str) -> list[str]:
    try:
        return next(csv.reader([line], strict=True))
    except (csv.Error, StopIteration) as error:
        raise Malformed(f"HAProxy's `show stat` is not CSV: {line[:200]!r}") from error


def _positions(command: str, header: Sequence[str], wanted: Sequence[str]) -> tuple[int, ...]:
    if missing := [name for name in wanted if name not in header]:
        raise Malformed(f"HAProxy's `{command}` has no column {', '.join(missing)}")
    return tuple(header.index(name) for name in wanted)


def _count(text: str) -> int:
    """Parse a counter of `show stat`. HAProxy leaves it empty where it does not apply, which counts as 0."""
    return int(text) if text else 0


_FRONTEND_ROW = re.compile(r"\n((?!exporter,)[^,\n]++,FRONTEND,.*)")
"""Matches a frontend's row of `show stat`. The exporter's frontend is skipped, because its requests are the daemon's
own."""


def count_requests(stat: str) -> int:
    """The requests of all frontends in the reply to `show stat`. Raises Malformed."""
    return sum(frontend_counts(stat, "req_tot").values())


def without_second_trips(info: Info, stat: str) -> Info:
    """Return `info` with only the clients' connections and their limit. This leaves out the connections that HAProxy
    makes to its own rewriting frontend. `stat` is the reply to `show stat`. Raises Malformed."""
    trips = frontend_counts(stat, "scur").get(rewriting.FRONTEND, 0)
    limit = frontend_counts(stat, "slim").get(CLIENTS, info.max_connections)
    return replace(info, connections=max(0, info.connections - trips), max_connections=limit)


def frontend_counts(stat: str, column: str) -> dict[str, int]:
    """One column of the reply to `show stat`, by frontend. Raises Malformed."""
    try:
        columns = stat[: stat.find("\n")].split(",")
        rows = (row.split(",") for row in _FRONTEND_ROW.findall(stat))
        return {row[0]: _count(row[columns.index(column)]) for row in rows}
    except (ValueError, IndexError) as error:
        raise Malformed(f"cannot parse HAProxy's report of its frontends: {error}") from error


_ALERT = re.compile(r"^\[ALERT\]\s+\(\d+\) : (?P<text>.*)$", re.MULTILINE)
_NOISE = re.compile(r"^config : (?:Error\(s\) found in|Fatal errors found in).*$|^haproxy version is.*$")


def summarize_errors(output: str) -> str:
    """The errors in HAProxy's output on one line, or the whole output if it has none."""
    alerts = [match["text"].strip() for match in _ALERT.finditer(output)]
    errors = [text for text in alerts if not _NOISE.match(text)]
    return "; ".join(errors) or " ".join(output.split()) or "no output"
