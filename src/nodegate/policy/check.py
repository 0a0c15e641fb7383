"""Policy validation: finds rules that are unsatisfiable, contradictory, shadowed or insecure. Pure.

Errors block an apply, warnings do not. Each finding points to a file, line and key.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from enum import StrEnum

from nodegate.base.chains import has_trait
from nodegate.base.net.origins import can_match
from nodegate.errors import BadDocument, Fault
from nodegate.policy.controls import exposures, needs_named_key
from nodegate.policy.document import LoadedPolicy
from nodegate.policy.patterns import PathRule, parse_path
from nodegate.policy.tunnels import UNCHECKED
from nodegate.policy.values import MAX_INSPECTED_BODY_BYTES, ArgRule, ItemRule, Method, Policy

KeyPath = tuple[str | int, ...]
RawFinding = tuple["Level", KeyPath, str]

MAX_WEBSOCKET_BATCH = 1000
"""The most calls per batch (`body.max_batch`) that a policy with WebSockets may allow. The relay must hold all
responses to a WebSocket's batch in memory, to match them to its calls."""

_NUMBERS = frozenset({"integer", "quantity"})
_TYPES_WITH_BOUNDS = _NUMBERS | {"any", "block", "decimal", "duration"}


class Level(StrEnum):
    ERROR = "error"
    WARNING = "warning"


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyFinding(Fault):
    level: Level


def check(loaded: LoadedPolicy) -> tuple[PolicyFinding, ...]:
    """Validate a policy, and return all its errors and warnings, errors first."""
    found = [each for rule in _RULES for each in rule(loaded.policy)]
    findings = [
        PolicyFinding(level=level, **asdict(loaded.document.fault(key, text))) for level, key, text in found
    ]
    return tuple(sorted(findings, key=lambda finding: (finding.level, finding.key)))


def require_valid(loaded: LoadedPolicy) -> tuple[PolicyFinding, ...]:
    """Validate a policy, and return its warnings. Raises BadDocument with all errors, if there are any."""
    findings = check(loaded)
    if errors := [finding for finding in findings if finding.level is Level.ERROR]:
        raise BadDocument(errors)
    return findings


def _error(key: KeyPath, text: str) -> RawFinding:
    return Level.ERROR, key, text


def _warning(key: KeyPath, text: str) -> RawFinding:
    return Level.WARNING, key, text


def _open_methods(policy: Policy) -> Iterable[tuple[str, Method]]:
    return ((name, method) for name, method in policy.methods.items() if not method.deny)


def _open_and_unlisted(policy: Policy) -> Iterable[tuple[KeyPath, Method]]:
    yield from ((("methods", name), method) for name, method in _open_methods(policy))
    yield ("unlisted",), policy.unlisted


def _arguments(policy: Policy) -> Iterable[RawFinding]:
    for name, method in _open_methods(policy):
        for path, rule in method.args.items():
            key: KeyPath = ("methods", name, "args", path)
            yield from _argument(key, rule)
            for parent in method.args:
                if path.startswith(f"{parent}.") and method.args[parent].forbidden:
                    yield _error(key, f"never checked, because {parent} is forbidden")


def _argument(key: KeyPath, rule: ArgRule) -> Iterable[RawFinding]:
    if rule.required and rule.forbidden:
        yield _error(key, "is both required and forbidden: the method could never be called")
    yield from _bounds(key, rule, "min", "max")
    if (rule.min is not None or rule.max is not None) and rule.type not in _TYPES_WITH_BOUNDS:
        yield _error(
            (*key, "type"),
            f"min and max need type integer, decimal, quantity, duration, block or any, not {rule.type}",
        )
    yield from _bounds(key, rule, "min_items", "max_items")
    lists = rule.min_items is not None or rule.max_items is not None or rule.items is not None
    if lists and not rule.single and rule.type not in {"any", "array"}:
        yield _error((*key, "type"), f"rules on items need type array, not {rule.type}")
    if rule.fields is not None and rule.type not in {"any", "object"}:
        yield _error((*key, "type"), f"fields need type object or any, not {rule.type}")
    if rule.forbidden and rule != ArgRule(forbidden=True, required=rule.required):
        yield _warning(key, "is forbidden, so its other rules have no effect; forbidden = false allows it")
    if (rule.type == "array" or lists) and rule.max_items is None and not rule.forbidden:
        yield _warning(key, "the list has no max_items: only the body size limits it")
    yield from _string_rules(key, rule)
    if rule.items is not None:
        yield from _string_rules((*key, "items"), rule.items)


