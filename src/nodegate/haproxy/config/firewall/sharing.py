"""Counters and bans that HAProxies share: with their successor at a reload, with other gateways all the time.

Counters go over to the process that a reload starts only through a `peers` section, in which the old process connects
to the new one as to a other. A socket of their own carries that, so that nobody else can speak there.

Of two gateways that write one entry of a shared table, the last one to write wins: 8 parallel clients were let
through 717 times on a budget of 500. So each gateway writes entries of its own, whose keys end in its mark, reads
those of the others too, and adds up: 502. What a table tells at once (bans) needs no marks.
docs/decisions/0011-shared-limits.md has the measurements.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path

from nodegate.haproxy.config.language.conditions import set_var
from nodegate.haproxy.config.language.syntax import Peers, Words, words
from nodegate.haproxy.config.language.variables import Var

SECTION = "gateways"
SUCCESSOR = "successor"
LONE = "gateway"
"""How a gateway that has no others calls itself."""

MARK = "@"
"""Stands between an account and the gateway that wrote the entry; accounts have none of their own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherGateway:
    """Another gateway's HAProxy: its name, and `ADDRESS:PORT`, an IP address."""

    name: str
    place: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Sharing:
    """With whom HAProxy shares counters. Without `listen` with nobody; `me` is this gateway's name.

    With `limits` budgets and rates count over all gateways; without, bans are shared only. `certificate` and
    `authority` are PEM files, both or none.
    """

    me: str = ""
    listen: str = ""
    others: tuple[OtherGateway, ...] = ()
    limits: bool = True
    certificate: str = ""
    authority: str = ""

    @property
    def marks(self) -> tuple[str, ...]:
        """The marks of the other gateways, where limits are shared."""
        return tuple(mark(other.name) for other in self.others) if self.listen and self.limits else ()

    @property
    def own_mark(self) -> str:
        """What this gateway's own entries end in, empty where limits are not shared."""
        return mark(self.me) if self.listen and self.limits else ""


def mark(name: str) -> str:
    """A gateway's mark: short, because it stands in every key of a table with 200,000 of them."""
    return MARK + blake2b(name.encode(), digest_size=4).hexdigest()


def unmarked(key: str) -> str:
    """The account of an entry, whichever gateway wrote it."""
    return key.partition(MARK)[0]


def name_line(sharing: Sharing) -> Words:
    """What `global` says of this gateway."""
    return words("localpeer", sharing.me or LONE)


def sections(sharing: Sharing, socket: Path) -> tuple[Peers, ...]:
    """The `peers` sections: the one for this gateway's next process, which listens on `socket`, and the one for other
    gateways, if there may be any. HAProxy has no way to change them at run time, so another gateway is a reload."""
    successor = Peers(
        name=SUCCESSOR, lines=(words("bind", socket, "mode", "600"), words("server", sharing.me or LONE))
    )
    return (successor, _gateways(sharing)) if sharing.listen else (successor,)


def _gateways(sharing: Sharing) -> Peers:
    secured = sharing.certificate and sharing.authority
    files = ("ssl", "crt", sharing.certificate, "ca-file", sharing.authority, "verify", "required")
    # Names in certificates are not looked at: who holds one of this authority's is a gateway.
    tls = words(*files) if secured else ()
    others = sorted(
        (other for other in sharing.others if other.name != sharing.me), key=lambda other: other.name
    )
    return Peers(
        name=SECTION,
        lines=(
            words("bind", sharing.listen, *tls),
            *([words("default-server", *tls)] if tls else []),
            words("server", sharing.me),
            *(words("server", other.name, other.place) for other in others),
        ),
    )


def table_words(sharing: Sharing, *, shared: bool) -> Words:
    """What a `stick-table` line ends in; `shared` tables are those that other gateways hear of, where there are any."""
    return words("peers", SECTION if shared and sharing.listen else SUCCESSOR)


def own_key(sample: str, sharing: Sharing) -> str:
    """`sample` as the key of this gateway's own entry."""
    return f"{sample},concat({sharing.own_mark})" if sharing.own_mark else sample


def spent_elsewhere(sample: str, counter: str, sharing: Sharing, *when: str) -> Iterable[Words]:
    """Lines that add to `txn.spent` what the other gateways counted for the key `sample`; `counter` is the
    converter that reads it from the table, such as `table_gpc_rate(0,st_clients)`."""
    for other in sharing.marks:
        yield set_var(Var.SPENT, f"{sample},concat({other}),{counter},add({Var.SPENT})", *when)
