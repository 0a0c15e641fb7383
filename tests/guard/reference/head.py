"""The head of a request: HTTP method, path, query and headers against the policy's rules."""

from __future__ import annotations

import re
from collections.abc import Sequence

from guard.reference.blocks import type_of
from guard.reference.patterns import fits, glob_found, path_fits
from guard.reference.refusal import Refusal
from guard.reference.rpc import admit
from nodegate.haproxy.contract.decision import Outcome
from nodegate.policy.patterns import parse_path, parse_pattern
from nodegate.policy.values import HeaderRule, Policy

MAX_PATH = 2048
_PERCENT = re.compile(rb"%([0-9A-Fa-f]{2})?")
_RAW = re.compile(rb"[!$&-.0-:=@-Z_a-z~/%]*")
"""What may stand in a path as sent: no space, quote, backslash, ';', '?', '#', and nothing beyond ASCII."""
_DECODED_OUT = re.compile(rb"[\x00-\x1f\x7f/\\%;]")
_SLASH = b"\x01"
"""Stands for `%2F` in a segment."""

Headers = Sequence[tuple[str, bytes]]


def check_head(policy: Policy, method: str, target: bytes, headers: Headers) -> tuple[Outcome, str | None]:
    """What comes next, and the name of the method for REST or a call in a URL. Raises Refusal."""
    fields: dict[str, list[bytes]] = {}
    for name, value in headers:
        fields.setdefault(name.lower(), []).append(value)
    _check_sizes(policy, target, headers)
    verb = method.lower()
    # HAProxy takes all other protocols out that a client offers.
    offers = (name for value in fields.get("upgrade", []) for name in value.split(b","))
    upgrade = any(name.strip(b" \t").lower() == b"websocket" for name in offers)
    is_url_call = policy.head.url_calls and method == "GET" and not upgrade
    if (
        verb not in policy.head.http
        and not (upgrade and policy.head.websocket and verb == "get")
        and not is_url_call
    ):
        raise Refusal("http-method")
    segments, query = read_target(policy, target)
    _check_headers(policy, verb, fields)
    if verb == "options":
        if policy.cors is None:
            raise Refusal("http-method")
        return Outcome.PREFLIGHT, None
    if is_url_call:
        return Outcome.LARGE, _url_method(policy, segments)
    rest = _path_method(policy, verb, segments, query, fields)
    if upgrade:
        own = policy.methods[rest].websocket if rest is not None else None
        taken = policy.head.websocket if own is None else own
        if not (taken and verb == "get"):
            raise Refusal("upgrade", method=rest)
        if not own:
            return Outcome.UPGRADE, None
    return Outcome.ALLOWED, rest


def _check_sizes(policy: Policy, target: bytes, headers: Headers) -> None:
    if sum(len(name) + len(value) + 4 for name, value in headers) > policy.head.max_bytes:
        raise Refusal("head-size", str(policy.head.max_bytes))
    if policy.head.max_url_bytes is not None and len(target) > policy.head.max_url_bytes:
        raise Refusal("url-size", str(policy.head.max_url_bytes))


def _url_method(policy: Policy, segments: tuple[bytes, ...]) -> str:
    if not any(path_fits(parse_path(path), segments[:-1] or (b"",)) for path in policy.head.paths):
        raise Refusal("path-unknown")
    name = segments[-1].decode()
    method = policy.methods.get(name)
    if method is None:
        raise Refusal("path-unknown")
    if method.deny or method.restricted or method.subscription:
        raise Refusal("path-unknown", method=name)
    return name


def read_target(policy: Policy, target: bytes) -> tuple[tuple[bytes, ...], bool]:
    """The decoded path, cut at its slashes, and whether a query follows. The path is decoded exactly once,
    and refused where another reader could see another path. Raises Refusal."""
    path, mark, _ = target.partition(b"?")
    if not path.startswith(b"/") or len(path) > MAX_PATH or _RAW.fullmatch(path) is None:
        raise Refusal("path-form")
    slashes = any(method.encoded_slash for method in policy.methods.values())
    segments = tuple(_decode(part, slashes=slashes) for part in path[1:].split(b"/"))
    _check_segments(segments)
    return segments, bool(mark)


