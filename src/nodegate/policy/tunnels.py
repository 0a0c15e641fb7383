"""Finds tunnels: WebSockets that a policy passes to nodes unvalidated, so that a client can call anything inside
them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.policy.values import Policy

UNCHECKED = "calls inside a WebSocket bypass the guard"

ADVICE = "declare the subscriptions (docs/reference/kind-files.md), or turn WebSockets off"


def tunnel_keys(policy: Policy) -> list[tuple[str, ...]]:
    """Return the policy keys that let WebSockets reach a node without their messages being validated."""
    keys: list[tuple[str, ...]] = []
    if policy.has_tunnel:
        keys.append(("head", "websocket"))
    routes = (
        name
        for name, method in policy.methods.items()
        if method.websocket and not method.deny and not method.subscription
    )
    return keys + [("methods", name, "websocket") for name in routes]


def tunnel_notes(policies: Iterable[Policy]) -> tuple[str, ...]:
    """Return a warning for `nodegate status` for each kind whose WebSocket calls bypass the guard. WebSockets that are
    allowed only on single REST routes cause no warning: that setting exists for protocols without calls, such as
    MQTT."""
    kinds = sorted({each.kind for each in policies if each.has_tunnel})
    return tuple(f"{kind}: head.websocket: {UNCHECKED}; {ADVICE}" for kind in kinds)
