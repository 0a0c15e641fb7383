"""Upstream requests: the Host header, path and provider key that a node gets.

HAProxy sends the chosen server's name as the Host header, so each value must also be a valid server name: letters,
digits, dots, colons and dashes, and unique in the pool. See docs/decisions/providers.md.
"""

from __future__ import annotations

import html
import json
import re
from base64 import b64encode
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field, replace
from functools import lru_cache
from hashlib import sha256
from ipaddress import IPv6Address
from itertools import count
from urllib.parse import SplitResult, quote, quote_plus, unquote, urlsplit

from nodegate.base.memo import fleet_cache
from nodegate.base.net.addresses import DEFAULT_PORTS, has_final_slash, without_final_slash
from nodegate.base.text.redaction import MIN_KEY_CHARS, looks_secret
from nodegate.errors import Malformed
from nodegate.model import Node, Observation, Server
from nodegate.model.lanes import pool_and_lane
from nodegate.model.runtime_maps import REWRITE_HOST_SUFFIX
from nodegate.settings.nodes import KEY


@fleet_cache
def host_header(url: str) -> str:
    """The Host header that a browser would send for `url`: without the scheme's default port."""
    parts = urlsplit(url)
    return parts.netloc.removesuffix(f":{DEFAULT_PORTS.get(parts.scheme)}")


def spellings(url: str) -> Iterator[str]:
    """Yield an endless series of HAProxy server names that are all valid Host headers for a URL, in order of
    preference, such as `node:8545`, `node:08545`, `node:008545`. HAProxy sends a server's name as the Host header, but
    nodes that share a host and port still need unique names.

    Letter case is not varied: host names should be case-insensitive, but geth compares them exactly. Server names
    cannot contain brackets, so an IPv6 address is hashed to a loopback IPv4 address: nodes that check Host accept any
    IP.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    port = parts.port or DEFAULT_PORTS.get(parts.scheme) or ""
    if ":" in host:
        host = ".".join(["127", *map(str, sha256(IPv6Address(host).packed).digest()[:3])])
    if port == DEFAULT_PORTS.get(parts.scheme):
        yield host
    for zeros in count():
        yield f"{host}:{'0' * zeros}{port}"


# The result is cached, because every reconciliation checks the server name of every node.
@fleet_cache
def is_spelling(name: str, url: str) -> bool:
    """Whether a server name denotes the URL's host and port, ignoring leading zeros in the port."""
    best = next(spellings(url))
    return _normalise(name, url) == _normalise(best, url)


def _normalise(name: str, url: str) -> tuple[str, str]:
    host, _, port = name.partition(":")
    return host, port.lstrip("0") or str(DEFAULT_PORTS.get(urlsplit(url).scheme, ""))


@dataclass(slots=True)
class Hosts:
    """Assigns each node a Host header, which is also its HAProxy server's unique name, during one reconciliation."""

    pools: Set[str] = frozenset()
    """The pools whose nodes get their own host name instead of the client's Host header."""
    running: Mapping[tuple[str, str], Server] = field(default_factory=dict)
    """The running servers of all lanes. A server's name, which is its Host header, can go to another node only when no
    lane uses it any more."""
    rewritten: Set[str] = frozenset()
    """The ids of the nodes whose requests HAProxy rewrites. Their servers are named after the node's id instead of its
    host, so that HAProxy can look up how to rewrite each request."""
    _taken: dict[str, set[str]] | None = None

    def of(self, node: Node, current: Server | None) -> str | None:
        """Return the Host header for `node`, which is also its HAProxy server's name, or None to pass on the client's
        header. The name of the running server (`current`) is reused if it still matches the node's URL."""
        if node.pool not in self.pools:
            return None
        if node.id in self.rewritten:
            return node.id + REWRITE_HOST_SUFFIX
        if (
            current is not None
            and current.host
            and not current.rewritten
            and is_spelling(current.host, node.url)
        ):
            return current.host
        taken = self._names(node.pool)
        name = next(name for name in spellings(node.url) if name not in taken)
        taken.add(name)
        return name

    def kept(self, node: Node, current: Server) -> Server:
        """Return the running server for a node whose health is unknown. It is unchanged, unless the pool has switched
        to another way of setting the Host header."""
        is_named = node.pool in self.pools
        if current.rewritten or node.id in self.rewritten:
            host = node.id + REWRITE_HOST_SUFFIX if is_named else None
            wanted = replace(current, host=host, rewritten=True, tls=False, verify=True, sni=None)
            return current if wanted == current else wanted
        if (current.host is not None) == is_named:
            return current
        return replace(current, host=self.of(node, None))

    def _names(self, pool: str) -> set[str]:
        if self._taken is None:
            self._taken = {}
            for server in self.running.values():
                self._taken.setdefault(pool_and_lane(server.backend)[0], set()).add(
                    server.host or server.name
                )
        return self._taken.setdefault(pool, set())


_PATH_SAFE_CHARS = "-._~!$&'()*+,;=:@%"
"""Characters allowed in a path segment besides letters and digits."""

MIN_HEX_KEY_CHARS = 16
"""Minimum length of a hexadecimal key that is masked wherever it occurs. A shorter one would turn up in a chain's
hashes by chance."""