def _check_segments(segments: Sequence[bytes]) -> None:
    for number, segment in enumerate(segments):
        # An empty part is `//`, except as the last one: `/` and `/a/`.
        if segment in {b".", b".."} or (not segment and number < len(segments) - 1):
            raise Refusal("path-form")


def _check_encoded_slashes(policy: Policy, name: str, segments: tuple[bytes, ...]) -> None:
    """The path must not mean another method to a node that decodes it before it routes."""
    decoded = tuple(b"/".join(segments).replace(_SLASH, b"/").split(b"/"))
    if decoded == segments:
        return
    if not policy.methods[name].encoded_slash:
        raise Refusal("path-encoding")
    _check_segments(decoded)
    others = (method for each, method in policy.methods.items() if each != name)
    if any(path_fits(parse_path(method.path or "/"), decoded) for method in others):
        raise Refusal("path-encoding")


def _decode(part: bytes, *, slashes: bool) -> bytes:
    out = bytearray()
    at = 0
    for escape in _PERCENT.finditer(part):
        code = escape.group(1)
        if slashes and code in {b"2f", b"2F"}:
            char = _SLASH
        elif code is None or _DECODED_OUT.match(char := bytes.fromhex(code.decode())):
            raise Refusal("path-encoding")
        out += part[at : escape.start()] + char
        at = escape.end()
    out += part[at:]
    try:
        out.decode("utf-8")
    except UnicodeDecodeError as error:
        raise Refusal("path-encoding") from error
    return bytes(out)


def _check_headers(policy: Policy, verb: str, fields: dict[str, list[bytes]]) -> None:
    if any(value.lower() != b"identity" for value in fields.get("content-encoding", ())):
        raise Refusal("content-encoding")
    for name, rule in policy.head.headers.items():
        _check_header(name, rule, verb, fields.get(name, []))
    for agent in fields.get("user-agent", ()):
        if any(glob_found(pattern, agent, whole=True) for pattern in policy.head.user_agents_denied):
            raise Refusal("user-agent")


def _check_header(name: str, rule: HeaderRule, verb: str, values: list[bytes]) -> None:
    if not values:
        if rule.required and verb not in rule.except_methods:
            raise Refusal("header-required", name)
        return
    if rule.forbidden:
        raise Refusal("header-forbidden", name)
    if len(values) > 1:
        raise Refusal("header-repeated", name)
    if len(values[0]) > rule.max_length or (
        rule.pattern is not None and not fits(parse_pattern(rule.pattern), values[0])
    ):
        raise Refusal("header-malformed", name)


def _path_method(
    policy: Policy, verb: str, segments: tuple[bytes, ...], query: bool, fields: dict[str, list[bytes]]
) -> str | None:
    if policy.form != "rest":
        if not any(path_fits(parse_path(path), segments) for path in policy.head.paths):
            raise Refusal("path-unknown")
        if query and not policy.head.query:
            raise Refusal("query")
        return None
    name = match_rest(policy, verb, segments)
    _check_encoded_slashes(policy, name, segments)
    method = policy.methods[name]
    admit(method, name)
    if query and not method.query:
        raise Refusal("query", method=name)
    if method.token and not any(
        value.lower().startswith(b"bearer ") for value in fields.get("authorization", ())
    ):
        raise Refusal("token", method=name)
    kind = type_of(fields.get("content-type", ()))
    if method.types and (kind is None or kind.decode("latin-1") not in method.types):
        raise Refusal("content-type", method=name)
    return name


def match_rest(policy: Policy, verb: str, segments: tuple[bytes, ...]) -> str:
    """The REST method for a path: paths without variables first, then in the document's order. Raises
    Refusal, `http-method` when only the HTTP method does not fit."""
    other_verb = False
    for exact in (True, False):
        for name, method in policy.methods.items():
            rule = parse_path(method.path or "/")
            if rule.literal is exact and path_fits(rule, segments):
                if verb in method.http:
                    return name
                other_verb = True
    raise Refusal("http-method" if other_verb else "path-unknown")
