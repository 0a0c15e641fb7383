"""Compiles a policy into a "program": the entries of an HAProxy map that the guard (the native firewall library) reads.
Pure.

Each entry is a JSON string. Its key contains the program's version, which is a digest of all entries. The entries are
published atomically in one map transaction. If the guard cannot find all entries of a new version, it keeps its current
version. Patterns and messages are hex-encoded, so that no entry needs escaping.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import msgspec

from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES, MAX_HISTORY_BYTES, MAX_TRANSACTIONS
from nodegate.haproxy.contract.result_rules import Argument, FillRule, ResultRules, TypeEntries
from nodegate.haproxy.contract.url_calls import Encoding
from nodegate.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.model.lanes import ARCHIVE_LANE, BLOCKS_LANE, RECEIPTS_LANE
from nodegate.policy.controls import reserved_methods
from nodegate.policy.error_table import ErrorRule, in_matching_order
from nodegate.policy.patterns import Atom, Segment, parse_path, parse_pattern
from nodegate.policy.quorum import is_comparable
from nodegate.policy.reasons import (
    RULES,
    describe_any_of,
    describe_arg,
    describe_range,
    format_arg_path,
    status_of,
)
from nodegate.policy.values import (
    CLASS_ORDER,
    UNLISTED,
    ArgRule,
    BlockRequest,
    ItemRule,
    Method,
    Partial,
    Policy,
)

SMALL_BODY_BYTES = 6144
"""Size of a request body that always fits into HAProxy's buffer, even beside the largest request head."""


def request_buffer_bytes(policy: Policy) -> int:
    """The size, in bytes, that HAProxy's buffer needs for the head and body of a request. For a REST API, the buffer
    must also fit a response that is fetched from another node because the first one lacked old data."""
    reads = (method.history and "get" in method.http for method in policy.methods.values())
    history_bytes = MAX_HISTORY_BYTES if policy.form == "rest" and any(reads) else 0
    head = policy.head
    return max(
        MAX_BUFFERED_BYTES, head.max_bytes + max(SMALL_BODY_BYTES, head.max_url_bytes or 0), history_bytes
    )


def guard_entries(
    policy: Policy, name: str | None = None, keyless_pools: Sequence[str] | None = None
) -> dict[str, str]:
    """Compile `policy` into the HAProxy map entries that the guard (the native firewall library) reads.

    The key NAME has the value `VERSION COUNT`. The keys NAME/VERSION/0 to NAME/VERSION/COUNT-1 each have a JSON string.
    VERSION is a digest of the whole policy, including the limits and lists that are not in these entries. If
    `keyless_pools` is given, only those pools may be used without an API key.
    """
    name = name or policy.kind
    parts = program_parts(policy, keyless_pools)
    version = hashlib.sha256("\n".join([*parts, policy.model_dump_json()]).encode()).hexdigest()[:16]
    entries = {f"{name}/{version}/{number}": text for number, text in enumerate(parts)}
    return {name: f"{version} {len(parts)}", **entries}


def program_parts(policy: Policy, keyless_pools: Sequence[str] | None = None) -> list[str]:
    return [json.dumps(part, separators=(",", ":")) for part in _parts(policy, keyless_pools)]


def milliseconds(seconds: float) -> int:
    """Whole milliseconds, at least one."""
    return max(1, round(seconds * 1000))


