"""HAProxy's private and experimental interfaces that nodegate uses. See docs/decisions/haproxy-internals.md."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import StrEnum

ENABLED_VARIABLE = "NODEGATE_INTERNALS"
"""The environment variable in which an HAProxy worker lists the private interfaces (`Internal`) that it has turned
on."""


class Internal(StrEnum):
    """An interface of HAProxy that a build may lack, or implement differently."""

    LUA_API = "lua-api"
    BUFFERS = "buffers"
    SLOTS = "slots"
    CONVERTERS = "converters"
    HALF_CLOSE = "half-close"
    ACK_TIMEOUT = "ack-timeout"
    STREAMS = "streams"
    DESCRIPTORS = "descriptors"
    NORMALIZE_URI = "normalize-uri"


ESSENTIAL = frozenset({Internal.LUA_API, Internal.BUFFERS})
"""The interfaces without which a build of HAProxy is never used."""

IMPORTANT = frozenset({Internal.SLOTS})
"""The interfaces without which a build of HAProxy is used only if there is no other, or if the operator names it."""

COSTS: Mapping[Internal, str] = {
    Internal.LUA_API: "the guard cannot be loaded",
    Internal.BUFFERS: "incomplete requests and responses cannot be recognised",
    Internal.SLOTS: "calls at busy nodes may wait for each other until they time out",
    Internal.CONVERTERS: "the guard is called through Lua, which costs 40% more CPU per call",
    Internal.HALF_CLOSE: "a client that closes its sending side after the request gets no response",
    Internal.ACK_TIMEOUT: "a call on a lost connection to a newly added node waits for its timeout instead of being retried",
    Internal.STREAMS: "some calls at a hung node wait for their timeout, and unwelcome uploads are not ended",
    Internal.DESCRIPTORS: "idle HTTP/2 connections, and those of banned addresses, stay open until they time out",
    Internal.NORMALIZE_URI: "service routes do not work",
}
"""For each of HAProxy's private interfaces, the consequence if a build lacks it."""


def costs_of(lacking: Collection[Internal]) -> list[str]:
    """Describe each missing interface and its consequence, as a phrase like "lacks `slots`, so ...". The caller puts
    HAProxy's name in front."""
    return [f"lacks `{each}`, so {COSTS[each]}" for each in Internal if each in lacking]
