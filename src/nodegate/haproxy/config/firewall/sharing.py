"""Stick table replication: to the successor process on a reload, and continuously between gateways.

Counters survive a reload only through a `peers` section, in which the old process connects to the new one as a peer.
This uses a private socket, so that nothing else can connect.

When two gateways write the same entry, the last write wins: 8 parallel clients got 717 requests through on a budget of
500. So each gateway writes its own entries, with its suffix on the key, and adds those of the others: 502 got through.
Tables that need no sum (bans) have no suffixes. docs/decisions/policy-enforcement.md has the measurements.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import blake2b

from nodegate.haproxy.config.firewall.identity import Comparison
from nodegate.haproxy.config.language.conditions import set_var
from nodegate.haproxy.config.language.syntax import Peers, Words, stick_table, words
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.contract.variables import Var

SECTION = "gateways"
SUCCESSOR = "successor"
STANDALONE_NAME = "gateway"
"""The peer name of a standalone gateway."""

HOMES = f"{SECTION}/homes"
"""The stick table that maps a client and pool to the number of their home gateway, and the checksum of that gateway's
policy. It is declared in the `peers` section instead of a backend: after a reload, the old HAProxy worker
empties its backends' tables, although it still gets requests that need this one."""

TIPS = f"{SECTION}/tips"
"""The table of each gateway's newest block, by pool (`cluster.tips`)."""

TIP_COLUMNS = 5

STANDINGS = f"{SECTION}/standings"
"""The stick table with the daemons' heartbeats, and the gateways to which no client may be forwarded
(`cluster.standings`)."""

STANDINGS_EXPIRY = 86_400
"""Seconds after which an entry of the stick table `STANDINGS`, such as a daemon's heartbeat, expires. A heartbeat's age
is computed as this value minus the entry's remaining lifetime, so the value must be the same in all releases."""

SUFFIX_SEPARATOR = "@"
"""The separator in a stick table key of the form `CLIENT@GATEWAY`, where GATEWAY identifies the gateway that wrote the
entry. The client's part never contains it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerGateway:
    """Another gateway's HAProxy, as a peer for stick table replication."""

    name: str
    address: str
    """The peer's `IP:PORT`."""
    tls: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Sharing:
    """How HAProxy shares bans and rate limit counters with the other gateways of a cluster."""

    me: str = ""
    """This gateway's name."""
    listen: str = ""
    """The address on which HAProxy accepts other gateways; empty if nothing is shared."""
    others: tuple[PeerGateway, ...] = ()
    limits: bool = True
    """Whether rate limits apply across all gateways. Bans are shared in any case."""
    certificate: str = ""
    """The PEM file with this gateway's certificate for mutual TLS. Set it together with `ca_file`."""
    ca_file: str = ""
    """The PEM file with the CA that verifies the other gateways."""
    forwards: bool = False
    """Whether clients are forwarded to their home gateways (`cluster.forwarding`). Forwarding requires
    `certificate`."""
    comparison: Comparison = Comparison.VERSION
    """How the gateways compare their policies before they forward a client."""

    @property
    def tls(self) -> Words:
        """The options for mutual TLS. Names are not checked: any certificate from this CA identifies a gateway."""
        if not (self.certificate and self.ca_file):
            return ()
        return words("ssl", "crt", self.certificate, "ca-file", self.ca_file, "verify", "required")

    @property
    def peer_suffixes(self) -> tuple[str, ...]:
        """The suffixes of the stick table keys that the other gateways write; empty if limits are not shared."""
        if self.listen and self.limits:
            return tuple(key_suffix(other.name) for other in self.others)
        return ()

    @property
    def own_suffix(self) -> str:
        """The suffix of the stick table keys that this gateway writes; empty if limits are not shared."""
        if self.listen and self.limits:
            return key_suffix(self.me)
        return ""


def key_suffix(name: str) -> str:
    """Return the suffix that marks a stick table key as written by the gateway `name`. It is a short hash, because
    tables have up to 200,000 keys."""
    return SUFFIX_SEPARATOR + blake2b(name.encode(), digest_size=4).hexdigest()