def _bounds(key: KeyPath, rule: ItemRule, lower: str, upper: str) -> Iterable[RawFinding]:
    low = getattr(rule, lower)
    high = getattr(rule, upper)
    if low is not None and high is not None and low > high:
        yield _error((*key, lower), f"{lower} {low} is greater than {upper} {high}")


def _string_rules(key: KeyPath, rule: ItemRule) -> Iterable[RawFinding]:
    yield from _bounds(key, rule, "min_length", "max_length")
    has_string_rules = rule.pattern is not None or rule.min_length is not None or rule.max_length is not None
    if has_string_rules and rule.type in {"integer", "boolean", "array", "object"}:
        yield _error((*key, "type"), f"lengths and patterns need a string, not {rule.type}")


def _limits(policy: Policy) -> Iterable[RawFinding]:
    for name, method in _open_methods(policy):
        key: KeyPath = ("methods", name)
        if method.class_ == "pow" and not method.rate_overall.bounded:
            yield _error((*key, "rate_overall"), "proof of work needs a limit for all clients together")
        if method.class_ == "pow" and policy.lane_concurrency(method) is None:
            yield _error(
                (*key, "concurrency"), "proof of work needs a concurrency limit: it uses whole cores"
            )
        if not _is_rate_limited(method) and not method.cost.base:
            yield _warning((*key, "cost"), "a call may cost nothing, so its client would count as idle")
        for path in method.cost.per_value:
            if not _is_number(method.args.get(path)):
                text = f"{path} may be a non-numeric value, which costs nothing: give it a type or a max"
                yield _warning((*key, "cost", "per_value", path), text)
        if _is_rate_limited(method) and method.batch:
            yield _warning((*key, "batch"), "a batch counts once towards a rate limit; set batch = false")


def _quorums(policy: Policy) -> Iterable[RawFinding]:
    for key, method in _open_and_unlisted(policy):
        if method.quorum > 1 and (policy.form != "jsonrpc" or not method.idempotent or method.subscription):
            yield _error((*key, "quorum"), "only idempotent JSON-RPC methods can go to several nodes")
    for name, api_key in policy.keys.items():
        if api_key.quorum > 1 and policy.form != "jsonrpc":
            yield _error(("keys", name, "quorum"), "only JSON-RPC calls can go to several nodes")


def _preferences(policy: Policy) -> Iterable[RawFinding]:
    for key, method in _open_and_unlisted(policy):
        if method.preferring_words and policy.form != "rest":
            yield _error((*key, "prefer_trusted"), "only a REST method takes a list of words; use true")
        if method.prefer_trusted and (method.subscription or method.token):
            yield _error((*key, "prefer_trusted"), "it has no effect with subscription or token")


def _error_table(policy: Policy) -> Iterable[RawFinding]:
    if policy.form == "jsonrpc":
        return
    if policy.errors:
        yield _error(
            ("errors",), "only JSON-RPC errors are matched; other responses are classified by status"
        )
    for name, method in _open_methods(policy):
        if method.resend:
            yield _error(("methods", name, "resend"), "only JSON-RPC calls are resent")


def _is_number(rule: ArgRule | None) -> bool:
    """True if the policy treats an argument as a number: it has a numeric type, or the type `any` with a `min`,
    `max` or `clamped_at`."""
    if rule is None:
        return False
    bounded = rule.min is not None or rule.max is not None or rule.clamped_at is not None
    return rule.type in _NUMBERS or (rule.type == "any" and bounded)


def _is_rate_limited(method: Method) -> bool:
    return method.rate.bounded or method.rate_overall.bounded


