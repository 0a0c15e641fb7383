"""A policy as what HAProxy enforces: lanes, maps, and the size of a buffer. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from nodegate.common.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    HISTORY_LANE,
    LONGEST_HISTORY,
    MAIN_LANE,
    PAST,
    RECEIPTS_LANE,
    UPGRADE_LANE,
    LaneShape,
)
from nodegate.core.policy.reasons import GATEWAY_ANSWERS, REFUSED_UNITS, suspect
from nodegate.core.policy.values import UNLISTED, ClassLimits, Cors, Method, Policy
from nodegate.enforcement.program import guard_entries, room
from nodegate.haproxy.config.backend.error_responses import Style
from nodegate.haproxy.config.firewall.policies import (
    GUARD,
    LIMITS,
    PROXY,
    TEXTS,
    UNLIMITED,
    Enforcement,
    own_map,
)
from nodegate.haproxy.config.relay.subscriptions import most_key

MAX_HEAD_RESERVE = 2048
"""Bytes of HAProxy's buffer beyond head and body: its rewrite reserve and the request line."""


def enforce(policy: Policy, name: str | None = None) -> Enforcement:
    """A policy as lanes, maps and a buffer size for HAProxy, which knows it by `name` (None: by its kind)."""
    name = name or policy.kind
    program = guard_entries(policy, name)
    return Enforcement(
        name=name,
        style=_style(policy),
        version=program[name].split(" ")[0],
        lanes=lanes(policy),
        refused_units=REFUSED_UNITS,
        suspect=suspect(policy),
        maps=_maps(policy, name, program),
        buffer=room(policy) + MAX_HEAD_RESERVE,
        proxied=bool(policy.client.trusted_proxies),
        cached=frozenset(
            policy.lane(name, method)
            for name, method in policy.methods.items()
            if not method.deny and policy.cached(name, method)
        ),
        subscriptions=policy.has_subscriptions,
    )


def _style(policy: Policy) -> Style:
    if policy.kind == "beacon":
        return Style.BEACON
    return Style.JSON_RPC if policy.form == "jsonrpc" else Style.PLAIN


def lanes(policy: Policy) -> dict[str, LaneShape]:
    """The bulkheads that requests go through, by name."""
    methods: dict[str, dict[str, Method]] = {}
    unlisted = {UNLISTED: policy.unlisted} if policy.default == "allow" else {}
    for name, method in (*policy.methods.items(), *unlisted.items()):
        if not method.deny and not method.subscription:
            methods.setdefault(policy.lane(name, method), {})[name] = method
    found = {name: _lane(policy, each) for name, each in sorted(methods.items())}
    # What is old is on disk: a node gets as many of these calls at once as heavy ones.
    shared = policy.classes.get("heavy", ClassLimits())
    heavy = LaneShape(concurrency=shared.concurrency, queue_timeout=shared.queue_timeout)
    several = [method for each in methods.values() for method in each.values()]
    for lane, arguments in (
        (ARCHIVE_LANE, [method.state for method in several]),
        (BLOCKS_LANE, [method.blocks for method in several]),
        (RECEIPTS_LANE, [method.receipts for method in several]),
    ):
        if any(argument is not None for argument in arguments):
            found[lane] = replace(heavy, feature=PAST[lane])
    if any(method.history for method in several):
        main = found.get("heavy", found.get(MAIN_LANE, LaneShape(concurrency=None, queue_timeout=None)))
        # IRI's nodes do not tell what they have: any of them may have it.
        told = policy.form != "command"
        found[HISTORY_LANE] = replace(
            main, feature=LONGEST_HISTORY if told else None, stateless=not told, historic=()
        )
    if policy.head.websocket:
        # A WebSocket stays for hours: it must not hold a place that reads need.
        found[UPGRADE_LANE] = LaneShape(concurrency=None, queue_timeout=5.0)
    return found


def _lane(policy: Policy, methods: Mapping[str, Method]) -> LaneShape:
    first = next(iter(methods.values()))
    return LaneShape(
        concurrency=policy.lane_concurrency(first),
        queue_timeout=policy.classes.get(first.class_, ClassLimits()).queue_timeout,
        stateless=first.class_ == "pow",
        once=not any(method.idempotent for method in methods.values()),
        feature=first.feature,
        historic=tuple(name for name, method in methods.items() if method.history),
    )


def _maps(policy: Policy, name: str, program: Mapping[str, str]) -> dict[str, dict[str, str]]:
    client, budget = policy.client, policy.budget
    proxies = dict.fromkeys(client.trusted_proxies, PROXY)
    return {
        GUARD: dict(program),
        LIMITS: {
            f"{name}/ban/after": str(budget.ban_after or UNLIMITED),
            f"{name}/ban/seconds": str(budget.ban_seconds),
            "connections": str(client.max_connections or UNLIMITED),
            most_key(name): str(client.max_subscriptions),
        },
        TEXTS: {
            **{rule: answer.line for rule, answer in GATEWAY_ANSWERS.items()},
            **_cors_texts(policy, name),
        },
        own_map("networks", name): _networks(policy),
        own_map("proxies", name): {**_no_relatives(proxies), **proxies},
        own_map("cors", name): _cors_origins(policy.cors),
    }


def _networks(policy: Policy) -> dict[str, str]:
    """The networks' standing; when only listed ones are served, all others are closed."""
    listed = {network: word for word, texts in policy.client.networks.items() for network in texts}
    others = (
        dict.fromkeys(("0.0.0.0/0", "::/0"), "closed") if policy.client.allowed else _no_relatives(listed)
    )
    return {**others, **listed}


def _no_relatives(listed: Mapping[str, str]) -> dict[str, str]:
    """Entries that keep IPv6 addresses from being taken for IPv4 ones. What HAProxy finds in no IPv6 network it looks
    up again by the IPv4 address within, as which 6to4 (RFC 3056) and compatible addresses (RFC 4291) count too."""
    return dict.fromkeys(("2002::/16", "::/96"), "open") if any("." in network for network in listed) else {}


def _cors_texts(policy: Policy, name: str) -> dict[str, str]:
    if policy.cors is None:
        return {}
    methods = ",".join(sorted(verb.upper() for verb in policy.head.http))
    return {
        f"{name}/cors/methods": methods,
        f"{name}/cors/headers": ",".join(policy.cors.headers) or "content-type",
        f"{name}/cors/age": str(policy.cors.max_age),
    }


def _cors_origins(cors: Cors | None) -> dict[str, str]:
    """Patterns of origins: `*` for everybody, `\\0` for those that are told their own name."""
    if cors is None:
        return {}
    if "*" in cors.origins:
        return {".": "*"}
    return {f"^{'.*'.join(re.escape(part) for part in glob.split('*'))}$": "\\0" for glob in cors.origins}
