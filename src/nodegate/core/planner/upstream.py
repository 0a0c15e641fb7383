"""What requests to a node look like: the Host header that it gets, the path, and its key where that belongs.

HAProxy sends the name of the server that it picked, so that a header value is a server's name too: made of letters,
digits, dots, colons and dashes, and no other server's in the pool. docs/decisions/0022-host-header.md tells why.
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
from urllib.parse import quote, quote_plus, unquote, urlsplit

from nodegate.common.errors import Malformed
from nodegate.common.model import Node, Server
from nodegate.common.model.lanes import pool_and_lane
from nodegate.common.model.runtime_maps import CALLED
from nodegate.common.redaction import SHORTEST_KEY, looks_secret
from nodegate.common.settings.nodes import KEY

_USUAL_PORTS = {"http": "80", "https": "443"}


@lru_cache(maxsize=65_536)
def host_header(url: str) -> str:
    """The host and port of a node's URL as a browser would send them: no port where it is the scheme's own."""
    parts = urlsplit(url)
    return parts.netloc.removesuffix(f":{_USUAL_PORTS.get(parts.scheme)}")


def spellings(url: str) -> Iterator[str]:
    """Names for servers of the node at `url`, without end, the best first. All mean its host and port to whoever reads
    them: a port may have any number of leading zeros. (The case of letters may not count for hosts either, but geth
    compares it.) An IPv6 address, whose brackets no server's name can have, is replaced by an IPv4 address of the
    loopback that is made from it: nodes that look at the header let any address pass.
    """
    parts = urlsplit(url)
    host, port = parts.hostname or "", str(parts.port or _USUAL_PORTS.get(parts.scheme, ""))
    if ":" in host:
        host = ".".join(["127", *map(str, sha256(IPv6Address(host).packed).digest()[:3])])
    if port == _USUAL_PORTS.get(parts.scheme):
        yield host
    for zeros in count():
        yield f"{host}:{'0' * zeros}{port}"


@lru_cache(maxsize=65_536)  # asked of every node in every pass
def is_spelling(name: str, url: str) -> bool:
    best = next(spellings(url))
    return _plain(name, url) == _plain(best, url)


def _plain(name: str, url: str) -> tuple[str, str]:
    host, _, port = name.partition(":")
    return host, port.lstrip("0") or _USUAL_PORTS.get(urlsplit(url).scheme, "")


@dataclass(slots=True)
class Hosts:
    """The Host headers of one pass. `pools` are those whose nodes get their own names, `running` all servers, those of
    all lanes too: a name is free when its last owner is gone. `rewritten` are the ids of the nodes whose requests are
    rewritten: for those it is the id that the header tells."""

    pools: Set[str] = frozenset()
    running: Mapping[tuple[str, str], Server] = field(default_factory=dict)
    rewritten: Set[str] = frozenset()
    _taken: dict[str, set[str]] | None = None

    def of(self, node: Node, runs: Server | None) -> str | None:
        """The Host header for `node`, None where the client's own is passed on. What runs keeps its name as long as it
        is right, whoever else comes or goes."""
        if node.pool not in self.pools:
            return None
        if node.id in self.rewritten:
            return node.id + CALLED
        if runs is not None and runs.host and not runs.rewritten and is_spelling(runs.host, node.url):
            return runs.host
        taken = self._names(node.pool)
        name = next(name for name in spellings(node.url) if name not in taken)
        taken.add(name)
        return name

    def kept(self, node: Node, runs: Server) -> Server:
        """What runs, while nothing more is known of its node: with a name if its pool gives some now."""
        if (runs.host is not None) == (node.pool in self.pools):
            return runs
        return replace(runs, host=self.of(node, None))

    def _names(self, pool: str) -> set[str]:
        if self._taken is None:
            self._taken = {}
            for server in self.running.values():
                self._taken.setdefault(pool_and_lane(server.backend)[0], set()).add(
                    server.host or server.name
                )
        return self._taken.setdefault(pool, set())


_IN_PATHS = "-._~!$&'()*+,;=:@%"
"""What a part of a path may have besides letters and digits."""

MIN_HEX_KEY_CHARS = 16
"""A shorter hexadecimal key would turn up in the hashes of a chain by chance."""

_HEX = re.compile(r"[0-9a-fA-F]+")
_LONG_RUN = re.compile(r"[A-Za-z0-9]{12,}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """The path before that of each request, the headers that are added, and the key as it stands in a path. All are
    secret."""

    path: str = field(repr=False)
    headers: Mapping[str, str] = field(repr=False)
    key: str = field(default=KEY, repr=False)


def upstream_of(node: Node) -> Upstream:
    """How `node` is asked. Raises Malformed, without the key, when there is none, or no request can carry it."""
    path, key = urlsplit(node.url).path, node.secret.value
    if node.key is None:
        return Upstream(path=path, headers=node.headers)
    if not key:
        raise Malformed(f"its key is missing: {node.secret.fault or 'it was not read yet'}")
    headers = {name: _header(value, key) for name, value in node.headers.items()}
    if not all(value.isascii() and value.isprintable() and "  " not in value for value in headers.values()):
        raise Malformed("its key has characters that no header can carry")
    quoted = quote(key, safe=_IN_PATHS)
    return Upstream(path=path.replace(KEY, quoted), headers=headers, key=quoted)


def _header(value: str, key: str) -> str:
    """Basic authentication takes `USER:PASSWORD` in a form of its own."""
    if value == f"Basic {KEY}" and ":" in key:
        key = b64encode(key.encode()).decode()
    return value.replace(KEY, key)


def key_forms(node: Node) -> tuple[str, ...]:
    """The strings that reveal the node's key when the node repeats a request, the most important first: the key, the password of
    `USER:PASSWORD`, and their usual encodings. A key that could occur in data by chance counts only together with the path or
    header around it, because masking it would corrupt results."""
    key = node.secret.value
    return _key_forms(key, (urlsplit(node.url).path, *node.headers.values())) if key else ()


@lru_cache(maxsize=4096)  # asked in every pass
def _key_forms(key: str, templates: tuple[str, ...]) -> tuple[str, ...]:
    secrets = [key]
    if not _is_distinctive(key):
        secrets = [template.replace(KEY, key) for template in templates if KEY in template]
    if f"Basic {KEY}" in templates and ":" in key:
        user, _, password = key.partition(":")
        basic = b64encode(key.encode()).decode()
        secrets += [basic, basic.rstrip("="), password]
        secrets += [user] if looks_secret(user) else []
    # No encoding changes letters and digits: long runs of them are found in any.
    runs = [run for secret in secrets for run in _LONG_RUN.findall(secret) if looks_secret(run)]
    forms = (*secrets, *(form for secret in secrets for form in _encodings(secret)), *runs)
    return tuple(filter(_is_distinctive, dict.fromkeys(forms)))


def _is_distinctive(text: str) -> bool:
    return len(text) >= (MIN_HEX_KEY_CHARS if _HEX.fullmatch(text) else SHORTEST_KEY)


def _encodings(text: str) -> Iterator[str]:
    """`text` as URLs, JSON and HTML have it, and hexadecimal text in either case."""
    in_path = quote(text, safe=_IN_PATHS)
    for plain in (text, in_path):
        for encoded in (plain, quote(plain), quote(plain, safe=""), quote_plus(plain)):
            yield encoded
            yield re.sub("%[0-9A-F]{2}", lambda escape: escape[0].lower(), encoded)
        in_json = json.dumps(plain)[1:-1]
        yield in_json
        yield in_json.replace("/", "\\/")  # PHP
        yield re.sub("[&<>]", lambda char: f"\\u{ord(char[0]):04x}", in_json)  # Go
        yield re.sub("[&<>+'`]", lambda char: f"\\u{ord(char[0]):04X}", in_json)  # .NET
        yield re.sub("[&<>=']", lambda char: f"\\u{ord(char[0]):04x}", in_json)  # Gson
        yield html.escape(plain)
    yield unquote(text)
    if _HEX.fullmatch(text.replace("-", "")):
        yield from (text.lower(), text.upper())


def without_key(text: str, node: Node) -> str:
    """`text` with `{key}` in place of all `key_forms`, and of any key with `SHORTEST_KEY` characters."""
    key = node.secret.value
    for form in sorted(
        (*key_forms(node), *([key] if len(key) >= SHORTEST_KEY else [])), key=len, reverse=True
    ):
        text = text.replace(form, KEY)
    return text
