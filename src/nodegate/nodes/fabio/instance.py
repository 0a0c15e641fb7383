"""Converts one Consul service instance to a node, using its checks, its meta and its tags.

Two sorts of tags are understood: Fabio's routing tags, and the legacy `haproxy.*` tags of the IRI balancer that was
built from HAProxy, Consul and consul-template. The result does not depend on other instances, so it is computed only
once per registration.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Literal

from pydantic import ValidationError

from nodegate.base.chains import ORIGINAL_KIND
from nodegate.base.net.addresses import bracketed, is_address
from nodegate.model import OWNER_LABEL, Intent, Node, Ownership, Provider, Scalar, Source, provider_of
from nodegate.nodes.catalog import CRITICAL, SERF_CHECK, Instance
from nodegate.nodes.fabio import tags
from nodegate.nodes.fabio.options import UPSTREAM
from nodegate.nodes.fabio.tags import Tag, target_of
from nodegate.settings.checks import NAME, checked_node_url, checked_url
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.labels import checked_labels, pop_labels
from nodegate.settings.nodes import (
    ProviderSettings,
    check_key_usage,
    checked_headers,
    checked_key,
    provider_value,
)
from nodegate.settings.ownership import IN_DOUBT, marks_third_party, parse_ownership, states_ownership

LEGACY_PREFIX = "haproxy."


@dataclass(frozen=True, slots=True, kw_only=True)
class LegacyTags:
    """A Consul service's parsed `haproxy.*` tags.

    `weight` is 0 to 256, relative to the service's other instances. `maxconn` limits concurrent requests, and
    `maxconn_pow` concurrent proof-of-work requests (None: unset). `pow` says whether the node does proof of work;
    "only" means that it does nothing else.
    """

    weight: int = 1
    maxconn: int | None = None
    maxconn_pow: int | None = None
    https: bool = False
    verify: bool = False
    pow: Literal["false", "true", "only"] = "false"


def has_legacy_tags(tags: Iterable[str]) -> bool:
    return any(tag.strip().startswith(LEGACY_PREFIX) for tag in tags)


def parse_legacy_tags(tags: Iterable[str]) -> tuple[LegacyTags, tuple[str, ...]]:
    """Parse the `haproxy.*` tags among `tags`, and return an error message for each invalid one. A setting whose tag is
    invalid keeps its default."""
    legacy = LegacyTags()
    errors = []
    for tag in (tag.strip() for tag in tags):
        if not tag.startswith(LEGACY_PREFIX):
            continue
        name, equals, value = tag.removeprefix(LEGACY_PREFIX).partition("=")
        parser = _LEGACY_PARSERS.get(name)
        if parser is None or not equals:
            errors.append(
                f"tag {tag!r} is not one of {', '.join(f'{LEGACY_PREFIX}{known}=' for known in _LEGACY_PARSERS)}"
            )
            continue
        try:
            legacy = parser(legacy, value.strip())
        except ValueError as error:
            errors.append(f"tag {tag!r}: {error}")
    return legacy, tuple(errors)


def _number(value: str, low: int, high: int) -> int:
    if not (value.isascii() and value.isdigit() and low <= int(value[:10]) <= high):
        raise ValueError(f"expected a number from {low} to {high}")
    return int(value)


def _one_of(value: str, *known: str) -> str:
    if value.lower() not in known:
        raise ValueError(f"expected one of {', '.join(known)}")
    return value.lower()


_LEGACY_PARSERS: Mapping[str, Callable[[LegacyTags, str], LegacyTags]] = {
    "weight": lambda tags, value: replace(tags, weight=_number(value, 0, 256)),
    "maxconn": lambda tags, value: replace(tags, maxconn=_number(value, 1, 1_000_000)),
    "maxconnpow": lambda tags, value: replace(tags, maxconn_pow=_number(value, 1, 1_000_000)),
    "scheme": lambda tags, value: replace(tags, https=_one_of(value, "http", "https") == "https"),
    "pow": lambda tags, value: replace(tags, pow=_one_of(value, "false", "true", "only")),  # type: ignore[arg-type]
    "sslverify": lambda tags, value: replace(
        tags, verify=_one_of(value, "0", "1", "false", "true") in {"1", "true"}
    ),
}


NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE = "_service_maintenance:"


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceHealth:
    """A service instance's health in Consul. `failing` is the reason why the instance must not get requests; empty if
    it may. `maintenance` is True in Consul's maintenance mode. `unchecked` is True if the instance has no check of its
    own."""

    failing: str = ""
    maintenance: bool = False
    unchecked: bool = False


def instance_health(instance: Instance, settings: FabioSettings) -> InstanceHealth:
    critical = [check.id for check in (*instance.node_checks, *instance.checks) if check.status == CRITICAL]
    if any(name == NODE_MAINTENANCE or name.startswith(SERVICE_MAINTENANCE) for name in critical):
        return InstanceHealth(maintenance=True)
    if SERF_CHECK in critical:
        return InstanceHealth(failing=f"Consul node {instance.node} is lost (serfHealth is critical)")
    own = [check for check in instance.checks if not check.id.startswith("_")]
    if not own:
        return InstanceHealth(unchecked=True)
    bad = [check for check in own if check.status not in settings.service_status]
    if not bad or (settings.checks_required == "one" and len(bad) < len(own)):
        return InstanceHealth()
    # Leave the check's output out of the message, or the message would change with every run of the check.
    reasons = (f"Consul check {check.name or check.id!r} is {check.status}" for check in bad)
    return InstanceHealth(failing="; ".join(reasons))


META_PREFIX = "nodegate-"
"""Prefix of nodegate's keys in a service's meta: `nodegate-kind`, `nodegate-OPTION`."""

OPTION_PATH = "probe_path"
"""The key in a Consul service's meta (`nodegate-probe_path`) that sets the `path` option of the kind `http`. The key
`nodegate-path` is already taken: it sets the path of the node's URL."""

