"""Compiles a firewall policy into what HAProxy needs to enforce it: lanes (a request queue for each class of methods),
map files and a buffer size. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from nodegate.base.chains import has_trait
from nodegate.haproxy.config.firewall.policies import (
    LIMITS,
    MESSAGES,
    PROXY,
    UNLIMITED,
    EnforcedPolicy,
    policy_map,
)
from nodegate.haproxy.config.frontend.client_address import ipv4_lookalikes
from nodegate.haproxy.config.relay.subscriptions import limit_key
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.paths import GUARD
from nodegate.model.lanes import (
    EVENTS_LANE,
    HEAVY_LANE,
    HISTORY_FEATURES,
    HISTORY_LANE,
    LONGEST_HISTORY,
    MAIN_LANE,
    UPGRADE_LANE,
    LaneConfig,
)
from nodegate.policy.compiler.program import guard_entries, request_buffer_bytes
from nodegate.policy.reasons import GATEWAY_RESPONSES, MALFORMED_RULES, REFUSED_UNITS, bannable_rules
from nodegate.policy.values import UNLISTED, ClassLimits, Cors, Method, Policy

BUFFER_RESERVE_BYTES = 2048
"""Bytes that HAProxy's buffer needs in addition to a request's headers and body. They hold the request line, and the
space that HAProxy reserves for rewriting headers."""


def compile_policy(
    policy: Policy, name: str | None = None, *, keyless_pools: Sequence[str] | None = None
) -> EnforcedPolicy:
    """Compile a policy for HAProxy. `name` identifies it there, and defaults to the policy's kind. If `keyless_pools`
    is given, only those pools may be used without an API key."""
    name = name or policy.kind
    program = guard_entries(policy, name, keyless_pools)
    return EnforcedPolicy(
        name=name,
        style=_style(policy),
        version=program[name].split(" ")[0],
        lanes=lanes(policy),
        refused_units=REFUSED_UNITS,
        suspect=bannable_rules(policy),
        malformed=MALFORMED_RULES,
        maps=_maps(policy, name, program),
        buffer=request_buffer_bytes(policy) + BUFFER_RESERVE_BYTES,
        paths=tuple(policy.head.paths),
        is_rest=policy.form == "rest",
        proxied=bool(policy.client.trusted_proxies),
        cached=frozenset(
            policy.lane(name, method)
            for name, method in policy.methods.items()
            if not method.deny and policy.cached(name, method)
        ),
        subscriptions=policy.has_subscriptions,
        basic_auth=policy.head.basic_auth,
        sized_responses=policy.head.sized_responses,
        monotonic=policy.monotonic is not None,
        logs_method=policy.chain.logs_method,
        hash_lookups=policy.hash_lookups,
        outage_lookups=policy.outage_lookups,
        has_writing_queries=any(method.preferring_words for method in policy.methods.values()),
    )


def _style(policy: Policy) -> Style:
    if has_trait(policy.kind, "coded_style"):
        return Style.CODED
    if policy.form == "jsonrpc":
        return Style.JSON_RPC
    return Style.PLAIN


def lanes(policy: Policy) -> dict[str, LaneConfig]:
    methods: dict[str, dict[str, Method]] = {}
    for name, method in _methods_with_unlisted(policy):
        if not method.deny and not method.subscription:
            methods.setdefault(policy.lane(name, method), {})[name] = method
    lane_configs = {name: _lane(policy, each) for name, each in sorted(methods.items())}
    # Give the lanes (request queues) for old data the concurrency limit of heavy calls, because nodes read old data
    # from disk.
    limits = policy.classes.get("heavy", ClassLimits())
    heavy = LaneConfig(concurrency=limits.concurrency, queue_timeout=limits.queue_timeout)
    all_methods = [method for each in methods.values() for method in each.values()]
    for lane, feature in HISTORY_FEATURES.items():
        readers = {name: method for name, method in policy.methods.items() if lane in method.history_lanes}
        if any(lane in method.history_lanes for method in all_methods):
            lane_configs[lane] = replace(heavy, feature=feature, retry_statuses=_retry_statuses(readers))
    if policy.hash_lookups or policy.outage_lookups:
        lane_configs.setdefault(HEAVY_LANE, heavy)
    for lane, each in methods.items():
        lane_configs |= _old_lanes(policy, each, lane_configs[lane])
    if any(method.history or method.state_index for method in all_methods):
        lane_configs[HISTORY_LANE] = _history_lane(policy, lane_configs)
    if policy.head.websocket or policy.has_subscriptions:
        # A WebSocket stays open for hours: it must not occupy a slot that reads need.
        lane_configs[UPGRADE_LANE] = LaneConfig(concurrency=None, queue_timeout=5.0)
    return lane_configs


def _old_lanes(policy: Policy, methods: Mapping[str, Method], own: LaneConfig) -> dict[str, LaneConfig]:
    finds_transactions = any(method.state and method.receipts for method in methods.values())
    return {
        old_lane: replace(
            own, history=HISTORY_FEATURES[method.history_lanes[0]], finds_transactions=finds_transactions
        )
        for name, method in methods.items()
        if (old_lane := policy.old_lane(name, method))
    }


def _history_lane(policy: Policy, others: Mapping[str, LaneConfig]) -> LaneConfig:
    main = others.get(HEAVY_LANE, others.get(MAIN_LANE, LaneConfig(concurrency=None, queue_timeout=None)))
    # IRI nodes (the form "command") do not report how much history they keep, so requests for old data may go to any of
    # them.
    reports_history = policy.form != "command"
    return replace(
        main,
        feature=LONGEST_HISTORY if reports_history else None,
        stateless=not reports_history,
        historic=(),
        partial=(),
        paged=(),
        dated=(),
        requested=(),
        state_indexed=(),
        oldest_first=(),
        methods=(),
        retry_statuses=(),
        blob_lists=(),
        transactions=(),
    )


def _methods_with_unlisted(policy: Policy) -> Iterator[tuple[str, Method]]:
    yield from policy.methods.items()
    if policy.default == "allow":
        yield UNLISTED, policy.unlisted


def _lane(policy: Policy, methods: Mapping[str, Method]) -> LaneConfig:
    first = next(iter(methods.values()))
    partial = {name: method.partial for name, method in methods.items() if method.history and method.partial}
    limits = policy.classes.get(first.class_, ClassLimits())
    return LaneConfig(
        concurrency=policy.lane_concurrency(first),
        queue_timeout=limits.queue_timeout,
        ordered=limits.ordered,
        stateless=first.class_ == "pow" or not any(method.sticky for method in methods.values()),
        once=not any(method.idempotent for method in methods.values()),
        feature=first.feature,
        retry_statuses=_retry_statuses(methods),
        blob_lists=tuple(name for name, method in methods.items() if method.blobs),
        feature_only=first.feature_only,
        methods=() if UNLISTED in methods else tuple(methods),
        historic=tuple(name for name, method in methods.items() if method.history or method.state_index),
        state_indexed=tuple(name for name, method in methods.items() if method.state_index),
        dated=tuple((name, methods[name].height or "") for name, each in partial.items() if each.dated),
        requested=tuple(
            (name, path.rpartition(".")[2], field)
            for name, each in partial.items()
            for path, field in each.fields.items()
            if methods[name].held_if and path not in (methods[name].held_if or ())
        ),
        partial=tuple(partial),
        paged=tuple(name for name, each in partial.items() if each.cursor),
        oldest_first=tuple(
            (name, method.oldest_first)
            for name, method in methods.items()
            if method.history and method.oldest_first
        ),
        transactions=tuple(name for name, method in methods.items() if method.is_resendable),
        streams=any(_may_stream(policy, name) for name in methods),
    )


def _retry_statuses(methods: Mapping[str, Method]) -> tuple[tuple[str, tuple[int, ...]], ...]:
    return tuple((name, method.retry_statuses) for name, method in methods.items() if method.retry_statuses)


def _may_stream(policy: Policy, method: str) -> bool:
    """True if the method's responses may be streams: server-sent events, or anything from the generic `http` kind,
    whose API is unknown."""
    return method == EVENTS_LANE or policy.kind == "http"


def _maps(policy: Policy, name: str, program: Mapping[str, str]) -> dict[str, dict[str, str]]:
    client = policy.client
    budget = policy.budget
    proxies = dict.fromkeys(client.trusted_proxies, PROXY)
    return {
        GUARD: dict(program),
        LIMITS: {
            f"{name}/ban/after": str(budget.ban_after or UNLIMITED),
            f"{name}/ban/seconds": str(budget.ban_seconds),
            "concurrent": str(client.max_concurrent or 0),
            "connections": str(client.max_connections or UNLIMITED),
            limit_key(name): str(client.max_subscriptions),
        },
        MESSAGES: {
            **{rule: response.line for rule, response in GATEWAY_RESPONSES.items()},
            **_cors_headers(policy, name),
        },
        policy_map("networks", name): _networks(policy),
        policy_map("proxies", name): {**ipv4_lookalikes(proxies), **proxies},
        policy_map("cors", name): _cors_origins(policy.cors),
    }


def _networks(policy: Policy) -> dict[str, str]:
    """Map each client network in the policy to "denied", "trusted" or "allowed". If the policy has an allowlist, all
    other addresses map to "closed"."""
    listed = {network: status for status, networks in policy.client.networks.items() for network in networks}
    if policy.client.allowed:
        return {"0.0.0.0/0": "closed", "::/0": "closed", **listed}
    return {**ipv4_lookalikes(listed), **listed}


def _cors_headers(policy: Policy, name: str) -> dict[str, str]:
    if policy.cors is None:
        return {}
    methods = ",".join(sorted(verb.upper() for verb in policy.head.http))
    headers = "*" if "*" in policy.cors.headers else ",".join(policy.cors.headers)
    return {
        f"{name}/cors/methods": methods,
        f"{name}/cors/headers": headers or "content-type",
        f"{name}/cors/age": str(policy.cors.max_age),
    }


def _cors_origins(cors: Cors | None) -> dict[str, str]:
    """Map a regex for each allowed CORS origin to the value of the Access-Control-Allow-Origin header. The value is `*`
    if all origins are allowed, and otherwise `\\0`, which echoes the request's origin."""
    if cors is None:
        return {}
    if "*" in cors.origins:
        return {".": "*"}
    return {f"^{'.*'.join(re.escape(part) for part in glob.split('*'))}$": "\\0" for glob in cors.origins}
