"""Kind detection for an address that a user has entered: which URLs and kinds to probe, and how to interpret the
results."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from nodegate.base.net.addresses import bracketed
from nodegate.base.plugins import package_of
from nodegate.base.text.redaction import shown_url
from nodegate.base.text.suggestions import suggest_url
from nodegate.errors import Malformed
from nodegate.kinds import PACKAGE, adapter_of, adapters, conventions_of, option_faults
from nodegate.model import Failure, FailureKind, Node, Reading, Scalar, Secret
from nodegate.ports import Adapter
from nodegate.settings.checks import checked_node_url, has_unencoded_login
from nodegate.settings.nodes import extract_key, options_without_key

Options = Callable[[str], Mapping[str, Scalar]]
"""Returns the probe options for a kind."""

_NO_RESPONSE_FAILURES = frozenset(
    {FailureKind.NAME, FailureKind.REFUSED, FailureKind.TIMEOUT, FailureKind.TLS, FailureKind.CLOSED}
)
MAX_LISTED_FAILURES = 2
"""Maximum number of unresponsive addresses that an error lists."""
_PAGE = re.compile(rb"\s*<(?:!doctype\s+html|html|head|body)\b", re.IGNORECASE)


def candidates(
    typed: str,
    *,
    kinds: Iterable[str] | None = None,
    tls_verify: bool = True,
    options: Options = lambda kind: {},
) -> tuple[Node, ...]:
    """Return the combinations of URL and kind to probe for the address `typed`, the likeliest first.

    Missing parts of the address are guessed: both HTTP and HTTPS, each kind's default port, and each kind's API paths.
    `kinds` defaults to all installed ones. A kind is skipped if it rejects the probe options that `options` returns for
    it. Raises ValueError for an invalid address, or if no kind is left.
    """
    if suggestion := suggest_url(typed.strip()):
        raise ValueError(
            f"{shown_url(typed)!r} is not a valid address; did you mean {shown_url(suggestion)!r}?"
        )
    given = typed_node(typed)
    if "@" in given.url.partition("?")[0] or has_unencoded_login(given.url):
        raise ValueError(
            f"{shown_url(typed)!r}: a URL with a login is http://USER:PASSWORD@HOST, with special characters percent-encoded"
        )
    address, mark, query = given.url.partition("?")
    schemes, host, path = _split_address(address)
    ports: dict[int | None, list[str]] = {None: sorted(adapters() if kinds is None else kinds, key=_rank)}
    if re.search(r":[0-9]*$", host.rpartition("]")[2]) is None:
        for kind in ports[None]:
            if (port := conventions_of(kind).port) is not None:
                ports.setdefault(port, []).append(kind)
    found: list[Node] = []
    for port, port_kinds in ports.items():
        authority = host if port is None else f"{host}:{port}"
        for scheme in schemes:
            url = checked_node_url(f"{scheme}://{authority}{path}{mark}{query}")
            found += [
                replace(
                    given,
                    id=endpoint,
                    url=endpoint,
                    kind=kind,
                    tls_verify=tls_verify,
                    options=options_without_key(options(kind), given.key),
                )
                for kind in port_kinds
                for endpoint in _endpoints(url, kind, is_complete=bool(path or query))
            ]
    nodes = tuple(node for node in found if _accepts_options(adapter_of(node.kind), node))
    if not nodes:
        raise ValueError("no kind of node accepts these options")
    return nodes


def _endpoints(url: str, kind: str, *, is_complete: bool) -> list[str]:
    if is_complete:
        return [url]
    return [url, *(url + path for path in adapter_of(kind).traffic.api_paths)]


def typed_node(typed: str) -> Node:
    """Build a node record, with an empty id and kind, for an address that a user has entered. An API key in the URL is
    moved to the record's `key`."""
    fields = extract_key({"url": typed.strip()})
    key = fields.get("key")
    headers = fields.get("headers", {})
    return Node(id="", url=fields["url"], kind="", headers=headers, key=key, secret=Secret(value=key or ""))


def _accepts_options(adapter: Adapter, node: Node) -> bool:
    try:
        return not option_faults(adapter, node)
    except Malformed:
        return False


def is_node(outcome: Reading | Failure) -> bool:
    """Return True for a full node: unlike other HTTP services, it reports a height."""
    return isinstance(outcome, Reading) and outcome.height is not None


def is_page(body: bytes) -> bool:
    return _PAGE.match(body) is not None


def as_failure(outcome: Reading | Failure) -> Failure:
    """The outcome of a probe that found no node, as a failure."""
    if isinstance(outcome, Failure):
        return outcome
    return Failure(kind=FailureKind.STATUS, text=outcome.note)


def detection_failure(outcomes: Iterable[tuple[str, Reading | Failure]]) -> Failure:
    """Combine the results of probing an address as several kinds into one failure, which explains why no node was
    detected. `outcomes` are (kind, result) pairs."""
    failures = [(kind, as_failure(outcome)) for kind, outcome in outcomes]
    for _, failure in failures:
        if failure.kind is FailureKind.REDIRECT:
            return failure
    responded = [(kind, failure) for kind, failure in failures if failure.kind not in _NO_RESPONSE_FAILURES]
    if not responded:
        messages = list(dict.fromkeys(failure.text for _, failure in failures))
        if len(messages) > MAX_LISTED_FAILURES:
            messages[MAX_LISTED_FAILURES:] = [
                f"{len(messages) - MAX_LISTED_FAILURES} other addresses do not respond either"
            ]
        return Failure(kind=failures[0][1].kind, text="; ".join(messages))
    kinds: dict[str, dict[str, None]] = {}
    for kind, failure in responded:
        kinds.setdefault(failure.text, {})[kind] = None
    reasons = "; ".join(f"{', '.join(names)}: {text}" for text, names in kinds.items())
    return Failure(kind=responded[0][1].kind, text=f"it responds, but not as a node ({reasons})")


def description(node: Node, reading: Reading) -> str:
    if not is_node(reading):
        return f"{node.url} is not a known kind of node; it is treated as an HTTP service (kind {node.kind}), which no policy protects"
    software = " ".join(part for part in (reading.app, reading.version) if part)
    text = f"{node.url} is a node of kind {node.kind}"
    if software:
        text += f": {software}"
    return text


def _split_address(typed: str) -> tuple[Sequence[str], str, str]:
    """Split an entered address into the schemes to try, `HOST` or `HOST:PORT`, and the path."""
    scheme, _, rest = typed.strip().rpartition("://")
    host_port, slash, path = rest.partition("/")
    if host_port.count(":") > 1 and not host_port.startswith("["):
        host_port = bracketed(host_port)
    schemes = [scheme] if scheme else ["https", "http"]
    return schemes, host_port, slash + path if path.strip("/") else ""


def _rank(kind: str) -> tuple[bool, str]:
    """Sort plug-in kinds first: whoever installed one found the built-in kinds unsuitable."""
    return package_of(kind) == PACKAGE, kind