def _parts(policy: Policy, keyless_pools: Sequence[str] | None) -> Iterable[dict[str, Any]]:
    head = policy.head
    body = policy.body
    client = policy.client
    yield {
        "t": "base",
        "form": policy.form,
        "allow": policy.default == "allow",
        "cors": policy.cors is not None,
        "http": head.http,
        "paths": [_path(path) for path in head.paths],
        "query": head.query,
        "head_bytes": head.max_bytes,
        "url_bytes": head.max_url_bytes,
        "websocket": head.websocket,
        "url_calls": head.url_calls,
        "agents": [_glob(pattern) for pattern in head.user_agents_denied],
        "body_bytes": body.max_bytes,
        "unsized_bytes": MAX_UNSIZED_BODY_BYTES,
        "room": request_buffer_bytes(policy),
        "depth": body.max_depth,
        "values": body.max_values,
        "denied": [_glob(pattern) for pattern in body.denied],
        "named": body.named_params,
        "jsonrpc_1": body.jsonrpc_1,
        "basic_auth": head.basic_auth,
        "sized": head.sized_responses,
        "batch": body.max_batch,
        "split": int(body.split_batches),
        "cost": body.max_cost,
        "archive_lane": ARCHIVE_LANE,
        "blocks_lane": BLOCKS_LANE,
        "receipts_lane": RECEIPTS_LANE,
        "monotonic": _monotonic(policy),
        "describes_blocks": policy.describes_blocks,
        "decimal": policy.chain.is_decimal,
        "block_call": _block_call(policy.chain.block_request),
        "logs_method": policy.chain.logs_method,
        "pruned_results": [_hex(text) for text in policy.chain.pruned_results] or None,
        "await_writes": policy.chain.await_writes,
        "encoded_slashes": any(method.encoded_slash for method in policy.methods.values()),
        "answers": policy.cache.max_answers,
        "answer_bytes": policy.cache.max_bytes,
    }
    rules = {
        "reserved": reserved_methods(policy),
        "proxies": client.trusted_proxies,
        "key_required": client.key_required,
        "ban_after": policy.budget.ban_after,
        **client.networks,
    }
    if keyless_pools is not None:
        rules["keyless_pools"] = sorted(keyless_pools)
    yield {"t": "client", **rules, "local": client.local, "numbers": _account_limits(policy, None)}
    for name, key in policy.keys.items():
        if not key.disabled:
            identity = {"name": name, "hash": key.hash, "methods": key.methods, "quorum": key.quorum}
            limits = {"numbers": _account_limits(policy, name), "has_rate_limit": key.bounded}
            yield {"t": "key", **identity, **limits, "trusted_only": key.trusted_only}
    for name, rule in RULES.items():
        refusal = {"status": status_of(name, policy.form), "code": rule.code, "say": _hex(rule.text)}
        yield {"t": "text", "rule": name, **refusal}
    for name, header in head.headers.items():
        yield {
            "t": "header",
            "name": name,
            "required": header.required,
            "forbidden": header.forbidden,
            "except": header.except_methods,
            "bytes": header.max_length,
            "atoms": _atoms(header.pattern),
        }
    for name, method in policy.methods.items():
        yield {"t": "method", **_method(policy, name, method)}
    yield {"t": "unlisted", **_method(policy, UNLISTED, policy.unlisted)}
    for index, entry in in_matching_order(policy.errors):
        yield from _error_parts(index, entry)


def _error_parts(index: int, entry: ErrorRule) -> Iterable[dict[str, Any]]:
    """Compile a rule that classifies node errors into map entries, one for each pattern in `entry.data`. A rule without
    such patterns gets one entry with an empty pattern, which matches any data."""
    for data in entry.data or [""]:
        yield {
            "t": "error",
            "index": index,
            "class": entry.class_,
            "codes": entry.code,
            "status": entry.status,
            "messages": [_hex(_ascii_lower(pattern)) for pattern in entry.message],
            "data": _hex(_ascii_lower(data)),
            "catch_all": entry.catch_all,
        }


def _ascii_lower(text: str) -> str:
    return text.encode().lower().decode()


def _monotonic(policy: Policy) -> dict[str, Any] | None:
    table = policy.monotonic
    if table is None:
        return None
    return {"ask": table.ask, "height": _block_fields(policy, table.height, table.hash)}


