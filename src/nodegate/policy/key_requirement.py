"""Which pools require an API key. `gateway.key_required` and a policy's `client.key_required` each suffice. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from nodegate.policy.active import ActivePolicy
from nodegate.policy.values import Policy
from nodegate.settings.sections import GatewaySettings

MAX_NAMED_POOLS = 20
"""Maximum number of pool names in one note to the operator; a service catalogue may have thousands."""


def with_key_required(policy: Policy) -> Policy:
    """Return a copy of the policy that requires an API key. Dry runs use it to imitate the setting
    `gateway.key_required`, which is not part of the policy."""
    return policy.model_copy(update={"client": policy.client.model_copy(update={"key_required": True})})


def key_notes(
    gateway: GatewaySettings, in_use: Sequence[ActivePolicy], pools_with_nodes: Iterable[str]
) -> tuple[str, ...]:
    """Return warnings about pools that need no API key while others do, or that require one but have no policy to
    check it."""
    guarded = {pool for policy in in_use for pool in policy.pools}
    unguarded = set(pools_with_nodes) - guarded
    if gateway.key_required:
        return _unusable_note({pool for pool in unguarded if gateway.requires_key(pool)})
    closed = {pool for policy in in_use if policy.loaded.policy.client.key_required for pool in policy.pools}
    if not closed:
        return ()
    return _open_note((guarded | unguarded) - closed)


def _open_note(pools: set[str]) -> tuple[str, ...]:
    if not pools:
        return ()
    return (
        f"some pools require an API key, but these serve requests without one: {_names(pools)}; "
        "set gateway.key_required = true, and list intended exceptions in gateway.keyless_pools",
    )


def _unusable_note(pools: set[str]) -> tuple[str, ...]:
    if not pools:
        return ()
    return (
        f"these pools refuse all requests, because they have no policy to check the required API key: {_names(pools)}; "
        "set pools.NAME.policy, or list them in gateway.keyless_pools",
    )


def _names(pools: set[str]) -> str:
    named = ", ".join(sorted(pools)[:MAX_NAMED_POOLS])
    others = len(pools) - MAX_NAMED_POOLS
    if others > 0:
        return f"{named} and {others} more"
    return named