GIVEN_BY_TAGS = ("path", "scheme", "tls_verify", "weight")
"""The `nodegate-*` meta keys that are ignored for a Consul service with routing tags, because its tags and its weight
in Consul set these values."""

LENIENT_STATUSES = "200-499"
"""Statuses that nodegate's probe accepts from a service that Consul also checks: anything but a server error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """One Consul service instance converted to a node, before name conflicts with other instances are resolved.

    - `node` has the id and pool that the instance asks for; None if the instance gets no requests.
    - `part` is its weight relative to the pool's other tagged instances; None if the instance is defined by its meta.
    - `registers` are the service names under which its `register=NAME` options ask the gateway to register in Consul.
    - `faults` are error messages, each starting with the service and the instance.
    """

    node: Node | None = None
    routing: tuple[Tag, ...] = ()
    part: int | None = None
    faults: tuple[str, ...] = ()
    registers: frozenset[str] = frozenset()


def is_relevant(instance: Instance, settings: FabioSettings) -> bool:
    """True if the Consul service instance should become a node: it has a Fabio routing tag, a `haproxy.*` tag, or the
    meta key `nodegate-kind`. Each sort of tag counts only if `settings` enable it."""
    return f"{META_PREFIX}kind" in instance.meta or _is_tagged(instance, settings)


def _is_tagged(instance: Instance, settings: FabioSettings) -> bool:
    if settings.enabled and any(tags.is_routing(tag, settings.tag_prefix) for tag in instance.tags):
        return True
    return settings.predecessor and has_legacy_tags(instance.tags)


def read_instance(instance: Instance, settings: FabioSettings) -> Draft:
    """Convert a Consul service instance that has nodegate's meta or routing tags to a preliminary node. Never raises:
    errors in the registration are returned in the result's `faults`."""
    draft = _draft(instance, settings)
    label = f"service {instance.service!r}, instance {instance.id!r}"
    return replace(draft, faults=tuple(f"{label}: {fault}" for fault in draft.faults))


def _draft(instance: Instance, settings: FabioSettings) -> Draft:
    if not _is_tagged(instance, settings):
        try:
            return Draft(node=_meta_node(instance, settings))
        except ValueError as error:
            return Draft(faults=(str(error),))
    errors: list[str] = []
    routing = _tags_of(instance, settings, errors)
    legacy: LegacyTags | None = None
    if settings.predecessor and has_legacy_tags(instance.tags):
        legacy, tag_errors = parse_legacy_tags(instance.tags)
        errors += tag_errors
    if not routing and legacy is None:
        return Draft(faults=tuple(errors))
    health = instance_health(instance, settings)
    if health.unchecked and not settings.unchecked and legacy is None:
        errors.append("it has no check of its own, so it is not routed; give it one, or set fabio.unchecked")
        return Draft(faults=tuple(errors))
    if settings.strict and health.failing:
        return Draft(faults=tuple(errors))
    node = _node(instance, routing, legacy, health, errors)
    if legacy is not None:
        part = legacy.weight
    elif settings.strict:
        part = 1
    else:
        part = instance.weights_passing
    registers = frozenset(tag.options.registers for tag in routing if tag.options.registers)
    distinct = _deduplicate(routing, errors)
    return Draft(node=node, routing=distinct, part=max(0, part), faults=tuple(errors), registers=registers)


