"""What `nodegate join` and a pool's registration page exchange. Pure.

A membership is an API key of the owner's gateway: its note has the page's URL, and its rate limit the capacity. The
gateway tells a key's holder the key's name, which only its operator can choose. So the name proves control of the address.
"""

from __future__ import annotations

from hashlib import sha256

from pydantic import Field, IPvAnyAddress

from nodegate.common.model.api_keys import POOL_KEY_PREFIX
from nodegate.core.views.models import View

DEFAULT_CAPACITY = 100
MIN_CAPACITY = 10
MAX_CAPACITY = 100_000
"""Calls per second. The least still admits the costliest request of the shipped IOTA policies."""

UNITS_PER_CALL = 50
"""The average cost up to which the owner's gateway admits the whole capacity."""


def key_name_prefix(page: str, url: str, email: str) -> str:
    """Binds a key to one registration, so that its holder cannot use it for another pool, address or owner."""
    digest = sha256(f"{page} {url} {email.lower()}".encode()).hexdigest()
    return f"{POOL_KEY_PREFIX}{digest[:24]}."


MAX_EARLIER_KEYS = 8
"""Earlier keys that a joining gateway names; more would not fit into a form's field."""


def membership_proof(name: str, secret_hash: str) -> str:
    """Shows a pool that a request comes from the gateway that has issued this key, wherever that gateway is now. Only
    the two can compute it: the gateway has the secret's hash, and the pool the secret."""
    return sha256(f"membership {name} {secret_hash}".encode()).hexdigest()


class PoolKey(View):
    """A key that `nodegate join` has made, in any state."""

    name: str
    page: str = Field(description="URL of the pool's registration page")
    pools: tuple[str, ...] = Field(description="this gateway's pools that it may use")
    proof: str = Field(description="lets its holder end the registration at that pool")


class PoolKeys(View):
    """The keys that `nodegate join` has made, the newest first."""

    keys: tuple[PoolKey, ...]


def rate_limits(capacity: int) -> dict[str, int]:
    """The key's settings. Both windows are set, or the policy's limit for one client would apply."""
    return {"per_10s": 10 * UNITS_PER_CALL * capacity, "per_1m": 60 * UNITS_PER_CALL * capacity}


def capacity_of(per_10s: int | None) -> int:
    if per_10s is None:
        return DEFAULT_CAPACITY
    return min(max(1, per_10s // (10 * UNITS_PER_CALL)), MAX_CAPACITY)


class Offer(View):
    """A page's description of itself. `chains` is by kind, with None while unknown. `client` is the caller's address."""

    page: str
    title: str
    chains: dict[str, str | None]
    client: IPvAnyAddress


class Member(View):
    """A registration as the pool sees it. `state` is one of `portal.records.State`; an unknown one is `unconfirmed`.
    `status` and `text` are as on the owner's page. `problem` says why the pool's last check of its key failed.
    `takes_secret`: the pool can take over a rotated key, which pools up to 0.6.0 cannot."""

    state: str = "unconfirmed"
    status: str = "unconfirmed"
    text: str = "The pool has no confirmed registration of this gateway."
    problem: str = ""
    takes_secret: bool = False

    @property
    def is_open(self) -> bool:
        return self.state in {"waiting", "approved", "active"}
