"""Remedies for alerts: one sentence of advice, and the command to run next. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import NamedTuple

from nodegate.monitoring.alerting.rules import Alert


class Remedy(NamedTuple):
    """Advice for an alert, and the command to run next. `{name}` in `command` stands for the subject's name."""

    advice: str
    command: str


_NODE = "nodegate nodes show {name}"
_POOL = "nodegate nodes list --pool {name}"
_KEY = "nodegate keys show {name}"
_EVENTS = "nodegate events --since 1h"

REMEDIES: Mapping[str, Remedy] = {
    "node-down": Remedy("Check that it is running and in sync, and read its log.", _NODE),
    "node-degraded": Remedy("Check the reasons; it gets fewer requests meanwhile.", _NODE),
    "node-unknown": Remedy("Check that this gateway can still probe its nodes.", _NODE),
    "node-lag": Remedy("Check its neighbours, its disk and its clock.", _NODE),
    "node-neighbours": Remedy("Correct its neighbours.", _NODE),
    "node-still": Remedy("Restart it; if it stalls again, its database is damaged.", _NODE),
    "node-no-height": Remedy("Check that its URL points to the node's own API.", _NODE),
    "node-quota": Remedy("Check which calls use it; add own nodes or raise the quota.", "nodegate nodes costs {name}"),
    "pool-empty": Remedy("Bring one of its nodes back, or add one.", _POOL),
    "pool-still": Remedy("Check whether the whole network has stalled.", _POOL),
    "pool-chain": Remedy("Give each chain its own pool, or set the pool's `chain`.", _POOL),
    "pool-untrusted": Remedy("Bring one of your own nodes back; until then the volunteers check each other.", _POOL),
    "pool-preference": Remedy("Check that node's load and log. It regains the preference once it serves such calls.", _POOL),
    "pool-history": Remedy("Bring those nodes back. To end the refusals without them, drain or remove them.", _POOL),
    "pool-indexes": Remedy("Upgrade a node to iota-node 1.36 or newer, or add an indexer or a provider.", _POOL),
    "pool-split": Remedy("Compare with a block explorer and drain the wrong node, or add a node to break the tie.", _POOL),
    "pool-doubt": Remedy("Compare the nodes' versions and settings, and repair or drain those whose data you do not want.", _POOL),
    "pool-out": Remedy("Bring its nodes back, or add some.", _POOL),
    "withheld": Remedy("Bring nodes back, or drain those that should stop serving.", "nodegate plan"),
    "registry-lost": Remedy("Restart it; the last known nodes keep serving.", "nodegate status"),
    "source-lost": Remedy("Check the error; its last known nodes keep serving.", "nodegate status"),
    "data-lost": Remedy("Check the latest changes, then keep what was written back, or roll it back.", "nodegate registry restore"),
    "nodes-lost": Remedy("Restore them, or let them go if they were removed on purpose.", "nodegate registry restore"),
    "haproxy-lost": Remedy("Check nodegate's log: client requests may be failing.", "nodegate status"),
    "haproxy-restarted": Remedy("See nodegate's log for the reason.", _EVENTS),
    "cache-mismatch": Remedy("Find the node that is wrong, drain it, and run `nodegate cache purge --node ID`.", _EVENTS),
    "owner-suspended": Remedy("`nodegate nodes show ID` has both responses, and `nodegate nodes serve ID` lifts the suspension.", _EVENTS),
    "daemon-hung": Remedy("See the daemon's log, and whether the disk or the memory was overloaded.", _EVENTS),
    "relay-restarted": Remedy("See haproxy/subscriptions.log.1 in the state directory, and whether memory ran out.", _EVENTS),
    "connections-refused": Remedy("If many clients share this address, raise gateway.maxconn or client.max_connections.", "nodegate clients"),
    "connections": Remedy("Check which clients hold them, or raise gateway.maxconn.", "nodegate clients"),
    "certificate-days": Remedy("Renew it (nodegate certificate get); a changed file is reloaded at once.", "nodegate status"),
    "certificate-refused": Remedy("Fix the file; the previous certificate stays in use.", _EVENTS),
    "registration-refused": Remedy("Give your validator client an API key, or trust its address.", "nodegate policy trust {name} --kind beacon"),
    "policy-faults": Remedy("Fix the document. Until then, its pools are closed.", "nodegate status"),
    "storage-fault": Remedy("Free disk space, or check the permissions.", "nodegate status"),
    "peer-lost": Remedy("Check that its machine is running and reachable.", "nodegate gateways"),
    "channel-failed": Remedy("Fix its settings or its receiver; its alerts stay queued.", "nodegate alerts list"),
    "scaling-failed": Remedy("Check the provider's error.", "nodegate scale status"),
    "neighbour-dead": Remedy("Replace that neighbour.", _NODE),
    "key-quota-warning": Remedy("Tell the customer, or raise the quota.", _KEY),
    "key-quota-exhausted": Remedy("Its requests get 429: raise the quota, or give the key another plan.", _KEY),
    "key-expiring": Remedy("Extend it with `nodegate keys set --expires`, or tell the customer.", _KEY),
    "banned": Remedy("Lift the ban if the client is yours.", "nodegate clients"),
    "registered": Remedy("Approve or reject the node.", "nodegate registrations list"),
}  # fmt: skip
"""The advice for each alert, by the name of the signal or event that raised it. Names that are not listed get the
generic advice `OTHER`."""
OTHER = Remedy("See what happened before.", _EVENTS)


def remedy_of(signal: str, subject: str) -> Remedy:
    remedy = REMEDIES.get(signal, OTHER)
    name = shlex.quote(subject.partition("/")[2])
    return remedy._replace(command=remedy.command.replace("{name}", name))


def silence_command(alert: Alert) -> str:
    """The command that silences this rule for this subject alone."""
    about, _, name = alert.subject.partition("/")
    selector = f"--node {shlex.quote(name)}" if about == "node" else f"--subject {shlex.quote(alert.subject)}"
    return f"nodegate alerts silence {alert.rule} {selector} --for 2h"
