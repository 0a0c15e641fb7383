"""Converts the URLs, headers and login of an upstream in another gateway's configuration to a node's fields. The
upstream's secret becomes the node's API key, and is replaced by the placeholder `{key}`. Pure.

An environment variable that holds only the API key is not expanded: it becomes the reference `env:NAME`, which the
gateway resolves later. All other variables are expanded here. An upstream is rejected if a secret from a variable would
remain in a field that node listings show.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote, urlsplit

from nodegate.base.text.redaction import ENV_KEY_PREFIX, MIN_KEY_CHARS, MIN_SEGMENT_CHARS, looks_secret
from nodegate.nodes.records.lists.fields import NOT_HTTP
from nodegate.nodes.records.lists.variables import UnusableUpstream, Variables
from nodegate.settings.checks import checked_node_url
from nodegate.settings.nodes import (
    KEY,
    check_key_usage,
    checked_headers,
    checked_key,
    checked_websocket_url,
    extract_key,
    is_secret_header,
    split_key,
)

_PAST_HOST = re.compile(r"\w+://[^/?]*[/?]")
_LONG_RUN = re.compile(r"[A-Za-z0-9]{16,}")

_TWO_SECRETS = "a node can have only one secret, and lists would show the second"


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The connection settings of an upstream, as written in another gateway's file. Each string may contain
    variables."""

    url: str = field(repr=False)
    ws_url: str = field(default="", repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    login: tuple[str, ...] = field(default=(), repr=False)
    """The user name and the password; empty without a login."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """An upstream's URL and headers, with environment variables expanded and `{key}` in place of its secret. Either
    `key` is the secret itself, or `reference` names the environment variable that holds it."""

    url: str = field(repr=False)
    headers: Mapping[str, str] = field(repr=False)
    key: str = field(default="", repr=False)
    reference: str = ""

    def fields(self) -> dict[str, Any]:
        key = ENV_KEY_PREFIX + self.reference if self.reference else self.key
        fields = {"url": self.url, "headers": dict(self.headers), "key": key}
        return {name: value for name, value in fields.items() if value}


def resolve(endpoint: Endpoint, variables: Variables) -> Access:
    """Expand the environment variables in an upstream's URL, headers and login, and replace its secret with `{key}`.

    Raises UnusableUpstream if the upstream cannot become a node. Values that come from no variable are not fully
    checked here, but later with the rest of the node.
    """
    _check_scheme(variables.expanded(endpoint.url))
    reference = _reference(endpoint, variables)
    names = variables.names_in(endpoint.url, *endpoint.headers.values(), *endpoint.login)
    expanded = [name for name in names if name != reference]
    variables.require(expanded)
    url = variables.expanded(endpoint.url, reference)
    if not re.match(r"https?://[^/]", url, re.IGNORECASE) or "${" in url:
        raise UnusableUpstream(NOT_HTTP)
    if reference and KEY in url.split("/")[2].partition("?")[0]:
        raise _key_in_host(reference)
    if endpoint.login:
        user, password = (quote(variables.expanded(part), safe="") for part in endpoint.login)
        url = url.replace("://", f"://{user}:{password}@", 1)
    headers = {name: variables.expanded(value, reference) for name, value in endpoint.headers.items()}
    access = Access(url=url, headers=headers, reference=reference)
    if not reference:
        access = _with_key(access)
    if not expanded:
        return access
    return _without_secrets(access, expanded, variables)


def websocket_url(text: str, access: Access, variables: Variables) -> str:
    """Expand the environment variables in `text`, an upstream's WebSocket URL, and replace the API key from `access`
    with `{key}`. Raises UnusableUpstream if the result is invalid or would show a secret."""
    expanded = [name for name in variables.names_in(text) if name != access.reference]
    variables.require(expanded)
    url = _masked(variables.expanded(text, access.reference), access, variables)
    if "${" in url or (expanded and not url.startswith(("ws://", "wss://"))):
        raise UnusableUpstream("it is not a complete ws or wss URL")
    if expanded:
        try:
            checked_websocket_url(url)
        except ValueError:
            raise _invalid(expanded) from None
        _check_hidden(replace(access, url=url), expanded, variables)
        if any(word not in access.url for word in _possible_keys(url, expanded, variables)):
            raise UnusableUpstream(_TWO_SECRETS)
    return url


def _check_scheme(url: str) -> None:
    """Raise UnusableUpstream for a provider shorthand such as `alchemy://KEY`. Call this before reporting unset
    environment variables, because setting them would not make such a URL usable."""
    scheme, found, _ = url.lower().partition("://")
    if found and re.fullmatch(r"[a-z+]{2,20}", scheme) and scheme not in {"http", "https"}:
        raise UnusableUpstream(f"{scheme}:// needs to be replaced with the node's http or https URL")


def _reference(endpoint: Endpoint, variables: Variables) -> str:
    """The name of the environment variable that holds the endpoint's API key and nothing else; "" if there is none.
    Raises UnusableUpstream if the endpoint has more than one secret."""
    # A variable with the login's user name is not an API key, even though Infura's URLs repeat it in the path.
    account = variables.names_in(*endpoint.login[:1])
    possible = [name for name in _single_words(endpoint.url, variables) if name not in account]
    possible += variables.names_in(*endpoint.headers.values())
    credentials = [value for name, value in endpoint.headers.items() if is_secret_header(name, value)]
    secrets = {
        name for name in possible if variables.is_secret(name) or name in variables.names_in(*credentials)
    }
    if len(secrets) + bool(endpoint.login) > 1:
        raise UnusableUpstream(_TWO_SECRETS)
    if secrets:
        return secrets.pop()
    if len(set(possible)) != 1 or endpoint.login or credentials:
        return ""
    # Only one variable could be the API key. Accept it whatever its name, unless another part of the URL looks like a
    # key.
    key = extract_key({"url": variables.expanded(endpoint.url)}).get("key")
    return possible[0] if key is None or variables.value_of(possible[0]) in key else ""


def _single_words(url: str, variables: Variables) -> Iterator[str]:
    """Yield the environment variables in `url` that could hold an API key: those after the host whose value is within
    one path segment or query parameter, or whose name suggests a secret."""
    for name, position in variables.found_in(url):
        before = variables.expanded(url[:position])
        separators = "&" if "?" in before else "/?"
        is_one_word = not any(each in variables.value_of(name) for each in separators)
        if _PAST_HOST.match(before) and (is_one_word or variables.has_secret_name(name)):
            yield name


def _with_key(access: Access) -> Access:
    """Return `access` with its first credential moved to the field `key`, and replaced by `{key}`. Headers are searched
    before the URL."""
    for name, value in access.headers.items():
        if is_secret_header(name, value):
            key = value.split()[-1]
            headers = {name: value.replace(key, KEY) for name, value in access.headers.items()}
            return replace(access, headers=headers, key=key)
    found = extract_key({"url": access.url})
    headers = {**access.headers, **found.get("headers", {})}
    return Access(url=found["url"], headers=headers, key=found.get("key", ""))


def _without_secrets(access: Access, expanded: list[str], variables: Variables) -> Access:
    """Replace with `{key}` any secret that the `expanded` environment variables have put into `access`, and validate
    the result. Raises UnusableUpstream.

    Validation cannot be left to the node's model, because its error messages would quote the secret.
    """
    access = replace(access, url=_masked(access.url, access, variables))
    try:
        checked_node_url(access.url)
        checked_headers(access.headers)
        if access.key:
            checked_key(access.key)
    except ValueError:
        raise _invalid(expanded) from None
    if not (access.key or access.reference) and (words := _possible_keys(access.url, expanded, variables)):
        url, key = split_key(urlsplit(access.url), words[-1].__eq__)
        access = replace(access, url=url, key=key)
    _check_hidden(access, expanded, variables)
    try:
        check_key_usage(access.url, access.headers, access.key or access.reference or None)
    except ValueError:
        raise UnusableUpstream(_TWO_SECRETS) from None
    return access


def _masked(url: str, access: Access, variables: Variables) -> str:
    """Return `url` with the placeholder `{key}` wherever its path or query contains the API key of `access`."""
    key = access.key or variables.value_of(access.reference)
    host = _PAST_HOST.match(url)
    if not (host and key):
        return url
    rest = url[host.end() :]
    if len(key) >= MIN_KEY_CHARS:
        rest = rest.replace(key, KEY)
    elif KEY in access.url:
        # A short API key may also occur by chance, so replace it only as a whole path segment or query value.
        rest = re.sub(rf"(?<![^/=]){re.escape(key)}(?![^/?&])", KEY, rest)
    return host[0] + rest


def _possible_keys(url: str, expanded: list[str], variables: Variables) -> list[str]:
    """The parts of `url` that may be API keys: long path segments and query values that came from the `expanded`
    environment variables. They count even if they do not look random, because a URL is usually kept in a variable for
    being secret."""
    parts = urlsplit(url)
    words = [*parts.path.split("/"), *(each.partition("=")[2] for each in parts.query.split("&"))]
    return [
        word
        for word in words
        if len(word) >= (MIN_KEY_CHARS if any(map(str.isdigit, word)) else MIN_SEGMENT_CHARS)
        and any(word in variables.value_of(name) for name in expanded)
    ]


def _check_hidden(access: Access, expanded: list[str], variables: Variables) -> None:
    """Raise UnusableUpstream if `access.url` still shows a secret that came from one of the `expanded` environment
    variables. The URL must be valid."""
    parts = urlsplit(access.url)
    account = access.key.partition(":")[0] if ":" in access.key else ""
    second_key = split_key(parts, lambda word: looks_secret(word) or bool(_random_runs(word)))[1]
    for name in expanded:
        value = variables.value_of(name)
        is_key = variables.has_secret_name(name) and "://" not in value and value not in access.key
        if (is_key and value in parts.netloc) or any(run in value for run in _random_runs(parts.netloc)):
            raise _key_in_host(name)
        if is_key and value in access.url:
            raise UnusableUpstream(_TWO_SECRETS)
        if second_key not in {"", account} and second_key.replace(KEY, access.key) in value:
            raise UnusableUpstream(_TWO_SECRETS)


def _random_runs(text: str) -> list[str]:
    """The parts of `text` that look like keys. Short random parts do not count, because the host names of containers
    and virtual machines have them."""
    return list(filter(looks_secret, _LONG_RUN.findall(text)))


def _key_in_host(name: str) -> UnusableUpstream:
    return UnusableUpstream(f"{name} seems to put a key into the host name, which lists would show")


def _invalid(names: list[str]) -> UnusableUpstream:
    return UnusableUpstream(
        f"with {' and '.join(names)}, a URL or header is not valid or has a second secret"
    )