def _block_fields(policy: Policy, height: str | None, block_hash: str | None) -> str | None:
    """Tell the native guard where a response states its block's height and hash. The result is `HEIGHT`, `HEIGHT;`,
    `HEIGHT;HASH` or `@HEADER`, in the syntax that `read` in shown_block.zig parses. None if the response has no
    height."""
    if policy.monotonic is not None and policy.monotonic.header is not None:
        return f"@{policy.monotonic.header}"
    if height is None or not policy.describes_blocks:
        return height
    # Leave out the hash field unless the policy can also read a hash when it asks a node for its latest block. Once the
    # guard has seen a hash from a node, it needs one in every such reply from that node.
    if block_hash is None or policy.monotonic is None or policy.monotonic.hash is None:
        return f"{height};"
    return f"{height};{block_hash}"


def _block_call(request: BlockRequest | None) -> dict[str, str] | None:
    if request is None or request.height is None:
        return None
    call = {"jsonrpc": "2.0", "id": 1, **request.model_dump(include={"method", "params"})}
    return {"template": _hex(json.dumps(call, separators=(",", ":"))), "height": request.height}


def _account_limits(policy: Policy, key: str | None) -> dict[str, int]:
    """The limits for a client with the API key named `key` (None: no key): concurrent requests, and compute units per
    10 seconds and per minute. 0 means no limit."""
    budget = policy.budget_of(key)
    return {
        "concurrent": policy.client.max_in_flight,
        "per_10s": budget.per_10s or 0,
        "per_1m": budget.per_1m or 0,
    }


_ENCODINGS = {
    "base64": Encoding.BASE64,
    "hex": Encoding.HEX,
    "decimal": Encoding.DECIMAL,
    "string": Encoding.TEXT,
    "text": Encoding.TEXT,
}
"""How an argument given in a URL is encoded when the call is translated to JSON-RPC. The key is the `encoding` in the
argument's rule, or its `type` if the rule has no encoding."""

_COPIED_FIELDS = {
    "deny",
    "restricted",
    "part_of",
    "feature",
    "epoch_length",
    "final",
    "stale",
    "persist_depth",
    "nodes",
    "registrations",
    "quorum",
    "trusted_only",
    "websocket",
    "token",
    "without_pow",
    "variant",
    "search_height",
    "encoded_slash",
    "transaction_hash",
    "transaction_lookup",
    "null_is_missing",
    "compare_heads",
    "small",
    "nonce",
}
"""The settings of a method that are copied unchanged into its compiled map entry."""