def _unreachable(policy: Policy) -> Iterable[RawFinding]:
    """Report rate limits that can never be reached, and costs that no client can afford."""
    budget = min((limit for limit in (policy.budget.per_10s, policy.budget.per_1m) if limit), default=None)
    for name, method in _open_methods(policy):
        key: KeyPath = ("methods", name)
        for window in ("per_10s", "per_1m"):
            client = getattr(method.rate, window)
            overall = getattr(method.rate_overall, window)
            if client is not None and overall is not None and client > overall:
                yield _warning(
                    (*key, "rate"), f"never reached: the limit for all clients, {overall}, is lower"
                )
        if method.cost.base > policy.body.max_cost:
            yield _error(
                (*key, "cost"), f"costs more than body.max_cost {policy.body.max_cost}: never allowed"
            )
        elif budget is not None and method.cost.base > budget:
            yield _error((*key, "cost"), f"costs more than the budget of {budget}: never allowed")


def _open_access(policy: Policy) -> Iterable[RawFinding]:
    forbidden = [
        ("methods", name)
        for name, method in _open_methods(policy)
        if method.class_ == "admin" and not method.token and not needs_named_key(policy, name)
    ]
    for key in forbidden:
        yield _error(
            key,
            "an admin method is open: deny it, require a node token, or require API keys and list it in one of them",
        )
    yield from (_warning(each.key, each.effect) for each in exposures(policy) if each.key not in forbidden)
    if policy.default == "allow":
        yield _warning(("default",), "unlisted methods are allowed")
        if policy.form == "rest":
            yield _error(("default",), "unlisted REST paths cannot be allowed; list /**")
    if policy.has_tunnel:
        yield _warning(("head", "websocket"), UNCHECKED)
    for field, effect in _FOR_EVERYBODY.items():
        for network in getattr(policy.client, field):
            if ipaddress.ip_network(network).prefixlen == 0:
                yield _error(("client", field), f"{network} {effect}")


_FOR_EVERYBODY = {
    "trusted_proxies": "trusts every client's X-Forwarded-For",
    "trusted": "exempts everybody from the limits",
    "local": "lets everybody call restricted methods",
}
"""For each list of networks in a policy's `[client]` table, the error text if it contains all addresses (a /0)."""


def _networks(policy: Policy) -> Iterable[RawFinding]:
    seen: dict[str, str] = {}
    for field in ("denied", "trusted", "allowed"):
        for network in getattr(policy.client, field):
            if network in seen:
                yield _error(("client", field), f"{network} is in {seen[network]} already")
            seen[network] = field


def _keys(policy: Policy) -> Iterable[RawFinding]:
    if policy.client.key_required and not any(not key.disabled for key in policy.keys.values()):
        yield _warning(
            ("client", "key_required"), "the policy has no key, so clients need one from `nodegate keys add`"
        )
    hashes: dict[str, str] = {}
    for name, key in policy.keys.items():
        if key.hash in hashes:
            yield _error(("keys", name, "hash"), f"is the same key as {hashes[key.hash]}")
        hashes.setdefault(key.hash, name)
        for method in key.methods or ():
            listed = policy.methods.get(method)
            if (listed is None and policy.default == "deny") or (listed is not None and listed.deny):
                yield _warning(("keys", name, "methods"), f"{method} is not served, with a key or without")


def _cached(policy: Policy) -> Iterable[RawFinding]:
    for name, method in _open_methods(policy):
        if method.cache and not policy.is_read(method):
            yield _warning(("methods", name, "cache"), "has no effect: only reads are cached")
        if method.epoch_cache and not has_trait(policy.kind, "epoch_cache"):
            yield _warning(
                ("methods", name, "epoch_cache"), "has no effect: only the kind rebased has such epochs"
            )
        if method.persist and policy.persisted(method) is None:
            yield _warning(
                ("methods", name, "persist"), "has no effect: only idempotent reads from one node are cached"
            )
        for key in ("block", "state", "blocks", "receipts"):
            path = getattr(method, key)
            if path is not None and policy.form != "rest" and not _has_rule(method, path):
                yield _warning(("methods", name, key), f"there is no rule for an argument {path}")
        for key in ("persist_if", "persist_depth"):
            if getattr(method, key) and (not method.persist or policy.form != "jsonrpc"):
                yield _error(("methods", name, key), "needs persist, and the form jsonrpc")


