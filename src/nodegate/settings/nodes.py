"""`[[nodes]]`: nodes declared in the file, their provider limits and their API keys.

A node's URL and headers hold the placeholder `{key}` instead of the key, so both can be shown. A key typed into a URL
is detected and extracted.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from pathlib import PurePath
from typing import Annotated, Any
from urllib.parse import SplitResult, unquote, urlsplit, urlunsplit

from pydantic import (
    AfterValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from nodegate.base.net.addresses import url_host_port
from nodegate.base.text.redaction import ENV_KEY_PREFIX, looks_secret
from nodegate.model import Ownership
from nodegate.model.inventory import WEBSOCKET_URL
from nodegate.settings.checks import (
    Kind,
    Name,
    NodeUrl,
    Scalar,
    Section,
    checked_node_url,
    has_unencoded_login,
)
from nodegate.settings.labels import Labels

KEY = "{key}"


FILE_KEY_PREFIX = "file:"
"""Prefix of a node key that refers to a file."""

_PUBLIC = frozenset({"chains", "bc"})
"""The URL path segments after which a chain id follows. Such an id looks like a key, but is public."""

_HEADER = re.compile(r"[A-Za-z0-9-]+")
_VALUE = re.compile(r"[!-~]+(?: [!-~]+)*")
_CONNECTION = frozenset(
    {"host", "connection", "content-length", "transfer-encoding", "upgrade", "te", "trailer"}
)
_SENSITIVE_NAME = re.compile(r"auth|key|token|secret|password|cookie", re.IGNORECASE)


def is_reference(key: str) -> bool:
    """True for a `file:` or `env:` reference, False for a literal key."""
    return key.startswith((FILE_KEY_PREFIX, ENV_KEY_PREFIX))


def extract_key(fields: Any) -> Any:
    """Move a secret out of the URL in a node's raw `fields`, so that the URL can be shown.

    An API key in the URL moves to the field `key`, and `{key}` takes its place. A user name and password also move to
    `key`, and are then sent in an Authorization header. An invalid URL is left for later validation."""
    if not isinstance(fields, Mapping) or not isinstance(fields.get("url"), str) or fields.get("key"):
        return fields
    url = fields["url"]
    headers = fields.get("headers") or {}
    if KEY in url or not isinstance(headers, Mapping) or has_unencoded_login(url):
        return fields
    try:
        parts = urlsplit(url)
    except ValueError:
        return fields
    login, at, netloc = parts.netloc.rpartition("@")
    if at and ":" in login and not headers:
        url = urlunsplit(parts._replace(netloc=netloc))
        return {**fields, "url": url, "key": unquote(login), "headers": {"Authorization": f"Basic {KEY}"}}
    url, key = split_key(parts)
    if not key:
        return fields
    if isinstance(options := fields.get("options"), Mapping):
        fields = {**fields, "options": options_without_key(options, key)}
    return {**fields, "url": url, "key": key}


def options_without_key(options: Mapping[str, Scalar], key: str | None) -> Mapping[str, Scalar]:
    """Replace a literal key in the WebSocket URL by `{key}`."""
    url = options.get(WEBSOCKET_URL)
    if key and isinstance(url, str):
        return {**options, WEBSOCKET_URL: url.replace(key, KEY)}
    return options


def split_key(url: SplitResult, is_secret: Callable[[str], bool] = looks_secret) -> tuple[str, str]:
    """The URL with `{key}` in place of its first secret, and that secret; "" if it has none."""
    before, key, after = _secret_in(url.path, is_secret)
    if key:
        return urlunsplit(url._replace(path=before + KEY + after)), key
    parameters = url.query.split("&")
    for number, parameter in enumerate(parameters):
        name, _, value = parameter.partition("=")
        if value and KEY not in value and (_SENSITIVE_NAME.search(name) or is_secret(value)):
            parameters[number] = f"{name}={KEY}"
            return urlunsplit(url._replace(query="&".join(parameters))), value
    return urlunsplit(url), ""


def checked_websocket_url(text: str) -> str:
    """Validate a ws or wss URL, and return the http or https URL of its handshake. Errors never quote a secret."""
    if not text.startswith(("ws://", "wss://")):
        raise ValueError("write a URL such as ws://192.0.2.1:8546 or wss://ws.example.org/{key}")
    url = checked_node_url("http" + text.removeprefix("ws"))
    if KEY not in url and split_key(urlsplit(url))[1]:
        raise ValueError(f"write {KEY} in place of the secret, and say in `key` where that is")
    return url


def _secret_in(path: str, is_secret: Callable[[str], bool]) -> tuple[str, str, str]:
    """Find the first segment of a URL path that looks like a secret. Returns the text before it, the segment, and the
    text after it; `(path, "", "")` if there is none."""
    segments = path.split("/")
    for number, segment in enumerate(segments):
        if is_secret(segment) and segments[number - 1] not in _PUBLIC:
            return "/".join([*segments[:number], ""]), segment, "/".join(["", *segments[number + 1 :]])
    return path, "", ""


def checked_key(text: str) -> str:
    """Validate and strip a key or key reference. Errors never quote it."""
    text = text.strip()
    if text.startswith(FILE_KEY_PREFIX) and not PurePath(text.removeprefix(FILE_KEY_PREFIX)).is_absolute():
        raise ValueError(f"use an absolute path, such as {FILE_KEY_PREFIX}/etc/nodegate/keys/example")
    if (
        text.startswith(ENV_KEY_PREFIX)
        and re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", text.removeprefix(ENV_KEY_PREFIX)) is None
    ):
        raise ValueError(f"write {ENV_KEY_PREFIX}NAME with the name of an environment variable")
    if not text or not text.isprintable():
        raise ValueError(
            f"write where the key is, such as {FILE_KEY_PREFIX}/etc/nodegate/keys/example or {ENV_KEY_PREFIX}EXAMPLE_KEY"
        )
    return text


def is_secret_header(name: str, value: str) -> bool:
    words = value.split()
    return bool(words and _SENSITIVE_NAME.search(name)) or any(map(looks_secret, words))


def checked_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Validate a node's headers, which must use `{key}` for secrets. Errors never quote a value."""
    for name, value in headers.items():
        if _HEADER.fullmatch(name) is None or name.lower() in _CONNECTION:
            raise ValueError(f"{name[:80]!r} is not a header that can be set per node")
        if _VALUE.fullmatch(value) is None:
            raise ValueError(f"the value of {name} must be plain text, with single spaces at most")
        if KEY not in value and is_secret_header(name, value):
            raise ValueError(f"write {KEY} in place of the secret in {name}, and say in `key` where that is")
    return dict(headers)


