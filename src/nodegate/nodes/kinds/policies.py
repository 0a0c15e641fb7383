"""The policy of each kind of node: the shipped defaults, overlaid with the operator's document."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import lru_cache
from importlib import resources
from pathlib import Path
from typing import Any

from nodegate.common.documents import Document, load, parse, validate
from nodegate.common.errors import BadDocument
from nodegate.common.kind_files import KindFiles, active_kind_files, cached_per_files
from nodegate.common.kind_names import package_of
from nodegate.core.policy.compatibility import (
    adapt_shipped,
    prefer_own_routes,
    without_closed_receipts,
    without_unwanted_subscriptions,
)
from nodegate.core.policy.document import Layered, LoadedPolicy, kind_of, merge, unset_faults
from nodegate.core.policy.values import Policy
from nodegate.nodes.kinds import adapters, conventions_of
from nodegate.nodes.kinds.error_tables import merged_errors, sample_faults, with_shipped_errors
from nodegate.nodes.kinds.files.adapter import FileKind

FALLBACK_POLICY = ("nodegate.nodes.kinds", "http.toml")
"""The fallback policy for kinds that ship none; it allows almost nothing."""

_RELEASED = resources.files(__package__) / "data/released.toml"

BUDGETS: Mapping[str, tuple[int, int]] = {"beacon": (6000, 24_000), "http": (2000, 6000)}
"""Fallback rate limits by kind, in cost units per 10 s and per minute. If an operator's policy sets only one of the two
limits, the other is taken from here."""
DEFAULT_BUDGET = (6000, 18_000)


def default_document(kind: str) -> Document:
    """Return the default policy document of `kind`, or that of the kind `http` if it has none. Raises BadDocument,
    naming the package that provides the kind."""
    if isinstance(adapter := adapters().get(kind), FileKind):
        return adapter.policy
    resource = conventions_of(kind).policy
    try:
        return _shipped(kind, *(resource or FALLBACK_POLICY))
    except BadDocument:
        raise
    except Exception as error:  # whatever a plug-in has put there
        message = f"the package {package_of(kind)} has no policy there: {type(error).__name__}: {error}"
        raise BadDocument.at(str(resource), message) from error


def closed_policy(kind: str) -> LoadedPolicy:
    """The fallback policy, which allows almost nothing, for a kind without a usable one."""
    base = _shipped(kind, *FALLBACK_POLICY)
    return LoadedPolicy(policy=validate(Policy, base), document=base)


_parse_shipped = lru_cache(parse)
"""Parses a built-in policy file. It is cached, because these files are long and are needed each time a policy is
loaded."""


def _shipped(kind: str, package: str, name: str) -> Document:
    """Read the policy file `name` of a package. A built-in one is in the folder of its kind."""
    folder = resources.files(package)
    origin = package
    if package == FALLBACK_POLICY[0]:
        folder /= name.removesuffix(".toml")
        origin = "defaults"
    document = _parse_shipped((folder / name).read_text(encoding="utf-8"), file=f"{origin}/{name}")
    return Document(file=document.file, data={**document.data, "kind": kind}, lines=document.lines)


def load_policy(kind: str, operator: Document | Path | None = None) -> LoadedPolicy:
    """The shipped policy, overlaid with the operator's document or file. Raises BadDocument."""
    own = load(operator) if isinstance(operator, Path) else operator
    return _overlaid(kind, default_document(kind), own)


def released_policy(kind: str, operator: Document | None) -> Policy | None:
    """Return the policy that release 0.8.0 would build from the operator's document, using that release's defaults.
    Return None if the kind's defaults have not changed since, or if the document is invalid with the old ones."""
    reversal = _parse_shipped(_RELEASED.read_text(encoding="utf-8"), file=_RELEASED.name).data.get(kind)
    if reversal is None:
        return None
    base = default_document(kind)
    data = merge(base.data, reversal)
    if added := data.pop("added_errors", ()):
        data["errors"] = [each for each in data["errors"] if each.get("source") not in added]
    try:
        return _overlaid(kind, replace(base, data=data), operator).policy
    except BadDocument:
        return None


