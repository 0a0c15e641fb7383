"""Refusals: the message for the client, the cost, and which ones lead to a ban. Pure.

`RULES` has the message, HTTP status and JSON-RPC code of each guard rule, for whole requests and for calls in a batch.
`rpc_error` in `haproxy.contract.errors` builds each refused call's error from them. Messages never echo
client input except a plain method name: `{}` is filled with names and limits from the policy.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from nodegate.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.model.refusals import (
    INVALID_PARAMS,
    INVALID_REQUEST,
    NO_SUCH_METHOD,
    PARSE_ERROR,
    SERVER_ERROR,
    GatewayResponse,
)
from nodegate.policy.values import ArgRule, Form, ItemRule, Policy


class Rule(NamedTuple):
    """How the guard responds when one of its rules refuses a request."""

    status: int
    """The refusal's HTTP status."""
    text: str
    """The message for the client, in which `{}` stands for a name or a limit."""
    code: int = SERVER_ERROR
    """The JSON-RPC error code."""
    of_call: bool = False
    """True if the rule refuses a call, as for a bad argument, in an otherwise valid HTTP request. A JSON-RPC client
    then gets the error with HTTP status 200, as from a node, because client libraries treat any other status as a
    network error and never read the error's code."""
    key: str = ""
    """The policy key that configures the rule; empty if there is none."""


def _call(status: int, text: str, code: int, key: str = "") -> Rule:
    return Rule(status, text, code, of_call=True, key=key)