def gateway_number(name: str) -> int:
    """Hash a gateway's name to the number that identifies it in stick tables and server names. The number is never 0,
    and fits HAProxy's signed server numbers."""
    return 1 + int.from_bytes(blake2b(name.encode(), digest_size=4).digest()) // 4


def strip_suffix(key: str) -> str:
    """Return a stick table key without the suffix of the gateway that wrote it."""
    return key.partition(SUFFIX_SEPARATOR)[0]


def localpeer_line(sharing: Sharing) -> Words:
    return words("localpeer", sharing.me or STANDALONE_NAME)


_OFF_FROM_3_0 = (words(".if", "version_atleast(3.0)"), words("disabled"), words(".endif"))
"""The lines that disable a `peers` section on HAProxy 3.0 and later, which hand only one such section over to the next
worker at a reload. In a cluster, that must be the section shared with other gateways, which has the home gateways and
bans. So the local section is disabled, and its counters restart at a reload."""


def sections(sharing: Sharing, paths: Paths) -> tuple[Peers, ...]:
    """The `peers` sections: one for the successor process, and one for other gateways if there can be any.
    HAProxy cannot change them at run time, so adding a gateway needs a reload."""
    successor = Peers(
        name=SUCCESSOR,
        lines=(
            words("bind", paths.peers_socket, "mode", "600"),
            words("server", sharing.me or STANDALONE_NAME),
            *(_OFF_FROM_3_0 if sharing.listen else ()),
        ),
    )
    if sharing.listen:
        return (successor, _gateways(sharing, paths))
    return (successor,)


def _gateways(sharing: Sharing, paths: Paths) -> Peers:
    tls = sharing.tls
    others = sorted(
        (other for other in sharing.others if other.name != sharing.me), key=lambda other: other.name
    )
    # If clients are forwarded to home gateways, a frontend (peers_port.py) listens on the peers port and terminates
    # TLS. It passes replication traffic to the Unix socket that this `peers` section binds.
    if sharing.forwards:
        _, *homes = stick_table(144, "200k", "1h", "gpt(2)")
        _, *tips = stick_table(144, "20k", "10s", f"gpt({TIP_COLUMNS})")
        _, *standings = stick_table(48, "20k", f"{STANDINGS_EXPIRY}s", "gpt0,gpc0")
        lines = [
            words("bind", paths.tables_socket, "mode", "600"),
            words("server", sharing.me),
            words("table", HOMES.partition("/")[2], *homes),
            words("table", TIPS.partition("/")[2], *tips),
            words("table", STANDINGS.partition("/")[2], *standings),
        ]
    else:
        lines = [words("bind", sharing.listen, *tls), words("server", sharing.me, *tls)]
    for other in others:
        # A peer without TLS cannot connect to this gateway's TLS port, so this gateway connects to it in plain text.
        # That one connection replicates in both directions.
        options = tls if other.tls else ()
        lines.append(words("server", other.name, other.address, *options))
    return Peers(name=SECTION, lines=tuple(lines))


def table_words(sharing: Sharing, *, shared: bool) -> Words:
    """The `peers` argument of a `stick-table` line. `shared` tables are replicated to other gateways, if there are
    any."""
    section = SECTION if shared and sharing.listen else SUCCESSOR
    return words("peers", section)


def own_key(sample: str, sharing: Sharing) -> str:
    """Append this gateway's suffix to the sample for a stick table key, if limits are shared."""
    if not sharing.own_suffix:
        return sample
    return f"{sample},concat({sharing.own_suffix})"


def spent_elsewhere(sample: str, counter: str, sharing: Sharing, *when: str) -> Iterable[Words]:
    """Yield the rules that add to `txn.spent` what the other gateways have counted under the stick table key `sample`.

    - `counter`: the converter that reads the count from the table, such as `table_gpc_rate(0,st_clients)`.
    """
    for other in sharing.peer_suffixes:
        yield set_var(Var.SPENT, f"{sample},concat({other}),{counter},add({Var.SPENT})", *when)
