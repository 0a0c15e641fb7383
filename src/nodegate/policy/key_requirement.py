"""Which pools require an API key. `gateway.key_required` and a policy's `client.key_required` each suffice. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from nodegate.base.text.formats import abridged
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
    closed = {pool for policy in in_use if policy.loaded.policy.client.key_required for pool in policy.pools}
    if gateway.key_required:
        pools = {pool for pool in unguarded if gateway.requires_key(pool)}
        problem = "these pools refuse all requests, because they have no policy to check the required API key"
        advice = "set pools.NAME.policy, or list them in gateway.keyless_pools"
    else:
        pools = (guarded | unguarded) - closed if closed else set()
        problem = "some pools require an API key, but these serve requests without one"
        advice = "set gateway.key_required = true, and list intended exceptions in gateway.keyless_pools"
    if not pools:
        return ()
    return (f"{problem}: {abridged(sorted(pools), MAX_NAMED_POOLS)}; {advice}",)
