"""Advice for a node's owner: the findings of `nodegate check`, with a remedy for each rule or kind of failure."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass, replace
from importlib.resources import files

from nodegate.base.text.formats import readable
from nodegate.health.rules import Finding
from nodegate.model import Failure, FailureKind, Reading, Status


@dataclass(frozen=True, slots=True, kw_only=True)
class Advice:
    """One finding about a node, and what to do about it. A `blocking` one keeps it from joining."""

    text: str
    remedy: str
    blocking: bool
    topic: str = ""
    command: str = ""


_RULES: dict[str, str] = {
    "chain": "Join the network of this fleet: check which network your node is set up for.",
    "expected": "Check that this address leads to the node's own API and not to a web server or an error page in front of it, and that your node has caught up with the network.",
    "height": "Restart your node; if that does not help, its database is damaged and must be resynchronised.",
    "syncing": "Wait until your node has caught up with the network, then try again.",
    "healthy": "Check that your node has peers, that it follows the chain, and that its software is current.",
    "lag": "Wait until your node has caught up with the network, then try again. If it never does, check its peers, its disk and its clock.",
    "head age": "Check that your node receives new blocks (its peers), and that its clock is right (NTP).",
    "peers": "Give your node more neighbours, and check that their port is open in your firewall.",
    "version": "Update the node's software.",
    "app": "Check the kind that you chose, and that this address leads to the node itself.",
    "pow": "Allow proof of work (attachToTangle) on your node.",
    "latency": "It may join, but gets less traffic. Check its load, its disk and its network connection.",
    "exposed": "It may join, but gets less traffic. Disable public access to these commands: anyone who finds your node could control it.",
}
_FAILURES: dict[FailureKind, str] = {
    FailureKind.NAME: "Check the spelling, and that the name has an address record in the DNS.",
    FailureKind.REFUSED: "Check that the node runs, that its API listens on all addresses, and the port.",
    FailureKind.TIMEOUT: "Check that your firewall and your router allow this port from the internet, and that the node is not overloaded.",
    FailureKind.TLS: "Check the certificate and its name, or use http:// if the node speaks plain HTTP.",
    FailureKind.CLOSED: "Check the node's log; also try https:// if something in front of it speaks TLS.",
    FailureKind.STATUS: "Check that the API is public: read-only calls must not need a password.",
    FailureKind.REDIRECT: "Enter the node's final address; redirects are not followed.",
    FailureKind.TOO_LARGE: "Check that this address leads to the node's API.",
    FailureKind.MALFORMED: "Check the kind that you chose, and that this address leads to the node's own API.",
    FailureKind.LIMITED: "Wait a minute, then try again.",
}
_BY_KIND: dict[str, dict[str, str]] = tomllib.loads(
    files("nodegate.web.portal").joinpath("advice.toml").read_text("utf-8")
)


def for_kind(advice: tuple[Advice, ...], kind: str) -> tuple[Advice, ...]:
    """Append the hints for this kind of node, such as its settings' names, to the remedies."""
    hints = _BY_KIND.get(kind, {})
    return tuple(
        replace(each, remedy=f"{each.remedy} {hints.get(each.topic, '')}".strip()) for each in advice
    )


def advice_on(found: Failure | tuple[Finding, ...]) -> tuple[Advice, ...]:
    """All findings about a node, with remedies that fit any kind; empty when there are none."""
    if isinstance(found, Failure):
        return (
            Advice(text=sentence(found.text), remedy=_FAILURES[found.kind], blocking=True, topic=found.kind),
        )
    return tuple(
        Advice(
            text=sentence(f"it {finding.text}" if finding.text[:3] in _VERBS else finding.text),
            remedy=_RULES.get(finding.rule, "Ask the operator of this fleet."),
            blocking=finding.severity is Status.DOWN,
            topic=finding.rule,
        )
        for finding in found
    )


_VERBS = frozenset({"is ", "rep", "doe", "has"})
"""The first three characters of those messages about a node that start with a verb ("is", "reports", "does", "has").
Such a message needs "it" in front to form a sentence."""


def format_reading(reading: Reading) -> str:
    parts = [" ".join(part for part in (reading.app, reading.version) if part)]
    if reading.height is not None:
        parts.append(f"height {reading.height:,}")
    if reading.peers is not None:
        parts.append(f"{reading.peers} neighbours")
    return readable(", ".join(part for part in parts if part))


def sentence(text: str) -> str:
    clean = readable(text.strip().rstrip("."))
    if not clean:
        return ""
    return f"{clean[:1].upper()}{clean[1:]}."