RULES: Mapping[str, Rule] = {
    "policy": Rule(503, "the gateway has no valid policy for this kind of node"),
    "head-size": Rule(431, "the headers are longer than {} bytes", key="head.max_bytes"),
    "url-size": Rule(414, "the URL is longer than {} bytes", INVALID_REQUEST, key="head.max_url_bytes"),
    "http-method": Rule(405, "this HTTP method is not accepted here", INVALID_REQUEST, key="head.http"),
    "upgrade": Rule(403, "protocol upgrades are not accepted here", key="head.websocket"),
    "content-encoding": Rule(415, "send the body without Content-Encoding"),
    "content-type": Rule(415, "the body has a type that is not accepted", key="methods.METHOD.types"),
    "header-required": Rule(400, "the header {} is missing", INVALID_REQUEST, key="head.headers"),
    "header-forbidden": Rule(403, "the header {} is not accepted", key="head.headers"),
    "header-repeated": Rule(400, "the header {} is given more than once", INVALID_REQUEST),
    "header-malformed": Rule(
        400, "the header {} has a value that is not accepted", INVALID_REQUEST, key="head.headers"
    ),
    "trailers": Rule(400, "request trailers are not accepted"),
    "user-agent": Rule(403, "this user agent is not accepted", key="head.user_agents_denied"),
    "path-form": Rule(400, "the path is malformed", INVALID_REQUEST),
    "path-encoding": Rule(400, "the path has an encoding that is not accepted", INVALID_REQUEST),
    "path-unknown": Rule(404, "there is nothing under this path", key="head.paths"),
    "query": Rule(400, "a query string is not accepted here", INVALID_REQUEST, key="head.query"),
    "network-denied": Rule(403, "this network is not served", key="client.denied"),
    "network-not-allowed": Rule(403, "only listed networks are served", key="client.allowed"),
    "key-unknown": Rule(401, "the API key is not known", key="keys"),
    "key-required": Rule(401, "an API key is required", key="client.key_required"),
    "key-revoked": Rule(401, "the API key has been revoked"),
    "key-expired": Rule(401, "the API key has expired"),
    "key-pool": Rule(403, "the API key is not valid for this pool"),
    "key-origin": Rule(403, "the API key is not valid for this origin"),
    # This refuses subscriptions and filters to clients that demand trusted nodes. Keep the words "the method ... does
    # not exist": ethers.js recognises them, and falls back to polling for logs.
    "trusted-only": _call(
        403,
        "the method for a subscription or filter does not exist with trusted nodes only, poll instead",
        NO_SUCH_METHOD,
        "methods.METHOD.trusted_only",
    ),
    "token": Rule(401, "a token of a node of this pool is required", key="methods.METHOD.token"),
    "key-method": _call(403, "the method {} does not exist for this API key", NO_SUCH_METHOD, "keys"),
    "body-size": Rule(413, "the body is longer than {} bytes", INVALID_REQUEST, key="body.max_bytes"),
    "length-required": Rule(
        411, f"a body of more than {MAX_UNSIZED_BODY_BYTES} bytes needs Content-Length", INVALID_REQUEST
    ),
    "body-empty": Rule(400, "the body is empty", INVALID_REQUEST),
    "body-utf8": Rule(400, "the body is not UTF-8", PARSE_ERROR),
    "body-pattern": Rule(403, "the body contains a forbidden pattern", key="body.denied"),
    "json-syntax": Rule(400, "the body is not JSON", PARSE_ERROR),
    "json-trailing": Rule(400, "something follows the JSON value", PARSE_ERROR),
    "json-depth": Rule(400, "the JSON is nested deeper than {}", INVALID_REQUEST, key="body.max_depth"),
    "json-values": Rule(413, "the JSON has more than {} values", INVALID_REQUEST, key="body.max_values"),
    "json-duplicate": Rule(400, "a JSON object has a duplicate name", INVALID_REQUEST),
    "json-name": Rule(
        400, "a JSON name contains an escape or a character that is not plain ASCII", INVALID_REQUEST
    ),
    "json-string": Rule(400, "a JSON string contains a control character or a bad escape", PARSE_ERROR),
    "json-number": Rule(400, "a JSON number is malformed or out of range", PARSE_ERROR),
    "json-escape": _call(400, "the method is written with escapes", INVALID_REQUEST),
    "json-shape": Rule(400, "the body is not one JSON object", INVALID_REQUEST),
    "rpc-version": _call(400, "the field jsonrpc must be 2.0", INVALID_REQUEST),
    "rpc-id": _call(400, "the field id must be a string, a number or null", INVALID_REQUEST),
    "rpc-member": _call(
        400, "a field differs from jsonrpc, id, method or params only by case", INVALID_REQUEST
    ),
    "rpc-params": _call(400, "the field params has the wrong type", INVALID_PARAMS),
    "batch-forbidden": _call(403, "batches are not accepted here", INVALID_REQUEST, "body.max_batch"),
    "batch-empty": _call(400, "the batch is empty", INVALID_REQUEST),
    "batch-size": _call(413, "the batch has more than {} calls", INVALID_REQUEST, "body.max_batch"),
    "method-missing": _call(400, "the request names no method", INVALID_REQUEST),
    "method-unknown": _call(403, "the method {} does not exist/is not available", NO_SUCH_METHOD, "methods"),
    "method-denied": _call(
        403, "the method {} does not exist/is not available", NO_SUCH_METHOD, "methods.METHOD.deny"
    ),
    "method-restricted": _call(
        403,
        "{} is restricted: send an API key that covers it, in the URL or as X-Api-Key. Unless you use a browser, "
        "the gateway's operator can also add your address to client.trusted",
        SERVER_ERROR,
        "methods.METHOD.restricted",
    ),
    "arg-unknown": _call(
        400, "{} was given an argument it does not have", INVALID_PARAMS, "methods.METHOD.args"
    ),
    "arg-null": _call(400, "{} was given null for an argument", INVALID_PARAMS),
    "arg-case": _call(400, "an argument differs from {} only in the case of its letters", INVALID_PARAMS),
    "arg-missing": _call(400, "{}", INVALID_PARAMS, "methods.METHOD.args"),
    "arg-forbidden": _call(403, "{}", INVALID_PARAMS, "methods.METHOD.args"),
    "arg-escape": _call(400, "{} is written with escapes", INVALID_PARAMS),
    "arg-value": _call(403, "{}", INVALID_PARAMS, "methods.METHOD.args"),
    "range-form": _call(400, "{} needs block numbers or tags", INVALID_PARAMS),
    "range-open": _call(
        400, "{} needs both ends of the block range as numbers", INVALID_PARAMS, "methods.METHOD.range"
    ),
    "range-size": _call(403, "{}", INVALID_PARAMS, "methods.METHOD.range.max"),
    "old-state": _call(404, "no node here has the state of blocks before {}", SERVER_ERROR),
    # Pruned blocks are refused with 503 instead of 404, which a beacon API client would take for a slot without a
    # block.
    "old-blocks": _call(503, "no node here has blocks before {}", SERVER_ERROR),
    "old-receipts": _call(404, "no node here has receipts and logs of blocks before {}", SERVER_ERROR),
    "cost": _call(403, "the request costs more than {} units", INVALID_PARAMS, "body.max_cost"),
    # A request that costs more than the client's whole rate limit can never succeed. So it gets neither status 429 nor
    # the JSON-RPC code for an exceeded limit, both of which client libraries retry.
    "cost-over-limit": _call(
        413, "the request costs {}, so a retry cannot succeed", INVALID_PARAMS, "budget"
    ),
}


def status_of(rule: str, form: Form) -> int:
    if form == "jsonrpc" and RULES[rule].of_call:
        return 200
    return RULES[rule].status


def refusal_message(rule: str, about: str = "") -> str:
    return RULES[rule].text.replace("{}", about)


REFUSED_UNITS = 20
"""Compute units charged for a request that the guard refused: parsing it costs the gateway as much as a valid call."""

BANNABLE_RULES = (
    "banned", "concurrent", "budget-10s", "budget-1m", "rate", "key-unknown", "body-utf8",
    "body-pattern", "json-syntax", "json-trailing", "json-depth", "json-values", "json-duplicate", "json-name",
    "json-string", "json-number", "json-escape", "json-shape", "arg-escape", "arg-case", "path-form",
    "path-encoding", "content-encoding", "user-agent", "address-10s", "address-1m", "cost-over-limit",
)  # fmt: skip
"""Refusals that count towards a ban: policy limits, and input that no client sends by mistake. A missing header, a
closed method or an argument out of range do not count, because honest clients make such mistakes."""