def _overlaid(kind: str, base: Document, own: Document | None) -> LoadedPolicy:
    base = with_shipped_errors(_with_default_chain(base, own), own)
    if own is None:
        return LoadedPolicy(policy=validate(Policy, base), document=base)
    if "kind" in own.data and kind_of(own) != kind:
        message = f"this policy is for {own.data['kind']!r}, not for {kind!r}"
        raise BadDocument([own.fault(("kind",), message)])
    if faults := unset_faults(own, base.data):
        raise BadDocument(faults)
    base = replace(base, data=without_unwanted_subscriptions(base.data, own.data))
    base = replace(base, data=without_closed_receipts(base.data, own.data))
    document = _layered(kind, base, own)
    # Validate before the default methods inherit the operator's values, so that an invalid value is reported only once.
    policy = validate(Policy, document)
    if (adapted := adapt_shipped(base.data, own.data)) != base.data:
        document = _layered(kind, replace(base, data=adapted), own)
        policy = validate(Policy, document)
    if faults := sample_faults(policy, own):
        raise BadDocument(faults)
    return LoadedPolicy(policy=prefer_own_routes(policy, base.data, own.data), document=document)


def _with_default_chain(base: Document, own: Document | None) -> Document:
    """Return the default policy `base`, with the `[chain]` table of the kind `evm` added if it is for JSON-RPC and
    neither it nor the operator's policy `own` has one. Policies that predate that table rely on EVM's values."""
    layers = [each.data for each in (base, own) if each is not None]
    if any("chain" in each for each in layers) or not any(each.get("form") == "jsonrpc" for each in layers):
        return base
    return replace(base, data={**base.data, "chain": default_document("evm").data["chain"]})


def _layered(kind: str, base: Document, own: Document) -> Layered:
    merged = {**merge(base.data, own.data), **merged_errors(base.data, own.data), "kind": kind}
    has_own_policy = conventions_of(kind).policy or isinstance(adapters().get(kind), FileKind)
    budget_kind = kind if has_own_policy else "http"
    budget = BUDGETS.get(budget_kind, DEFAULT_BUDGET)
    return Layered(file=own.file, data=_with_both_windows(merged, budget), lines=own.lines, base=base)


@cached_per_files
def shipped_policy(kind: str, _: KindFiles) -> Policy:
    """Return the default policy of `kind`, without any operator's changes. The second argument is only a cache key.
    Raises BadDocument."""
    return load_policy(kind).policy


def idempotent_methods(kind: str) -> frozenset[str]:
    """Methods that the shipped policy of `kind` allows to be retried on another node, for pools without a policy.
    Methods with a `feature` are excluded: only a policy can route them to suitable nodes."""
    return _idempotent_methods(kind, active_kind_files())


@cached_per_files
def _idempotent_methods(kind: str, files: KindFiles) -> frozenset[str]:
    try:
        methods = shipped_policy(kind, files).methods
    except BadDocument:
        return frozenset()
    return frozenset(name for name, method in methods.items() if method.idempotent and method.feature is None)


def _with_both_windows(data: Mapping[str, Any], default_budget: tuple[int, int]) -> dict[str, Any]:
    """Return the policy `data` with complete rate limits. Where a client's or API key's limit sets only one of
    `per_10s` and `per_1m`, the other is filled in: for a key from the client limit, otherwise from `default_budget`."""

    def complete(table: Any, others: Mapping[str, Any]) -> Any:
        windows = {"per_10s": default_budget[0], "per_1m": default_budget[1], **others}
        if not isinstance(table, Mapping) or not windows.keys() & table.keys():
            return table
        return {**windows, **table}

    budget = complete(data.get("budget", {}), {})
    keys = data.get("keys", {})
    shared = {name: budget[name] for name in ("per_10s", "per_1m") if name in budget}
    if isinstance(keys, Mapping):
        keys = {name: complete(key, shared) for name, key in keys.items()}
    return {**data, "budget": budget, "keys": keys}