def _tags_of(instance: Instance, settings: FabioSettings, errors: list[str]) -> list[Tag]:
    """The instance's usable routing tags, in Fabio's order."""
    found: list[Tag] = []
    if not settings.enabled:
        return []
    others = tags.other_tags(instance.tags, settings.tag_prefix)
    for text in instance.tags:
        if not tags.is_routing(text, settings.tag_prefix):
            continue
        tag = tags.parse(
            text,
            prefix=settings.tag_prefix,
            datacenter=instance.datacenter,
            strict=settings.strict,
            glob_hosts=settings.glob_hosts,
            glob_paths=settings.matcher == "glob",
        )
        if isinstance(tag, str):
            errors.append(f"tag {text!r}: {tag}")
            continue
        errors += (f"tag {text!r}: {remark}" for remark in tag.warnings)
        auth = tag.options.treatment.auth
        if auth and auth not in settings.auth:
            errors.append(f"tag {text!r}: there is no fabio.auth.{auth}; all requests are refused")
        found.append(replace(tag, target=target_of(tag, instance, others)))
    return sorted(found, key=lambda tag: tag.target.command, reverse=True)


def _deduplicate(found: Sequence[Tag], errors: list[str]) -> tuple[Tag, ...]:
    """Keep the first of the tags with the same route, address and weight, as Fabio's table does."""
    kept: dict[tuple[str, str, str, float], Tag] = {}
    for tag in found:
        known = kept.setdefault((tag.host, tag.path, tag.target.url, tag.options.weight), tag)
        if known is not tag and known.text != tag.text:
            errors.append(
                f"tag {(tag.host + tag.path + ' ' + tag.text).strip()!r}: another tag offers the same route, "
                f"with {known.text or 'no options'}; that one is used"
            )
    return tuple(kept.values())


def _node(
    instance: Instance,
    routing: Sequence[Tag],
    legacy: LegacyTags | None,
    health: InstanceHealth,
    errors: list[str],
) -> Node | None:
    """Build the node for a Consul service instance with routing tags or `haproxy.*` tags. Returns None if its address
    or ownership is invalid. Messages are appended to `errors`."""
    proxied = [tag for tag in routing if tag.options.treatment.redirect is None]
    if legacy is None:
        https = any(tag.options.https for tag in proxied)
        verify = all(tag.options.verify for tag in routing)
    else:
        https = legacy.https
        verify = legacy.verify
    if len({tag.options.https for tag in proxied}) > 1:
        errors.append("its tags disagree on proto; HTTPS is used")
    errors += (
        f"meta {META_PREFIX}{key} has no effect on a service with routing tags"
        for key in GIVEN_BY_TAGS
        if META_PREFIX + key in instance.meta
    )
    kind, pool, maxconn, options = _from_meta(instance, legacy)
    if legacy is not None and legacy.maxconn_pow is not None and kind != ORIGINAL_KIND:
        errors.append(f"tag haproxy.maxconnpow has no effect: kind {kind} has no proof of work")
    hosts = (tag.options.treatment.host for tag in routing)
    name = next((host for host in hosts if host not in {"", UPSTREAM}), "")
    named = https and name and re.fullmatch(r"[0-9.]+|.*:.*", name) is None and is_address(instance.address)
    tier = instance.meta.get(f"{META_PREFIX}tier", "")
    provider = None
    try:
        ownership = _ownership(instance)
        labels = checked_labels(_labels(instance, errors) | _doubt_labels(instance, kind, pool))
    except ValueError as error:
        # Skip the node: without valid ownership and labels, a third party's node would be trusted.
        errors.append(str(error))
        return None
    try:
        provider = pop_provider(own_meta(instance))
    except ValueError as error:
        errors.append(str(error))
    scheme = "https" if https else "http"
    host = name if named else bracketed(instance.address)
    try:
        url = checked_url(f"{scheme}://{host}:{instance.port}")
    except ValueError as error:
        errors.append(f"it cannot be reached: {error}")
        return None
    return Node(
        id=as_name(instance.id),
        url=url,
        kind=kind,
        pool=pool,
        tls_verify=verify or not https,
        maxconn=maxconn,
        options=options,
        failing=health.failing,
        source=Source.SERVICE,
        intent=Intent.DRAIN if health.maintenance else Intent.SERVE,
        address=instance.address if named else None,
        tier=int(tier) if re.fullmatch("[1-9]", tier) else 1,
        ownership=ownership,
        provider=provider,
        labels=labels,
    )


