"""The sample expressions with which HAProxy's rules call the guard's converters."""

from __future__ import annotations

from nodegate.haproxy.contract.variables import Var


def _converted(name: str, first: str, *others: Var) -> str:
    """Return the expression that passes a sample and further variables, separated by `|`, to a converter."""
    return ",".join([first, *(f"concat(|,{each})" for each in others), f"nodegate_{name}"])


_POOL = f"var({Var.POOL})"
_DECISION = f"var({Var.DECISION})"

GUARD = _converted("guard", _POOL)
"""Validates the request, and yields the guard's decision."""
LIMIT = _converted("limit", _DECISION)
"""The client's limit which the request exceeds, if any."""
QUEUE_DELAY = _converted("queue_delay", _DECISION)
"""The request's fair queuing delay in ms, based on its client's usage."""
SETTLE = _converted("settle", f"var({Var.CHARGED})")
"""Has no value, but adds the request's calls to its API key's usage, if they were served."""

WITHOUT_LIMITS = f'regsub("^(..)[0-9]{{30}}","\\1{"9" * 30}")'
"""The converter that lifts the client's rate and concurrency limits in the guard's decision. It overwrites the 30
digits that hold them with nines."""

CACHE_LOOKUP = _converted("cache_lookup", _POOL, Var.DECISION)
"""Whether to serve the request from the head cache, to hold it or to forward it."""
CACHE_SPLIT = _converted("cache_split", _POOL, Var.DECISION)
"""Which calls of a batch are in the head cache."""
CACHE_STORE = _converted("cache_store", "srv_id", Var.CACHE)
"""Has no value, but caches the response."""

BLOCK_SERVER = _converted("block_server", _POOL, Var.HASH_KEY, Var.DECISION)
"""A server whose node has the recent block that the request needs. It is `?` if the relay must choose the node, and has
no value if normal load balancing applies."""
MAY_BE_OLDER = _converted("floor_check", "srv_id", Var.NEXT_SERVER, Var.TRIED, Var.FLOOR)
"""Present if the response may be older than a block that the client has seen."""

INSPECTED = _converted("inspect", "status")
"""Present if the guard has inspected the response, and found no node error in it."""
LOOKUPS = _converted("lookups", _DECISION)
"""The items, such as transactions, that a request looks up. It is also present for a write, so that the guard can
remember which node has received the new transaction."""
FOUND_ELSEWHERE = _converted("alternatives", "status")
"""Present if a node has not found a requested item that another node may have."""
