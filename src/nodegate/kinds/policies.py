"""The policy of each kind of node: the shipped defaults, overlaid with the operator's document."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache
from importlib import resources
from pathlib import Path

from nodegate.base.chains import JSON_RPC_DEFAULT
from nodegate.base.documents import Document, load, parse, validate
from nodegate.base.kind_files import KindFiles, active_kind_files, cached_per_files
from nodegate.base.plugins import package_of
from nodegate.errors import BadDocument
from nodegate.kinds import adapters, conventions_of
from nodegate.kinds.error_tables import merged_errors, sample_faults, with_shipped_errors
from nodegate.kinds.files.adapter import FileKind
from nodegate.policy.compatibility import (
    adapt_shipped,
    prefer_own_routes,
    without_closed_receipts,
    without_unwanted_subscriptions,
)
from nodegate.policy.document import Layered, LoadedPolicy, kind_of, merge, unset_faults
from nodegate.policy.values import Policy

FALLBACK_POLICY = ("nodegate.chains.http", "http.toml")
"""The fallback policy for kinds that ship none; it allows almost nothing."""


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
    """Read the policy file `name` of a package."""
    origin = "defaults" if package.startswith("nodegate.") else package
    text = (resources.files(package) / name).read_text(encoding="utf-8")
    document = _parse_shipped(text, file=f"{origin}/{name}")
    return Document(file=document.file, data={**document.data, "kind": kind}, lines=document.lines)


def load_policy(kind: str, operator: Document | Path | None = None) -> LoadedPolicy:
    """The shipped policy, overlaid with the operator's document or file. Raises BadDocument."""
    own = load(operator) if isinstance(operator, Path) else operator
    base = with_shipped_errors(_with_default_chain(default_document(kind), own), own)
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
    return replace(base, data={**base.data, "chain": default_document(JSON_RPC_DEFAULT).data["chain"]})


def _layered(kind: str, base: Document, own: Document) -> Layered:
    merged = {**merge(base.data, own.data), **merged_errors(base.data, own.data), "kind": kind}
    return Layered(file=own.file, data=merged, lines=own.lines, base=base)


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
