"""Parses HAProxy's stick tables into bans, and into counters per method, firewall rule and client. No I/O."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from nodegate.base.net.addresses import limit_key_of, table_key_of
from nodegate.errors import Malformed
from nodegate.haproxy.config.firewall.counters import (
    BANS,
    BY_NODE,
    CLIENTS,
    CLIENTS_1M,
    KEY_BANS,
    METHODS,
    RULES,
)
from nodegate.haproxy.config.firewall.policies import POOL_SEPARATOR
from nodegate.haproxy.config.firewall.sharing import strip_suffix
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.uploads import Exclusion
from nodegate.model import Instant
from nodegate.model.clients import ALL_POLICIES, KEY_CLIENT_PREFIX, is_key_client

BAN_TABLES = (BANS, KEY_BANS)

_ENTRY = re.compile(r"0x[0-9a-f]+: key=(?P<key>\S+) use=\d+ exp=(?P<exp>-?\d+)(?P<rest>.*)")
_SIZE = re.compile(r"# table: (\S+), .*used:(\d+)")
_KEY_CLIENT = re.compile(rf"{KEY_CLIENT_PREFIX}[A-Za-z0-9_.:-]{{1,64}}")
_POOL_POLICY = re.compile(rf"^([^/|{POOL_SEPARATOR}]+){POOL_SEPARATOR}[^/|]+")
"""Matches the name of a pool-specific policy at the start of a stick table key, and captures its kind of node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodCount:
    """HAProxy's counters for one method of one kind of node."""

    kind: str
    method: str
    requests: int
    """The total number of admitted requests."""
    rate: int
    """The requests admitted in the last 10 seconds."""
    errors: int
    """The responses with a 4xx status."""
    failures: int
    """The responses with a 5xx status."""
    bytes_out: int
    cached: int = 0
    """The requests that were served from the cache."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleCount:
    """The number of requests that one firewall rule has refused."""

    kind: str
    rule: str
    refused: int
    rate: int
    """The rule's refusals in the last minute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientCount:
    """HAProxy's counters for one client: an IPv4 address, an IPv6 /64 or an API key."""

    kind: str
    """The kind of node that the client has called, or `*` for an API key whose limits span all pools."""
    client: str
    key: str | None
    """The API key's name; None if the client is an address."""
    requests: int
    rate: int
    """The client's requests in the last 10 seconds."""
    concurrent: int
    """The client's requests in flight."""
    cost_10s: int
    """The compute units spent in the last 10 seconds."""
    cost_1m: int
    """The compute units spent in the last minute."""
    refusals_1m: int
    """The refusals in the last minute that count towards an automatic ban."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ban:
    """A ban of a client: an address or an API key."""

    client: str
    until: Instant
    automatic: bool
    node: str | None = None
    """The node that has requested the ban, if any. Only the daemon's ban file stores this, not HAProxy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tables:
    """A snapshot of the firewall's counters and bans."""

    methods: tuple[MethodCount, ...] = ()
    rules: tuple[RuleCount, ...] = ()
    clients: tuple[ClientCount, ...] = ()
    bans: tuple[Ban, ...] = ()
    lifted: frozenset[str] = frozenset()
    """The clients whose ban a gateway of the cluster has lifted."""
    unlisted: int = 0
    """The number of clients that HAProxy tracks, but that this snapshot leaves out."""

    @property
    def client_count(self) -> int:
        return len(self.clients) + self.unlisted


def read_tables(replies: Mapping[str, str], now: Instant, *, only_kind: str | None = None) -> Tables:
    """Parse HAProxy's stick tables into counters and bans. Raises Malformed.

    - `replies`: the replies to `show table`, by table name.
    - `only_kind`: the kind of node, such as `evm`, if all pools have the same one. API keys whose limits span all pools
      are then listed under this kind instead of `*`."""

    def by_kind(key: str) -> str:
        """Replace the policy's name in a stick table key by its kind of node, such as `evm`, so that pools with a
        policy of their own are counted together with the other pools of that kind."""
        if only_kind is not None and key.startswith(f"{ALL_POLICIES}|"):
            return only_kind + key.removeprefix(ALL_POLICIES)
        return _POOL_POLICY.sub(r"\1", key)

    # If a cluster shares its rate limits, each client has one stick table entry per gateway. These are summed.
    counted = {
        name: _summed((strip_suffix(key), row) for key, row in _entries(reply))
        for name, reply in replies.items()
        if name not in BAN_TABLES
    }
    bans = {
        key: Ban(client=key, until=Instant(row["gpt0"]), automatic=row["gpc0"] not in {0, BY_NODE})
        for name in BAN_TABLES
        for key, row in _entries(replies.get(name, ""))
    }
    rows = {
        name: sorted(_summed((by_kind(key), row) for key, row in each.items()).items())
        for name, each in counted.items()
    }
    long = dict(rows.get(CLIENTS_1M, ()))
    return Tables(
        methods=tuple(_method(key, row) for key, row in rows.get(METHODS, ())),
        rules=tuple(_rule(key, row) for key, row in rows.get(RULES, ())),
        clients=tuple(_client(key, row, long.get(key, {})) for key, row in rows.get(CLIENTS, ())),
        bans=tuple(bans[key] for key in sorted(bans) if bans[key].until > now),
        lifted=frozenset(key for key, ban in bans.items() if not ban.until),
    )