def _labels(instance: Instance, errors: list[str]) -> dict[str, str]:
    """Return the node labels in the instance's meta. If any is invalid, append a message to `errors` and return none.

    If one of the labels names the node's owner, raise ValueError instead, because the node would lose its mark as a
    third party's.
    """
    labels = pop_labels(own_meta(instance))
    try:
        return checked_labels(labels)
    except ValueError as error:
        if OWNER_LABEL in map(str.lower, labels):
            raise
        errors.append(str(error))
        return {}


def _from_meta(
    instance: Instance, legacy: LegacyTags | None
) -> tuple[str, str, int | None, dict[str, Scalar]]:
    """Return a node's kind, pool, connection limit and kind-specific options. They come from the instance's
    `nodegate-*` meta, or else from its `legacy` tags or the defaults."""
    meta = own_meta(instance)
    for key in (*GIVEN_BY_TAGS, "tier", "ownership", *ProviderSettings.model_fields):
        meta.pop(key, None)
    pop_labels(meta)
    if legacy is None:
        maxconn = None
        default_kind = "http"
        default_pool = instance.service
    else:
        maxconn = legacy.maxconn
        default_kind = ORIGINAL_KIND
        default_pool = "pow" if legacy.pow == "only" else "main"
    limit = meta.pop("maxconn", "")
    if re.fullmatch(r"[1-9][0-9]{0,6}", limit):
        maxconn = int(limit)
    kind = meta.pop("kind", "") or default_kind
    pool = meta.pop("pool", "") or default_pool
    options = _kind_options(meta)
    if kind == "http" and not {"expect_status", "expect_body"} & options.keys() and instance.checks:
        options["expect_status"] = LENIENT_STATUSES
    if kind == ORIGINAL_KIND and legacy is not None:
        own = {"pow": legacy.pow != "false", "maxconn_pow": legacy.maxconn_pow}
        options |= {key: value for key, value in own.items() if value and key not in options}
    return as_name(kind), as_name(pool), maxconn, options


def _kind_options(meta: Mapping[str, str]) -> dict[str, Scalar]:
    """Parse the entries of `meta` as a node's kind-specific options. The caller has removed the entries that set node
    fields."""
    options = {}
    for key, text in meta.items():
        name = "path" if key == OPTION_PATH else key
        options[name] = parse_scalar(text)
    return options


def parse_scalar(text: str) -> Scalar:
    """Parse a meta value as an option: a boolean, an integer, or else the string itself."""
    if text in {"true", "false"}:
        return text == "true"
    if not re.fullmatch(r"-?(0|[1-9][0-9]{0,15})", text):
        return text
    return int(text)


def as_name(text: str) -> str:
    """Make `text` a valid nodegate name, replacing invalid characters with a dash."""
    return re.sub(r"[^A-Za-z0-9._-]+", "-", text)[:63].lstrip("._-") or "unnamed"


def own_meta(instance: Instance) -> dict[str, str]:
    """The instance's meta entries whose keys begin with `nodegate-`, with that prefix removed."""
    return {
        key.removeprefix(META_PREFIX): text
        for key, text in instance.meta.items()
        if key.startswith(META_PREFIX)
    }


def provider_meta(provider: Provider | None) -> dict[str, str]:
    """Convert a node's provider settings to entries for a Consul service's meta, omitting unset values. This is the
    inverse of `pop_provider`."""
    if provider is None:
        return {}
    meta = {}
    for name, value in asdict(provider).items():
        if value in (None, (), ""):
            continue
        meta[name] = " ".join(value) if isinstance(value, tuple) else str(value)
    return meta


def pop_provider(meta: dict[str, str]) -> Provider | None:
    """Remove the provider's entries from `meta` and parse them. Raises ValueError, naming the invalid entry."""
    fields = {name: meta.pop(name) for name in ProviderSettings.model_fields if name in meta}
    try:
        found = ProviderSettings.model_validate(
            {name: provider_value(name, text) for name, text in fields.items()}
        )
    except ValidationError as error:
        name = str(error.errors()[0]["loc"][0])
        raise ValueError(f"meta {name}: {fields[name]!r} is not valid") from error
    return provider_of(found.model_dump())