def check_key_usage(url: str, headers: Mapping[str, str], key: str | None) -> None:
    """Check that a node has a `key` exactly if its URL or headers contain `{key}`. Raises ValueError otherwise.

    Also raises if the URL seems to hold a second secret, which would not be redacted. With basic authentication, a
    random-looking path segment is allowed, because it is assumed to be the account name."""
    used = KEY in url or any(KEY in value for value in headers.values())
    if used and key is None:
        raise ValueError(
            f"{KEY} stands for a key: say where it is, such as key = {FILE_KEY_PREFIX}/etc/nodegate/keys/example"
        )
    if key is not None and not used:
        raise ValueError(f"is used nowhere: write {KEY} where it belongs, in `url` or `headers`")
    has_password = f"Basic {KEY}" in headers.values()
    parts = urlsplit(url)
    shown = parts._replace(path="") if KEY in url or has_password else parts
    if key is not None and split_key(shown)[1]:
        raise ValueError(
            "is not the only secret: a part of `url` looks like one, too, and lists would show it. A node has "
            "one key; get one from its provider that works alone"
        )


NodeKey = Annotated[str, AfterValidator(checked_key)]
Headers = Annotated[dict[str, str], AfterValidator(checked_headers)]


MethodPattern = Annotated[str, Field(pattern=r"^[A-Za-z0-9_.:*-]{1,64}$")]


class ProviderSettings(Section):
    """The limits and the price of a node that is run by an RPC provider. A limit that is not set does not apply."""

    model_config = ConfigDict(strict=True)

    requests_per_second: int | None = Field(None, ge=1)
    """Maximum number of calls per second."""
    requests_per_day: int | None = Field(None, ge=1)
    """Daily quota in calls. It resets at 00:00 UTC."""
    requests_per_month: int | None = Field(None, ge=1)
    """Monthly quota in calls. It resets on the first of the month at 00:00 UTC."""
    methods: Annotated[tuple[MethodPattern, ...], Field(strict=False)] = ()
    """Methods that the provider serves, with `*` as a wildcard, such as `["eth_*", "net_version"]`. If empty, it
    serves all."""
    max_block_range: int | None = Field(None, ge=1)
    """Maximum number of blocks in one `eth_getLogs` call."""
    max_batch: int | None = Field(None, ge=1)
    """Maximum number of calls in one batch."""
    price: Annotated[Decimal | None, Field(strict=False)] = Field(None, ge=0)
    """Price of one million calls, for cost reports."""
    currency: str = Field("", max_length=12, pattern=r"^[\p{L}\p{N}\p{Sc}]*$")
    """Currency of the price, such as `EUR`."""