def read_exclusion(reply: str, now: Instant) -> Exclusion | None:
    """Return which of an address's requests its ban refuses, or None if it has no active ban. `reply` shows the
    address's entry in the stick table `BANS`. Raises Malformed."""
    for _, row in _entries(reply):
        if _counter(row, "gpt0") > now:
            return Exclusion.WITHOUT_KEY if _counter(row, "gpc0") else Exclusion.ALL
    return None


def read_sizes(reply: str) -> dict[str, int]:
    """Return each stick table's number of entries, from the reply to `show table` without arguments."""
    return {name: int(used) for name, used in _SIZE.findall(reply)}


def read_counter(reply: str, name: str) -> dict[str, int]:
    """Return the value of the counter `name` for each key in the reply to `show table`. Raises Malformed."""
    return {key: _counter(row, name) for key, row in _entries(reply)}


def read_remaining(reply: str) -> dict[str, float]:
    """The seconds until each key in the reply to `show table` expires."""
    return {entry["key"]: int(entry["exp"]) / 1000 for entry in _ENTRY.finditer(reply)}


def client_id(client: str) -> str:
    """Normalise a client's id, which is an IP address, `key:NAME` or `key:NAME/ADDRESS`. Raises Malformed."""
    if not is_key_client(client):
        return client_network(client)
    key, slash, address = client.partition("/")
    if not _KEY_CLIENT.fullmatch(key):
        raise Malformed(f"{client!r} does not name an API key")
    if not slash:
        return key
    return f"{key}/{client_network(address)}"


def client_network(client: str) -> str:
    """Return the address under which a client is counted and banned: its IPv4 address, or the first address of its IPv6
    /64. Raises Malformed."""
    try:
        network = ipaddress.ip_network(client.strip(), strict=False)
    except ValueError as error:
        raise Malformed(f"{client!r} is not an IP address") from error
    if network.version == 4 and network.prefixlen < 32:
        raise Malformed(f"{client!r}: clients are counted by address; block networks with client.denied")
    address = str(network.network_address)
    if network.prefixlen < 64 and limit_key_of(address).endswith("/64"):
        raise Malformed(
            f"{client!r}: IPv6 clients are counted by /64; block larger networks with client.denied"
        )
    return table_key_of(address)


def _entries(reply: str) -> Iterator[tuple[str, dict[str, int]]]:
    for line in wire.check_reply(reply).splitlines():
        if not line or line.startswith("#"):
            continue
        match = _ENTRY.fullmatch(line.strip())
        if match is None:
            raise Malformed(f"cannot parse a line of HAProxy's table: {line[:200]!r}")
        row: dict[str, int] = {}
        for word in match["rest"].split():
            name, _, value = word.partition("=")
            try:
                row[name.partition("(")[0]] = int(value)
            except ValueError as error:
                raise Malformed(f"HAProxy's table has an invalid counter: {word!r}") from error
        yield match["key"], row


def _summed(entries: Iterable[tuple[str, dict[str, int]]]) -> dict[str, dict[str, int]]:
    rows: dict[str, dict[str, int]] = {}
    for key, row in entries:
        if (known := rows.get(key)) is None:
            rows[key] = row
        else:
            for counter, number in row.items():
                known[counter] = known.get(counter, 0) + number
    return rows


def _method(key: str, row: Mapping[str, int]) -> MethodCount:
    kind, _, method = key.partition("/")
    return MethodCount(
        kind=kind,
        method=method,
        requests=_counter(row, "http_req_cnt"),
        rate=_counter(row, "http_req_rate"),
        errors=_counter(row, "http_err_cnt"),
        failures=_counter(row, "http_fail_cnt"),
        bytes_out=_counter(row, "bytes_out_cnt"),
        cached=_counter(row, "gpc0"),
    )


def _rule(key: str, row: Mapping[str, int]) -> RuleCount:
    kind, _, rule = key.partition("/")
    return RuleCount(kind=kind, rule=rule, refused=_counter(row, "gpc0"), rate=_counter(row, "gpc0_rate"))


def _client(key: str, row: Mapping[str, int], long: Mapping[str, int]) -> ClientCount:
    kind, _, client = key.partition("|")
    return ClientCount(
        kind=kind,
        client=client,
        key=client.removeprefix(KEY_CLIENT_PREFIX) if is_key_client(client) else None,
        requests=_counter(row, "http_req_cnt"),
        rate=_counter(row, "http_req_rate"),
        concurrent=_counter(row, "conn_cur"),
        cost_10s=_counter(row, "gpc0_rate"),
        cost_1m=long.get("gpc0_rate", 0),
        refusals_1m=long.get("gpc1_rate", 0),
    )


def _counter(row: Mapping[str, int], name: str) -> int:
    try:
        return row[name]
    except KeyError as error:
        raise Malformed(f"HAProxy's table lacks the counter {name}") from error