def _method(policy: Policy, name: str, method: Method) -> dict[str, Any]:
    argument = partial(_argument, method)
    part: dict[str, Any] = {
        "name": name,
        **method.model_dump(include=_COPIED_FIELDS),
        "class": method.class_,
        "rank": CLASS_ORDER.index(method.class_),
        "lane": policy.lane(name, method),
        "old_lane": policy.old_lane(name, method),
        "idem": method.idempotent,
        "prefer_trusted": method.prefer_trusted is True,
        "preferring_words": method.preferring_words,
        "comparable": is_comparable(name, method),
        "ms": milliseconds(method.timeout),
        "cache": math.ceil(policy.cached(name, method) * 1000),
        "height": _block_fields(policy, method.height, method.hash),
        "bare_hash": None if method.height or not method.hash else _block_fields(policy, "", method.hash),
        "subject": "" if name in policy.chain.id_methods else policy.chain.subject_fields.get(name),
        **{key: argument(getattr(method, key)) for key in ("block", "state", "blocks", "receipts")},
        "persist": argument(policy.persisted(method)),
        "persist_if": [
            {"path": argument(path), "one_of": [_hex(json.dumps(value)) for value in values]}
            for path, values in method.persist_if.items()
        ],
        "resend": method.is_resendable,
        "transaction": argument("0") if method.transaction_hash else None,
        "lookup": method.is_lookup,
        "lookup_ids": [argument(path) for path in method.lookup_ids],
        "not_found": [_hex(text) for text in method.not_found] or None,
        "held_if": None if method.held_if is None else [argument(path) for path in method.held_if],
        "takes_names": method.takes_names,
        "rates": [
            limit or 0 for rate in (method.rate, method.rate_overall) for limit in (rate.per_10s, rate.per_1m)
        ],
        "batch": method.batchable and policy.body.split_batches != 1 and name not in policy.variants,
        "is_variant": name in policy.variants,
        "hash_lookup": name in policy.hash_lookups,
        "cost": method.cost.base,
        "items": [(argument(path), units) for path, units in method.cost.per_item.items()],
        "prices": [
            (argument(path), units, *_clamp(method.args.get(path)).values())
            for path, units in method.cost.per_value.items()
        ],
        "any": [argument(path) for path in method.any_of],
        "any_say": _hex(describe_any_of(name, method.any_of)),
        "open": method.unknown_args == "allow",
        "known": sorted(
            {each for path in method.args for each in (path.partition(".")[0], *method.spellings(path))}
        ),
        "args": [{"path": argument(path), **_arg(name, path, rule)} for path, rule in method.args.items()],
        "types": method.types or None,
        "range": None,
        "gaps": [(argument(path), MAX_TRANSACTIONS) for path in lists_with_gaps(policy, method)],
        "rest": None,
    }
    if method.is_cached_for_epoch:
        part["epoch"] = "changing" if method.changes_in_epoch else "constant"
    if method.partial and method.partial.ids:
        part["omits_unknown"] = True
    if method.range is not None:
        part["range"] = {
            **{key: argument(getattr(method.range, key)) for key in ("start", "end", "unless")},
            "max": method.range.max,
            "split": method.range.split,
            "units": method.cost.per_blocks,
            "say": _hex(describe_range(name, method.range.max)),
        }
    if policy.head.url_calls:
        # The relay uses this to translate a call in a URL to JSON-RPC.
        part["url_arguments"] = url_arguments(method)
    if method.transaction_result:
        part["result_template"] = msgspec.json.encode(dict(method.transaction_result)).hex()
    if (
        method.partial
        or method.fill
        or method.compare_heads
        or method.nonce
        or method.history
        or method.state_index
        or method.blobs
        or (policy.chain.await_writes and method.lookup_ids)
    ):
        # The relay, not the guard, applies these rules to the method's results.
        part["result_rules"] = msgspec.json.encode(result_rules(policy, method)).hex()
    if method.subscription:
        # The relay reads this, because it handles subscriptions.
        part["subscription"] = {"unsubscribe": method.unsubscribe, "once": method.once}
    if method.subscription and method.class_ == "write":
        # Keep this flag outside `part["subscription"]`, where the relay of the preceding release rejects it.
        part["subscription_writes"] = True
    if method.path is not None:
        part["rest"] = {"http": method.http, "query": method.query, **_path(method.path)}
    return part


def result_rules(policy: Policy, method: Method) -> ResultRules:
    def argument(path: str | None) -> Argument:
        if path is None:
            return ()
        first, *rest = path.split(".")
        return (method.spellings(path) or (first,), *((name,) for name in rest))

    gaps = method.partial or Partial()
    fill = None
    if method.fill is not None:
        fill = FillRule(
            method=method.fill.method,
            id=method.fill.id,
            options=argument(method.fill.options),
            fields=dict(method.fill.fields),
        )
    entries = policy.chain.type_entries if gaps.index_texts else None
    return ResultRules(
        compare_heads=method.compare_heads,
        history=method.history,
        live=method.live,
        state_index=method.state_index,
        blobs_segment=int(method.blobs) if method.blobs and method.blobs.isdecimal() else None,
        since=tuple(map(argument, method.since)),
        transaction_lookup=method.transaction_lookup or "",
        transaction_height=policy.method(method.transaction_lookup or "").height or "",
        awaited_ids=argument(method.lookup_ids[0]) if policy.chain.await_writes and method.lookup_ids else (),
        is_nonce=method.nonce,
        is_partial=method.partial is not None or fill is not None,
        options=tuple(map(argument, gaps.options or gaps.fields)),
        fields=tuple((argument(path), field) for path, field in gaps.fields.items()),
        new_texts=method.not_found,
        old_texts=gaps.texts,
        index_texts=gaps.index_texts,
        ids=argument(gaps.ids),
        cursor=argument(gaps.cursor),
        cursor_is_height=gaps.cursor_is_height,
        height_field=method.height or "",
        descending=argument(gaps.descending),
        last_page=gaps.last_page or "",
        is_current=gaps.current,
        is_dated=gaps.dated,
        type_entries=TypeEntries(**entries.model_dump()) if entries else None,
        fill=fill,
    )