MALFORMED_RULES = (
    "body-utf8", "json-syntax", "json-trailing", "json-string", "json-number", "json-shape", "path-form",
    "content-encoding",
)  # fmt: skip
"""Refusals of malformed input, which may come from a faulty device as well as an attacker. They count towards a ban,
except while most of the client's requests are valid: thousands of other devices may share its address."""


def bannable_rules(policy: Policy) -> tuple[str, ...]:
    """Return the names of the rules whose refusals count towards banning a client. Refusals for too many concurrent
    requests count only if the operator has set `client.max_concurrent` explicitly."""
    if policy.client.max_concurrent is not None:
        return BANNABLE_RULES
    return tuple(rule for rule in BANNABLE_RULES if rule != "concurrent")


LIMITS: Mapping[str, GatewayResponse] = {
    "banned": GatewayResponse(429, "this client is temporarily banned", 60),
    "concurrent": GatewayResponse(429, "too many concurrent requests from this client", 1),
    "budget-10s": GatewayResponse(429, "rate limit exceeded: too many units in 10 seconds", 10),
    "budget-1m": GatewayResponse(429, "rate limit exceeded: too many units in one minute", 30),
    "address-10s": GatewayResponse(
        429, "rate limit exceeded: too many units from this address in 10 seconds", 10
    ),
    "address-1m": GatewayResponse(
        429, "rate limit exceeded: too many units from this address in one minute", 30
    ),
    "rate": GatewayResponse(429, "rate limit exceeded for this method", 10),
    "rate-overall": GatewayResponse(429, "global rate limit exceeded for this method", 10),
}
"""The responses for rate limits, concurrency limits and bans, by rule. HAProxy enforces these, because it has the
counters."""


GATEWAY_RESPONSES = {
    **LIMITS,
    "key-quota-day": GatewayResponse(429, "the daily quota of this API key is exhausted until 00:00 UTC", 60),
    "key-quota-month": GatewayResponse(429, "the monthly quota of this API key is exhausted", 60),
    "trusted-only": GatewayResponse(status_of("trusted-only", "jsonrpc"), RULES["trusted-only"].text),
    "key-quota-size": GatewayResponse(
        413, "the request is larger than a whole quota of this API key, so a retry cannot succeed"
    ),
    **{rule: GatewayResponse(RULES[rule].status, RULES[rule].text) for rule in ("token", "trailers")},
}
"""HAProxy's responses for its own refusals, by rule. The guard's refusals carry their own status and message."""


_TYPES = {
    "any": "given",
    "string": "a string",
    "text": "a string",
    "integer": "an integer",
    "decimal": "a decimal number",
    "boolean": "true or false",
    "array": "a list",
    "object": "an object",
    "quantity": "a number such as 0x1a",
    "block": "a block number such as 0x1a or a tag",
    "duration": "a duration (such as 10s)",
}


def format_arg_path(path: str) -> str:
    """Format an argument's path for an error message: `params[0].topics[1]` instead of `0.topics.1`, which looks
    like a value."""
    return re.sub(r"\.(\d+)", r"[\1]", re.sub(r"^(\d+)", r"params[\1]", path))


def describe_arg(name: str, rule: ArgRule) -> str:
    hint = f"; {rule.hint}" if rule.hint else ""
    if rule.forbidden:
        return f"{name} is not accepted{hint}"
    parts = [_describe_value(rule)]
    if rule.one_of is not None:
        parts = ["one of " + ", ".join(rule.one_of)]
    if rule.type == "duration":
        parts += [f"of {phrase} seconds" for phrase in _bounds("", rule.min, rule.max)]
    else:
        parts += _bounds("from", rule.min, rule.max)
    if rule.fields is not None:
        parts.append("with no other fields than " + ", ".join(rule.fields))
    parts += [f"with {phrase} items" for phrase in _bounds("", rule.min_items, rule.max_items)]
    if rule.items is not None:
        parts.append(f"each {_describe_value(rule.items)}")
    return f"{name} must be {' '.join(parts)}{hint}"


def _describe_value(rule: ItemRule) -> str:
    phrase = _TYPES[rule.type]
    phrase += "".join(f" of {text} bytes" for text in _bounds("", rule.min_length, rule.max_length))
    if rule.pattern is not None:
        phrase += f" like {rule.pattern}"
    return phrase


def _bounds(word: str, low: int | None, high: int | None) -> list[str]:
    if low is None and high is None:
        return []
    if low == high:
        return [f"{low}"]
    if low is None:
        return [f"at most {high}"]
    if high is None:
        return [f"at least {low}"]
    return [f"{word} {low} to {high}".strip()]


def describe_any_of(method: str, paths: tuple[str, ...]) -> str:
    return f"{method} needs one of {', '.join(map(format_arg_path, paths))}"


def describe_range(method: str, limit: int) -> str:
    """The message for a block range that is too large. Indexers match this wording to request fewer blocks."""
    return f"block range too large: {method} is limited to {limit} blocks"