def _has_rule(method: Method, path: str) -> bool:
    return any(each in method.args for each in (path.partition(".")[0], *method.spellings(path)))


def _chain(policy: Policy) -> Iterable[RawFinding]:
    is_decimal = policy.chain.is_decimal
    for name, method in _open_methods(policy):
        key: KeyPath = ("methods", name)
        if method.hash and not (policy.monotonic and policy.monotonic.hash):
            yield _warning((*key, "hash"), "has no effect without monotonic.hash")
        if is_decimal and method.range is not None and method.range.split is not None:
            yield _error((*key, "range", "split"), "only ranges of hexadecimal heights can be split")
        names = [each for parameter in method.params for each in parameter.split("|")]
        if len(set(names)) < len(names):
            yield _error((*key, "params"), "names an argument twice")
        if method.params and policy.form != "jsonrpc":
            yield _error((*key, "params"), "only JSON-RPC calls have positional arguments")


def _routing(policy: Policy) -> Iterable[RawFinding]:
    for name, method in policy.methods.items():
        if method.retry_statuses and not method.idempotent:
            yield _error(("methods", name, "retry_statuses"), "only idempotent calls are retried")
        if method.not_found and method.lookup is False and not method.search_height:
            yield _warning(("methods", name, "not_found"), "has no effect without lookup")
        if method.registrations and not has_trait(policy.kind, "registrations"):
            yield _error(("methods", name, "registrations"), "only beacon nodes have validator registrations")
        if method.blobs is not None and not (has_trait(policy.kind, "blobs") and method.blobs.isdecimal()):
            yield _error(("methods", name, "blobs"), "must be the number of a path segment of the beacon API")
        key = ("methods", name, "feature_only")
        if method.feature_only and method.feature is None:
            yield _error(key, "needs a feature")
        elif method.feature_only and (method.nodes > 1 or method.history):
            yield _error(key, "cannot be combined with nodes or history, which send the call to any node")


def _incomplete_results(policy: Policy) -> Iterable[RawFinding]:
    for name, method in policy.methods.items():
        for setting in ("compare_heads", "partial", "fill", "state_index"):
            if getattr(method, setting) and policy.form != "jsonrpc":
                yield _error(("methods", name, setting), "needs the form jsonrpc")
        for setting in ("since", "live"):
            if getattr(method, setting) and not any(each.history for each in policy.methods.values()):
                yield _warning(("methods", name, setting), "has no effect without history")
        if method.oldest_first and policy.form != "rest":
            yield _error(("methods", name, "oldest_first"), "needs the form rest")
        if method.compare_heads and policy.monotonic is None:
            yield _warning(("methods", name, "compare_heads"), "has no effect without the table monotonic")
        if method.fill is not None and method.fill.method not in policy.methods:
            yield _warning(("methods", name, "fill", "method"), "names no method, so nothing is fetched")


def _related_methods(policy: Policy) -> Iterable[RawFinding]:
    for name, method in _open_methods(policy):
        key: KeyPath = ("methods", name)
        for field in ("variant", "unsubscribe"):
            other = getattr(method, field)
            if other is not None and (other not in policy.methods or policy.form != "jsonrpc"):
                yield _error((*key, field), f"{other} is not a JSON-RPC method of this policy")
        if method.unsubscribe and not (
            method.subscription and policy.method(method.unsubscribe).subscription
        ):
            yield _error((*key, "unsubscribe"), f"needs subscription = true here and in {method.unsubscribe}")
        if method.once and not method.subscription:
            yield _error((*key, "once"), "needs subscription = true")
        if method.search_height and not (method.blocks or method.receipts):
            yield _error((*key, "search_height"), "needs blocks or receipts, which name the query")
        if method.encoded_slash and policy.form != "rest":
            yield _error((*key, "encoded_slash"), "only REST methods have paths")