def _ownership(instance: Instance) -> Ownership | None:
    """Who runs the node, according to the instance's meta key `nodegate-ownership`; None without that key. Raises
    ValueError for an invalid value."""
    key = f"{META_PREFIX}ownership"
    try:
        return parse_ownership(instance.meta[key]) if key in instance.meta else None
    except ValueError as error:
        raise ValueError(f"meta {key}: {error}") from error


def _doubt_labels(instance: Instance, kind: str, pool: str) -> dict[str, str]:
    """Return labels that mark the node as untrusted if a tag or meta key suggests that a third party runs it.

    Returns no labels if the meta states the ownership explicitly. A service of kind `http` never gets any, because its
    tags are meant for other programs.
    """
    if kind == "http" or states_ownership(own_meta(instance)):
        return {}
    pairs = (tag.partition("=") for tag in instance.tags if tag != pool)
    tagged = ((name, text if equals else "yes") for name, equals, text in pairs)
    return IN_DOUBT if marks_third_party((*instance.meta.items(), *tagged)) else {}


_BOUNDS = {"weight": (0, 256), "maxconn": (1, 1_000_000), "tier": (1, 9)}


def _meta_node(instance: Instance, settings: FabioSettings) -> Node:
    """The node that the instance's meta describes. Raises ValueError for invalid values."""
    meta = own_meta(instance)
    for key, allowed in (("scheme", ("http", "https")), ("tls_verify", ("true", "false"))):
        if meta.get(key, allowed[0]) not in allowed:
            raise ValueError(
                f"meta {META_PREFIX}{key}: {meta[key]!r} is neither {allowed[0]} nor {allowed[1]}"
            )
    numbers = {}
    for key, (minimum, maximum) in _BOUNDS.items():
        text = meta.pop(key, None)
        if text is not None:
            if not re.fullmatch(r"[0-9]{1,7}", text) or not minimum <= int(text) <= maximum:
                raise ValueError(
                    f"meta {META_PREFIX}{key}: {text!r} is not a number from {minimum} to {maximum}"
                )
            numbers[key] = int(text)
    name = meta.pop("host", None)  # the name for the TLS certificate; connections use the address
    host = bracketed(name or instance.address)
    url = checked_node_url(f"{meta.pop('scheme', 'http')}://{host}:{instance.port}{meta.pop('path', '')}")
    kind = meta.pop("kind")
    pool = meta.pop("pool", "main")
    for key, text in (("kind", kind), ("pool", pool)):
        if NAME.fullmatch(text) is None:
            raise ValueError(f"meta {META_PREFIX}{key}: {text!r} is not a valid name")
    meta.pop("ownership", None)
    ownership = _ownership(instance)
    provider = pop_provider(meta)
    labels = checked_labels(pop_labels(meta) | _doubt_labels(instance, kind, pool))
    headers, secret = _parse_credentials(url, meta.pop("headers", None), meta.pop("key", None))
    health = instance_health(instance, settings)
    # Consul's default weight of 1 becomes nodegate's default of 100. Other weights are capped at HAProxy's 256.
    consul_weight = 100 if instance.weights_passing == 1 else min(256, instance.weights_passing)
    return Node(
        id=as_name(instance.id),
        url=url,
        kind=kind,
        pool=pool,
        weight=numbers.get("weight", consul_weight),
        maxconn=numbers.get("maxconn"),
        tls_verify=meta.pop("tls_verify", "true") == "true",
        intent=Intent.DRAIN if health.maintenance else Intent.SERVE,
        failing=health.failing,
        source=Source.SERVICE,
        options=_kind_options(meta),
        address=instance.address if name else None,
        tier=numbers.get("tier", 1),
        headers=headers,
        key=secret,
        ownership=ownership,
        provider=provider,
        labels=labels,
    )


def _parse_credentials(url: str, headers: str | None, key: str | None) -> tuple[dict[str, str], str | None]:
    """Parse and validate the headers and the API key from a service's meta. Raises ValueError."""
    found = {} if headers is None else json.loads(headers)
    if not isinstance(found, dict) or not all(isinstance(value, str) for value in found.values()):
        raise ValueError(f'meta {META_PREFIX}headers: write {{"NAME": "VALUE"}}')
    found = checked_headers(found)
    if key is not None:
        key = checked_key(key)
    check_key_usage(url, found, key)
    return found, key