def provider_value(name: str, text: object) -> object:
    """Parse a provider field that tables and Consul store as a string; other values are returned unchanged."""
    if not isinstance(text, str):
        return text
    if name == "methods":
        return text.replace(",", " ").split()
    if re.fullmatch(r"[0-9]{1,15}", text) and name != "currency":
        return int(text)
    return text


class NodeSettings(Section):
    """A [node](guides/nodes.md) that is declared in the file. The admin API takes the same fields."""

    url: NodeUrl
    """URL of the node's API: scheme, host, port, path and query. Write `{key}` in place of a provider's API key."""
    kind: Kind
    """[Kind](reference/node-kinds.md) (protocol) of the node, such as `evm` or `iri`."""
    id: Name | None = None
    """Name of the node in the registry, in HAProxy and in metrics. If unset, it is made from the URL:
    `http://192.0.2.1:14265` becomes `192.0.2.1-14265`."""
    pool: Name = "main"
    """Pool that the node belongs to."""
    weight: int = Field(100, ge=0, le=256)
    """Share of the requests, relative to the weights of the pool's other nodes. A node with weight 0 gets no new
    requests."""
    maxconn: int | None = Field(None, ge=1, description="concurrent requests; null: the pool's setting")
    """Maximum number of concurrent requests. If unset, the pool's `maxconn` applies."""
    tls_verify: bool = True
    """Verify the node's certificate if its URL is HTTPS."""
    tier: int = Field(1, ge=1, le=9, description="nodes of a higher tier serve when lower ones have too few")
    """Failover [tier](guides/fallback-provider.md#failover-tiers). Tiers 2 and up are backups, which serve only
    while the lower tiers have too few healthy nodes."""
    ownership: Annotated[Ownership | None, Field(strict=False)] = Field(
        None, description="whose node it is; null: not stated"
    )
    """[Whose node it is](guides/nodes.md#state-whose-node-it-is). Set it for a node with a key or a password, whose
    ownership is otherwise unknown."""
    provider: ProviderSettings | None = Field(None, description="the provider's limits and price; null: none")
    labels: Labels = Field(default_factory=dict, description="free name-value pairs, such as the region")
    """Your own labels for filters, tables and metrics, such as `{ region = "eu" }`. A node can have 16."""
    options: Mapping[str, Scalar] = Field(default_factory=dict)
    """Options that are specific to the node's [kind](reference/node-kinds.md)."""
    headers: Headers = Field(
        default_factory=dict, description="added to each request to the node; {key} stands for its key"
    )
    """Headers to add to each request to the node, such as `{ Authorization = "Bearer {key}" }`."""
    key: NodeKey | None = Field(
        None,
        validate_default=True,
        repr=False,
        description="what {key} stands for in `url` and `headers`: file:PATH or env:NAME, on the gateway",
    )
    """Where to read the secret that replaces `{key}` in `url` and `headers`: `"file:keys/example"` or
    `"env:EXAMPLE_KEY"`."""

    @model_validator(mode="before")
    @classmethod
    def _extract_key(cls, fields: Any) -> Any:
        return extract_key(fields)

    @field_validator("key")
    @classmethod
    def _is_used(cls, key: str | None, info: ValidationInfo) -> str | None:
        url = info.data.get("url")
        headers = info.data.get("headers")
        if url is not None and headers is not None:  # a field is missing if it failed its own validation
            check_key_usage(url, headers, key)
        return key

    @property
    def node_id(self) -> str:
        """The declared id, or the one made from the URL."""
        return self.id or default_id(self.url)


def default_id(url: str) -> str:
    """Derive a readable node id from a URL's host and port: `http://192.0.2.1:14265/x` becomes `192.0.2.1-14265`."""
    host, port = url_host_port(url)
    name = re.sub(r"[^A-Za-z0-9.-]+", "-", host).strip("-.")
    return f"{name}-{port}"[-63:].lstrip("-._")