_HEX = re.compile(r"[0-9a-fA-F]+")
_LONG_RUN = re.compile(r"[A-Za-z0-9]{12,}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """The parts of a request to a node that may contain the node's key. All are secret."""

    path: str = field(repr=False)
    """The path of the node's URL, with the key filled in."""
    headers: Mapping[str, str] = field(repr=False)
    """The headers to add to each request, with the key filled in."""
    key: str = field(default=KEY, repr=False)
    """The node's key, percent-encoded for a path."""
    query: str = field(default="", repr=False)


def at_verified_url(node: Node, observation: Observation | None) -> Node:
    """Return the node with its URL's final slash removed, unless a probe has succeeded with the slash."""
    reading = observation and observation.last_reading
    if not has_final_slash(node.url) or (reading and reading.final_slash):
        return node
    return replace(node, url=without_final_slash(node.url))


def upstream_of(node: Node) -> Upstream:
    """Return the path, query and headers for requests to a node, with its key filled in. Raises Malformed, without
    revealing the key, if it is missing or cannot be sent."""
    url = urlsplit(node.url)
    key = node.secret.value
    if node.key is None:
        return Upstream(path=url.path, query=url.query, headers=node.headers)
    if not key:
        raise Malformed(f"its key is missing: {node.secret.fault or 'it was not read yet'}")
    headers = {name: _header(value, key) for name, value in node.headers.items()}
    if not all(value.isascii() and value.isprintable() and "  " not in value for value in headers.values()):
        raise Malformed("its key has characters that are not allowed in a header")
    quoted = quote(key, safe=_PATH_SAFE_CHARS)
    path, query = with_key(url, quoted)
    return Upstream(path=path, query=query, headers=headers, key=quoted)


def with_key(url: SplitResult, key: str) -> tuple[str, str]:
    """Return a URL's path and query, with the key in place of `{key}`. The key must already be percent-encoded for a
    path."""
    return url.path.replace(KEY, key), url.query.replace(KEY, key.replace("&", "%26").replace("+", "%2B"))


def _header(value: str, key: str) -> str:
    """Insert the key into a header value; Basic authentication needs `USER:PASSWORD` in base64."""
    if value == f"Basic {KEY}" and ":" in key:
        key = b64encode(key.encode()).decode()
    return value.replace(KEY, key)


def key_forms(node: Node) -> tuple[str, ...]:
    """Return the strings that would reveal the node's key if a response echoed the request, the most important first:
    the key, the password of `USER:PASSWORD`, and their usual encodings. A key that could occur in chain data by chance,
    such as a short number, is returned only together with the path or header around it, because masking it alone would
    corrupt results."""
    if not (key := node.secret.value):
        return ()
    url = urlsplit(without_final_slash(node.url))
    return _key_forms(key, (url.path, *url.query.split("&"), *node.headers.values()))


# The result is cached, because every reconciliation needs the encodings of every provider's key.
@lru_cache(maxsize=4096)
def _key_forms(key: str, templates: tuple[str, ...]) -> tuple[str, ...]:
    secrets = [key]
    if not _is_distinctive(key):
        secrets = [template.replace(KEY, key) for template in templates if KEY in template]
    if f"Basic {KEY}" in templates and ":" in key:
        user, _, password = key.partition(":")
        basic = b64encode(key.encode()).decode()
        secrets += [basic, basic.rstrip("="), password]
        if looks_secret(user):
            secrets.append(user)
    # Also mask each long run of letters and digits within the key. URL, JSON and HTML escaping leave these characters
    # alone, so the runs match however a node escapes the rest.
    runs = [run for secret in secrets for run in _LONG_RUN.findall(secret) if looks_secret(run)]
    forms = (*secrets, *(form for secret in secrets for form in _encodings(secret)), *runs)
    return tuple(filter(_is_distinctive, dict.fromkeys(forms)))


def _is_distinctive(text: str) -> bool:
    min_chars = MIN_HEX_KEY_CHARS if _HEX.fullmatch(text) else MIN_KEY_CHARS
    return len(text) >= min_chars


def _encodings(text: str) -> Iterator[str]:
    """`text` encoded for URLs, JSON and HTML, and in both letter cases if it is hexadecimal."""
    in_path = quote(text, safe=_PATH_SAFE_CHARS)
    for plain in (text, in_path):
        for encoded in (plain, quote(plain), quote(plain, safe=""), quote_plus(plain)):
            yield encoded
            yield re.sub("%[0-9A-F]{2}", lambda escape: escape[0].lower(), encoded)
        in_json = json.dumps(plain)[1:-1]
        yield in_json
        # PHP's JSON encoder also escapes slashes.
        yield in_json.replace("/", "\\/")
        # The JSON encoders of Go, .NET and Gson, in this order, also escape characters that are special in HTML.
        yield re.sub("[&<>]", lambda char: f"\\u{ord(char[0]):04x}", in_json)
        yield re.sub("[&<>+'`]", lambda char: f"\\u{ord(char[0]):04X}", in_json)
        yield re.sub("[&<>=']", lambda char: f"\\u{ord(char[0]):04x}", in_json)
        yield html.escape(plain)
    yield unquote(text)
    if _HEX.fullmatch(text.replace("-", "")):
        yield from (text.lower(), text.upper())


def without_key(text: str, node: Node) -> str:
    """Replace the node's provider key in a string with the placeholder `{key}`, in plain and in encoded form. A very
    short key is not replaced where it stands alone, because it would match unrelated words."""
    key = node.secret.value
    forms = list(key_forms(node))
    if len(key) >= MIN_KEY_CHARS:
        forms.append(key)
    for form in sorted(forms, key=len, reverse=True):
        text = text.replace(form, KEY)
    return text
