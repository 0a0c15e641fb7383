"""What to do about an alert: a sentence, and the command that shows or does more. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import NamedTuple

from nodegate.monitoring.alerting.rules import Alert


class Remedy(NamedTuple):
    """`command` has `{name}` where the subject's name belongs."""

    advice: str
    command: str


_NODE = "nodegate nodes show {name}"
_POOL = "nodegate nodes list --pool {name}"
_EVENTS = "nodegate events --since 1h"

REMEDIES: Mapping[str, Remedy] = {
    "node-down": Remedy("See whether it runs, and what its own log says.", _NODE),
    "node-degraded": Remedy("See its reasons; it gets fewer requests meanwhile.", _NODE),
    "node-unknown": Remedy("See whether this gateway can still ask its nodes.", _NODE),
    "node-lag": Remedy("Check its neighbours, its disk and its clock.", _NODE),
    "node-neighbours": Remedy("Correct its neighbours.", _NODE),
    "node-still": Remedy("Start it again; if it stands still again, its database is damaged.", _NODE),
    "node-no-height": Remedy("Check that its URL leads to the node's own API.", _NODE),
    "node-quota": Remedy("See which calls take it; own nodes or a larger quota help.", "nodegate nodes costs {name}"),
    "pool-empty": Remedy("Bring one of its nodes back, or add one.", _POOL),
    "pool-still": Remedy("Ask others whether the whole network stands still.", _POOL),
    "pool-chain": Remedy("Give each chain its own pool, or set the pool's `chain`.", _POOL),
    "pool-out": Remedy("Bring its nodes back, or add some.", _POOL),
    "withheld": Remedy("Bring nodes back, or drain those that are to serve no more.", "nodegate plan"),
    "registry-lost": Remedy("Start it again; the last known nodes go on serving.", "nodegate status"),
    "source-lost": Remedy("See why; its last known nodes go on serving.", "nodegate status"),
    "nodes-lost": Remedy("Restore them, or let them go if they were removed on purpose.", "nodegate registry restore"),
    "haproxy-lost": Remedy("See nodegate's log: clients may get no answer.", "nodegate status"),
    "haproxy-restarted": Remedy("See nodegate's log for the reason.", _EVENTS),
    "relay-restarted": Remedy("See haproxy/subscriptions.log.1 in the state directory, and whether memory ran out.", _EVENTS),
    "connections": Remedy("See who holds them, or raise gateway.maxconn.", "nodegate clients"),
    "certificate-days": Remedy("Renew it (nodegate certificate get); a changed file is taken over at once.", "nodegate status"),
    "certificate-refused": Remedy("Correct the file; the former certificate stays in use.", _EVENTS),
    "policy-faults": Remedy("Correct the document; the former policy stays in force.", "nodegate status"),
    "storage-fault": Remedy("Make room on the disk, or check its rights.", "nodegate status"),
    "peer-lost": Remedy("See whether its machine runs and can be reached.", "nodegate gateways"),
    "channel-failed": Remedy("Correct its settings or its receiver; its alerts wait.", "nodegate alerts list"),
    "scaling-failed": Remedy("See what the provider says.", "nodegate scale status"),
    "neighbour-dead": Remedy("Replace that neighbour.", _NODE),
    "banned": Remedy("Lift the ban if it is a client of yours.", "nodegate clients"),
    "registered": Remedy("Approve or reject the node.", "nodegate registrations list"),
}  # fmt: skip
"""By signal or event; `OTHER` for all others."""
OTHER = Remedy("See what happened before.", _EVENTS)


def remedy_of(signal: str, subject: str) -> Remedy:
    """What to do about this signal of this subject, with the command as it can be typed."""
    remedy = REMEDIES.get(signal, OTHER)
    name = shlex.quote(subject.partition("/")[2])
    return remedy._replace(command=remedy.command.replace("{name}", name))


def silence_command(alert: Alert) -> str:
    """The command that silences this rule for this subject alone."""
    about, _, name = alert.subject.partition("/")
    whom = f"--node {shlex.quote(name)}" if about == "node" else f"--subject {shlex.quote(alert.subject)}"
    return f"nodegate alerts silence {alert.rule} {whom} --for 2h"
