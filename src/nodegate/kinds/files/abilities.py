"""Lists the gateway's features that a kind file enables, and the key that each unavailable feature needs. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.kinds.files.schema import ProbeTable
from nodegate.policy.tunnels import UNCHECKED, tunnel_keys
from nodegate.policy.values import Policy


@dataclass(frozen=True, slots=True)
class Ability:
    """A feature of the gateway, such as failover. `needs` is its first unmet requirement; empty if the feature is
    available."""

    name: str
    needs: str


def abilities_of(probe: ProbeTable, policy: Policy) -> tuple[Ability, ...]:
    methods = {name: method for name, method in policy.methods.items() if not method.deny}
    persisted = [method for method in methods.values() if policy.persisted(method)]
    is_jsonrpc = policy.form == "jsonrpc"
    requirements: dict[str, dict[str, object]] = {
        "failover": {"a method with idempotent": any(method.idempotent for method in methods.values())},
        "fork detection": {"probe.hash_at": probe.hash_at},
        "monotonic reads": {"the table [monotonic]": policy.monotonic},
        "history routing": {
            "probe.earliest": probe.earliest or probe.keeps.reads,
            "a method with state, blocks or receipts": any(each.history_lanes for each in methods.values()),
        },
        "head cache": {"a read with cache": any(policy.cached(*each) for each in methods.items())},
        "persistent cache": {
            "JSON-RPC": is_jsonrpc,
            "probe.hash_at": probe.hash_at,
            "chain.block_request": policy.chain.block_request,
            "an idempotent read with persist": persisted,
        },
        "persistent cache by hash": {
            "the persistent cache": is_jsonrpc and probe.hash_at and policy.chain.block_request and persisted,
            "chain.header_request, or height in such a read": (
                policy.chain.header_request
                or not policy.describes_blocks
                or any(each.height for each in persisted)
            ),
        },
        "subscriptions": {
            "JSON-RPC": is_jsonrpc,
            "head.websocket": policy.head.websocket,
            "a method with subscription": policy.has_subscriptions,
        },
        "allowlist for all calls": {
            'default = "deny"': policy.default == "deny",
            f"no unchecked WebSocket: {UNCHECKED}": not tunnel_keys(policy),
        },
    }
    return tuple(
        Ability(name, next((text for text, is_met in needed.items() if not is_met), ""))
        for name, needed in requirements.items()
    )
