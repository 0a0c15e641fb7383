"""The messages between `nodegate join`, which offers a volunteer's gateway to a pool, and that pool's registration
page. Pure.

To join, the volunteer's gateway issues an API key to the pool. The key's note holds the registration page's URL, and
its rate limit is the capacity that the volunteer offers. The key's name contains a hash of the registration. The pool
asks the gateway at the registered address for this name. Only a gateway's operator can name its keys, so a match proves
that the volunteer controls that address.
"""

from __future__ import annotations

from hashlib import sha256

from pydantic import Field, IPvAnyAddress

from nodegate.model.api_keys import POOL_KEY_PREFIX
from nodegate.views.models import View

DEFAULT_CAPACITY = 100
"""Calls per second that a volunteer offers to a pool by default."""
MIN_CAPACITY = 10
"""The fewest calls per second that a volunteer may offer. The resulting rate limit is still high enough for the most
expensive request that the shipped IOTA policies allow."""
MAX_CAPACITY = 100_000
"""The most calls per second that a volunteer may offer to a pool."""

UNITS_PER_CALL = 50
"""Compute units assumed for an average call, to convert a volunteer's offered calls per second into a rate limit."""


def key_name_prefix(page: str, url: str, email: str) -> str:
    """Return the start of the name of the API key that a volunteer issues to a pool. The prefix contains a hash of the
    pool's registration page, the volunteer's URL and their email address, so that the key's holder cannot use it to
    register with another pool, URL or owner."""
    digest = sha256(f"{page} {url} {email.lower()}".encode()).hexdigest()
    return f"{POOL_KEY_PREFIX}{digest[:24]}."


MAX_EARLIER_KEYS = 8
"""The maximum number of previously issued API keys that a volunteer's gateway lists to identify itself when it joins a
pool again. More would not fit into the registration form's field."""


def membership_proof(name: str, secret_hash: str) -> str:
    """Return a token with which a volunteer's gateway proves to a pool that it has issued the API key `name`, even
    after moving to a new address. Nobody else can compute the token, because it needs the hash of the key's secret: the
    gateway stores that hash, and the pool has the secret."""
    return sha256(f"membership {name} {secret_hash}".encode()).hexdigest()


class PoolKey(View):
    """An API key that `nodegate join` has issued to a pool, whether active, expired or revoked."""

    name: str
    page: str = Field(description="URL of the pool's registration page")
    pools: tuple[str, ...] = Field(description="this gateway's pools that it may use")
    proof: str = Field(description="lets its holder end the registration at that pool")


class PoolKeys(View):
    """The API keys that `nodegate join` has issued to pools, newest first."""

    keys: tuple[PoolKey, ...]


def rate_limits(capacity: int) -> dict[str, int]:
    """Convert the calls per second that a volunteer offers into an API key's rate limits, in compute units per 10
    seconds and per minute. Both are set, because an unset one would fall back to the policy's limit for one client."""
    return {"per_10s": 10 * UNITS_PER_CALL * capacity, "per_1m": 60 * UNITS_PER_CALL * capacity}


def capacity_of(per_10s: int | None) -> int:
    if per_10s is None:
        return DEFAULT_CAPACITY
    return min(max(1, per_10s // (10 * UNITS_PER_CALL)), MAX_CAPACITY)


class Offer(View):
    """The description of a pool that `nodegate join` fetches from the pool's registration page before it registers."""

    page: str
    title: str
    chains: dict[str, str | None]
    """The pool's chain for each kind of node that it accepts; None while unknown."""
    client: IPvAnyAddress
    """The caller's IP address, as the registration page sees it."""


class Member(View):
    """A volunteer's registration, as the pool reports it to `nodegate join`."""

    state: str = "unconfirmed"
    """The registration's state: one of `portal.records.State`, or `unconfirmed` if the pool does not know it."""
    status: str = "unconfirmed"
    """The short status that the owner's page shows for the registration."""
    text: str = "The pool has no confirmed registration of this gateway."
    """The explanation of the status, as on the owner's page."""
    problem: str = ""
    """Why the pool's last check of the volunteer's API key failed; empty if it did not."""
    takes_secret: bool = True
    """A volunteer's gateway of release 0.9.0 sends the new secret of a rotated API key only if this is set."""

    @property
    def is_open(self) -> bool:
        return self.state in {"waiting", "approved", "active"}

    @property
    def is_working(self) -> bool:
        """Whether the registration stands, and the pool's checks do not fail."""
        return self.is_open and self.status != "out"