def url_arguments(method: Method) -> dict[str, Encoding]:
    """For calls written as a URL, such as `/block?height=5`: map each argument name of `method` to the encoding that
    its value gets in JSON-RPC."""
    encodings = {name: Encoding.JSON for names in method.params for name in names.split("|")}
    for path, rule in method.args.items():
        if "." not in path:
            names = method.spellings(path)[1:] or (path,)
            encodings |= dict.fromkeys(names, _ENCODINGS.get(rule.encoding or rule.type, Encoding.JSON))
    return encodings


def _argument(method: Method, path: str | None) -> list[str] | None:
    """Split an argument's dotted `path` into segments. If the method's `params` lists the first segment, that segment
    also gets the argument's position and all its names: `filter.to` may become `["filter|0|filter", "to"]`."""
    if path is None:
        return None
    first, *rest = path.split(".")
    return ["|".join((first, *method.spellings(path))), *rest]


def lists_with_gaps(policy: Policy, method: Method) -> list[str]:
    """The paths of the method's arguments that are lists of transactions. A node with little history may know only some
    of the listed transactions. Empty unless this is an IRI method that reads old data."""
    if policy.form != "command" or not method.history:
        return []
    return [path for path, rule in method.args.items() if rule.type == "array"]


def _arg(method: str, path: str, rule: ArgRule) -> dict[str, Any]:
    return {
        "say": _hex(describe_arg(f"{method}: {format_arg_path(path)}", rule)),
        **rule.model_dump(exclude={*ItemRule.model_fields, "one_of", "items", "encoding", "clamped_at"}),
        **_clamp(rule),
        "one_of": None if rule.one_of is None else [_hex(option) for option in rule.one_of],
        "items": None if rule.items is None else _item(rule.items),
        **_item(rule),
    }


def _clamp(rule: ArgRule | None) -> dict[str, int]:
    """The field `clamped_at` for an argument's compiled rule, or {} if the rule does not set it."""
    return {} if rule is None or rule.clamped_at is None else {"clamped_at": rule.clamped_at}


def _item(rule: ItemRule) -> dict[str, Any]:
    return {
        "type": rule.type,
        "shortest": rule.min_length,
        "longest": rule.max_length,
        "atoms": _atoms(rule.pattern),
    }


def _path(text: str) -> dict[str, Any]:
    rule = parse_path(text)
    return {
        "segments": [_segment(segment) for segment in rule.segments],
        "rest": rule.rest,
        "exact": rule.literal,
    }


def _segment(segment: Segment) -> dict[str, Any]:
    if segment.literal is not None:
        return {"is": _hex(segment.literal)}
    return {"atoms": [_atom(atom) for atom in segment.atoms] if segment.atoms is not None else None}


def _atoms(pattern: str | None) -> list[Any] | None:
    if pattern is None:
        return None
    return [_atom(atom) for atom in parse_pattern(pattern)]


def _atom(atom: Atom) -> list[Any]:
    return [bytes(sorted(atom.chars)).hex(), atom.least, atom.most]


def _glob(pattern: str) -> list[str]:
    return [_hex(part) for part in pattern.lower().split("*")]


def _hex(text: str) -> str:
    return text.encode().hex()