def _transports(policy: Policy) -> Iterable[RawFinding]:
    if policy.head.websocket and policy.body.max_batch > MAX_WEBSOCKET_BATCH:
        yield _error(("body", "max_batch"), f"can be at most {MAX_WEBSOCKET_BATCH} with head.websocket")
    if policy.form != "rest":
        return
    for name, method in _open_methods(policy):
        if not set(method.http) & set(policy.head.http):
            yield _warning(("methods", name, "http"), "never reached: head.http has none of these")


def _headers(policy: Policy) -> Iterable[RawFinding]:
    for name, rule in policy.head.headers.items():
        if rule.required and rule.forbidden:
            yield _error(("head", "headers", name), "is both required and forbidden: no request could pass")
    if policy.head.url_calls and not _takes_named_calls_at_root(policy):
        yield _error(
            ("head", "url_calls"), 'needs the form jsonrpc, body.named_params, and "/" in head.paths'
        )
    if "*" in policy.head.user_agents_denied:
        yield _error(("head", "user_agents_denied"), "* denies everybody")
    if any(not pattern.strip("*") for pattern in policy.body.denied):
        yield _error(("body", "denied"), "a pattern of only * denies everybody")
    read = (
        policy.form != "rest"
        or policy.body.denied
        or any(each.without_pow for each in policy.methods.values())
    )
    if read and policy.body.max_bytes > MAX_INSPECTED_BODY_BYTES:
        yield _error(
            ("body", "max_bytes"), f"the guard reads bodies of up to {MAX_INSPECTED_BODY_BYTES} bytes"
        )


def _origins(policy: Policy) -> Iterable[RawFinding]:
    for origin in policy.cors.origins if policy.cors else ():
        if " " in origin:
            yield _error(("cors", "origins"), f"{origin!r} has a space: list each origin separately")
        elif not can_match(origin):
            advice = "write the page's scheme and host, without a path or default port, such as https://app.example.org"
            yield _warning(("cors", "origins"), f"{origin!r} matches no browser's origin: {advice}")


def _takes_named_calls_at_root(policy: Policy) -> bool:
    return policy.form == "jsonrpc" and policy.body.named_params and "/" in policy.head.paths


def _shadows(policy: Policy) -> Iterable[RawFinding]:
    """Report REST paths shadowed by an earlier path, and methods whose names differ only by case."""
    folded: dict[str, str] = {}
    for name in policy.methods:
        if (other := folded.setdefault(name.lower(), name)) != name:
            yield _warning(
                ("methods", name), f"differs from {other} only by case; some nodes treat them as the same"
            )
    if policy.form != "rest":
        for name, method in policy.methods.items():
            if method.path is not None:
                yield _warning(("methods", name, "path"), f"paths have no effect in the form {policy.form}")
        return
    # Skip the methods for IOTA blocks without proof of work. The guard selects them by the request's body instead of
    # its path, so no earlier path can shadow them.
    by_body = {method.without_pow for method in policy.methods.values()}
    rules = [
        (name, method, parse_path(method.path or "/"))
        for name, method in policy.methods.items()
        if name not in by_body
    ]
    rules.sort(key=lambda each: not each[2].literal)
    for number, (name, method, rule) in enumerate(rules):
        for earlier, before, covering in rules[:number]:
            if set(method.http) <= set(before.http) and covers(covering, rule):
                yield _error(("methods", name, "path"), f"never reached: {earlier} matches these paths first")


def covers(wide: PathRule, narrow: PathRule) -> bool:
    """True if every path that matches `narrow` also matches `wide`."""
    if len(wide.segments) > len(narrow.segments):
        return False
    if not wide.rest and (narrow.rest or len(wide.segments) < len(narrow.segments)):
        return False
    for over, under in zip(wide.segments, narrow.segments, strict=False):
        if over.literal is not None:
            if over.literal != under.literal:
                return False
        elif over.atoms is not None and over.atoms != under.atoms:
            return False
    return True


_RULES: tuple[Callable[[Policy], Iterable[RawFinding]], ...] = (
    _arguments,
    _limits,
    _quorums,
    _preferences,
    _error_table,
    _unreachable,
    _open_access,
    _networks,
    _keys,
    _cached,
    _chain,
    _routing,
    _incomplete_results,
    _related_methods,
    _transports,
    _headers,
    _origins,
    _shadows,
)
