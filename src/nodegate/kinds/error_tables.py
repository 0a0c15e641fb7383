"""The shipped error tables, which are in files `errors.toml`, and how they combine with a policy's own entries."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from importlib import resources
from typing import Any

from nodegate.base.chains import JSON_RPC_DEFAULT, chain_file
from nodegate.base.documents import Document
from nodegate.errors import Fault
from nodegate.haproxy.guard.library import Guard
from nodegate.model.node_errors import ACCOUNT_LIMITS, CodedError
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.error_table import ErrorRule
from nodegate.policy.values import Policy

ERRORS = "errors"


def with_shipped_errors(base: Document, own: Document | None) -> Document:
    """Return a kind's default policy `base` with the built-in rules that classify nodes' JSON-RPC errors. A policy for
    another protocol is returned unchanged. `own` is the operator's policy file, if any."""
    layers = [each.data for each in (base, own) if each is not None]
    entries = base.data.get(ERRORS, chain_file(JSON_RPC_DEFAULT, "errors.toml")[ERRORS])
    if not any(each.get("form") == "jsonrpc" for each in layers) or not isinstance(entries, list):
        return base
    lines = base.lines
    # Drop the default policy's line numbers for its error rules. The operator's rules will be put before them, so
    # messages would point to the wrong lines.
    if own is not None and ERRORS in own.data:
        lines = {key: line for key, line in lines.items() if key[:1] != (ERRORS,)}
    return replace(base, data={**base.data, ERRORS: [*entries, *_common_table()]}, lines=lines)


def merged_errors(base: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"errors": rules}` with the operator's error rules (`own`) followed by the default ones (`base`), or {}
    if there are not two lists to combine. For any other list in a policy, the operator's replaces the default."""
    shipped = base.get(ERRORS)
    added = own.get(ERRORS)
    unset = own.get("unset")
    if not isinstance(shipped, list) or not isinstance(added, list):
        return {}
    if isinstance(unset, list) and ERRORS in unset:
        return {}
    return {ERRORS: [*added, *(entry for entry in shipped if entry not in added)]}


def sample_faults(policy: Policy, own: Document) -> list[Fault]:
    """Test the operator's error rules against the sample responses that they include. Return a fault for each sample
    that matches no rule, or a rule of another class. Raises GuardUnavailable."""
    entries = policy.errors[: len(own.data.get(ERRORS, ()))]
    samples = [(index, entry, entry.sample) for index, entry in enumerate(entries) if entry.sample]
    if not samples:
        return []
    guard = Guard(policy.kind, program_parts(policy))
    faults = []
    for index, entry, sample in samples:
        matched = guard.classify(sample.status, sample.response).entry
        path = (ERRORS, index, "sample")
        if matched is None:
            faults.append(own.fault(path, "it matches no entry"))
        elif matched != index and policy.errors[matched].class_ is not entry.class_:
            faults.append(own.fault(path, f"it matches another entry ({policy.errors[matched]})"))
    return faults


@cache
def coded_errors() -> tuple[CodedError, ...]:
    """Return the built-in error rules that apply to all JSON-RPC kinds and match by error code. Each says whether the
    error means that a provider is throttling."""
    entries = map(ErrorRule.model_validate, _common_table())
    return tuple(
        CodedError(codes=entry.code, messages=entry.message, is_throttling=entry.class_ in ACCOUNT_LIMITS)
        for entry in entries
        if entry.code and not entry.catch_all
    )


@cache
def _common_table() -> list[Any]:
    """The table that applies to all JSON-RPC kinds."""
    file = resources.files(__package__) / "errors.toml"
    return list(tomllib.loads(file.read_text(encoding="utf-8"))[ERRORS])
