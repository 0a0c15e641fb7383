"""The shipped error tables, which are in the folder `errors`, and how they combine with a policy's own entries."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from importlib import resources
from typing import Any

from nodegate.common.documents import Document
from nodegate.common.errors import Fault
from nodegate.common.model.node_errors import ACCOUNT_LIMITS, CodedError
from nodegate.core.policy.error_table import ErrorRule
from nodegate.core.policy.values import Policy
from nodegate.enforcement.program import program_parts
from nodegate.haproxy.guard.library import Guard

ERRORS = "errors"

COMMON = "common"
"""The table that applies to all JSON-RPC kinds."""

DEFAULT = "evm"
"""The table of the kind `evm`, which also applies to other JSON-RPC kinds whose policy has none."""


def with_shipped_errors(base: Document, own: Document | None) -> Document:
    """Add the shipped entries to the error table of a kind's JSON-RPC policy `base`. `own` is the operator's policy
    file, if any."""
    layers = [each.data for each in (base, own) if each is not None]
    entries = base.data.get(ERRORS, _table(DEFAULT))
    if not any(each.get("form") == "jsonrpc" for each in layers) or not isinstance(entries, list):
        return base
    lines = base.lines
    # The operator's entries come first in the merged list, so the base's line numbers would point to the wrong entries.
    if own is not None and ERRORS in own.data:
        lines = {key: line for key, line in lines.items() if key[:1] != (ERRORS,)}
    return replace(base, data={**base.data, ERRORS: [*entries, *_table(COMMON)]}, lines=lines)


def merged_errors(base: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """The key `errors` of a merged policy; empty unless both documents have it. Unlike other lists, the operator's list
    extends the shipped one instead of replacing it."""
    shipped = base.get(ERRORS)
    added = own.get(ERRORS)
    unset = own.get("unset")
    if not isinstance(shipped, list) or not isinstance(added, list):
        return {}
    if isinstance(unset, list) and ERRORS in unset:
        return {}
    return {ERRORS: [*added, *(entry for entry in shipped if entry not in added)]}


def sample_faults(policy: Policy, own: Document) -> list[Fault]:
    """Return an error for each of the operator's entries whose sample response is not classified as that entry says.
    Raises GuardUnavailable."""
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
    """The entries of the common table that match by error code, each with whether it means that a provider is
    throttling."""
    entries = map(ErrorRule.model_validate, _table(COMMON))
    return tuple(
        CodedError(codes=entry.code, messages=entry.message, is_throttling=entry.class_ in ACCOUNT_LIMITS)
        for entry in entries
        if entry.code and not entry.catch_all
    )


@cache
def _table(name: str) -> list[Any]:
    file = resources.files("nodegate.nodes.kinds") / ERRORS / f"{name}.toml"
    return list(tomllib.loads(file.read_text(encoding="utf-8"))[ERRORS])
