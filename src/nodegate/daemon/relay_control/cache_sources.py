"""Derives a pool's state for the cache from a reconciliation: what is final, and which nodes are trusted. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from hashlib import blake2b

import msgspec

from nodegate.base.net.addresses import without_final_slash
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.health.facts import ReconcileFacts
from nodegate.kinds import adapters
from nodegate.kinds.files.adapter import FileKind
from nodegate.model import BlockParameter, Check, Consensus, Intent, Node, Reading, Status
from nodegate.model.lanes import backend_name
from nodegate.policy.values import Policy
from nodegate.relay.cache.calls import MethodRules, canonical
from nodegate.relay.cache.state import BlockRequest, HeaderRequest, PoolState, Source


def label_of(node: Node) -> str:
    """The label that identifies a node in cache entries: its id, plus a digest of its pool and URL. A replacement node
    with the same id but another URL gets another label."""
    digest = blake2b(f"{node.pool} {without_final_slash(node.url)}".encode(), digest_size=4).hexdigest()
    return f"{node.id}@{digest}"


def cacheable_methods(policy: Policy) -> dict[str, str]:
    """The methods that the persistent cache stores. Each maps to the path of the request parameter that names the
    block."""
    return {
        name: method.by_position(path)
        for name, method in policy.methods.items()
        if (path := policy.persisted(method))
    }


def method_rules(policy: Policy) -> dict[str, MethodRules]:
    """The caching rules of the methods that need more than the defaults (`PoolState.rules`)."""
    is_decimal = policy.chain.is_decimal
    has_own_fields = not is_decimal and (policy.describes_blocks or policy.chain.header_request is not None)
    return {
        name: MethodRules(
            is_decimal=is_decimal,
            has_own_fields=has_own_fields,
            params=tuple(tuple(names.split("|")) for names in method.params),
            conditions={
                method.by_position(path): frozenset(map(canonical, values))
                for path, values in method.persist_if.items()
            },
            depth=method.persist_depth,
            height=method.height,
        )
        for name, method in policy.methods.items()
        if method.persist
        and (is_decimal or has_own_fields or method.params or method.persist_if or method.persist_depth)
    }


def has_wrong_data(node: Node, facts: ReconcileFacts) -> bool:
    """Whether the node is proven to be on another chain, or to return wrong data. A different view of finality does not
    count."""
    health = facts.health.nodes.get(node.id)
    if health is not None and "chain" in health.rules:
        return True
    mismatches = facts.consensus_of(node.pool).mismatches.get(node.id, ())
    return any(each.decided and each.check is not Check.FINALITY for each in mismatches)


def pool_state(
    pool: str,
    policy: Policy,
    nodes: Sequence[Node],
    facts: ReconcileFacts,
    former_identity: str | None,
    *,
    trust_providers: bool,
) -> PoolState | None:
    """Derive what the cache needs to know about a pool; None until the pool's chain has been identified once.
    `former_identity` is the last known id of the chain's finalized history, for use while the current one is unknown.

    A provider's quota may be too small for the probes that test old logs and state. With `trust_providers`, a provider
    counts as having passed the probes that were not run."""
    consensus = facts.consensus_of(pool)
    identity = consensus.identity or former_identity
    if not identity:
        return None
    finalized = consensus.finalized if consensus.identity else None
    view = facts.health.pools.get(pool)
    # If the pool's height is below the finalized block, the chain was rewound, so treat nothing as final. The probes
    # notice that before the comparison of nodes does.
    if finalized and view and view.height is not None and view.height < finalized.height:
        finalized = None
    if trust_providers:
        providers = [node.id for node in nodes if _is_provider(node, policy)]
        consensus = replace(
            consensus,
            first_logs={**dict.fromkeys(providers, 0), **consensus.first_logs},
            block_parameter={
                **dict.fromkeys(providers, BlockParameter.HONOURED),
                **consensus.block_parameter,
            },
        )
    sources = {node.id: source for node in nodes if (source := _source(node, policy, consensus, facts))}
    inactive = [node for node in nodes if node.intent is not Intent.SERVE]
    # Stop serving the entries that came from failing nodes, but only if some node is still good. Otherwise those
    # entries are better than errors.
    if sources:
        inactive += [node for node in nodes if _is_failing(node, consensus, facts)]
    chain = policy.chain.model_dump(mode="json", include={"block_request", "header_request"})
    return PoolState(
        kind=policy.kind,
        identity=identity,
        finalized=finalized,
        methods=cacheable_methods(policy),
        state_methods=frozenset(name for name, method in policy.methods.items() if method.state),
        sources=sources,
        inactive=frozenset(map(label_of, inactive)),
        max_batch=min(int(policy.body.split_batches) or MAX_PART_CALLS, MAX_PART_CALLS),
        rules=method_rules(policy),
        block_request=msgspec.convert(chain["block_request"], BlockRequest | None),
        header_request=msgspec.convert(chain["header_request"], HeaderRequest | None),
        jsonrpc_1=policy.body.jsonrpc_1,
        has_third_parties=any(node.is_third_party for node in nodes),
        usual_paths=_usual_paths(policy.kind, facts.settings.pool(pool).upstream_path or ""),
        chain=(view and view.chain) or "",
    )


def _usual_paths(kind: str, upstream_path: str) -> frozenset[str] | None:
    """The request paths at which clients reach the kind's default API version. None for a kind that is implemented in
    Python instead of a kind file, because those have only one API version."""
    adapter = adapters().get(kind)
    if not isinstance(adapter, FileKind):
        return None
    return frozenset({"/", *adapter.traffic.aliases(upstream_path)})


def _is_failing(node: Node, consensus: Consensus, facts: ReconcileFacts) -> bool:
    """Whether a node is down or has failed a comparison. One that has not been checked yet, as after a start, is not
    failing."""
    health = facts.health.nodes.get(node.id)
    return node.id in consensus.mismatches or (health is not None and health.status is Status.DOWN)


def _is_provider(node: Node, policy: Policy) -> bool:
    """Whether the cache treats the node as a commercial provider's. Credentials usually suggest a provider, but not if
    the policy says that every node of this kind needs a password."""
    if policy.head.basic_auth and node.effective_ownership is None:
        return False
    return node.is_provider


def _source(node: Node, policy: Policy, consensus: Consensus, facts: ReconcileFacts) -> Source | None:
    # Never cache a third party's results. No check can keep it from lying about a single call, and the cache would
    # serve that lie to all clients.
    if node.is_third_party or node.intent is not Intent.SERVE or node.id not in consensus.verified:
        return None
    health = facts.health.nodes[node.id]
    observation = facts.observations.get(node.id)
    if observation is None:
        return None
    reading = observation.outcome
    if consensus.finalized is None or health.height is None or not isinstance(reading, Reading):
        return None
    if not health.status.is_healthy or has_wrong_data(node, facts):
        return None
    first_state = None
    if consensus.block_parameter.get(node.id) is BlockParameter.HONOURED:
        first_state = reading.pruned or 0
    if reading.state is not None:
        first_state = reading.state.first(health.height) or 0
    server = facts.running.servers.get((backend_name(node.pool), node.id))
    return Source(
        label=label_of(node),
        server=server_name(server) if server else node.id,
        last_block=min(health.height, consensus.finalized.height),
        first_block=reading.first_block or 0,
        first_receipt=reading.first_receipt or 0,
        first_logs=consensus.first_logs.get(node.id),
        first_state=first_state,
        is_provider=_is_provider(node, policy),
    )
