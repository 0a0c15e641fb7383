"""Converts one service instance to a draft node: its Consul health, its meta, and its Fabio routing tags or legacy tags
(those of the IRI balancer built from HAProxy, Consul and consul-template). The result does not depend on other
instances, so it is computed only once per registration."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Literal

from pydantic import ValidationError

from nodegate.common.addresses import bracketed, is_address
from nodegate.common.model import OWNER_LABEL, Intent, Node, Ownership, Provider, Scalar, Source, provider_of
from nodegate.common.settings import NAME, ProviderSettings, checked_url, provider_value
from nodegate.common.settings.checks import checked_node_url
from nodegate.common.settings.fabio import FabioSettings
from nodegate.common.settings.labels import checked_labels, pop_labels
from nodegate.common.settings.nodes import check_key_usage, checked_headers, checked_key
from nodegate.common.settings.ownership import IN_DOUBT, marks_third_party, parse_ownership, states_ownership
from nodegate.nodes.catalog import CRITICAL, Instance
from nodegate.nodes.fabio import tags
from nodegate.nodes.fabio.options import UPSTREAM
from nodegate.nodes.fabio.tags import Tag, target_of

LEGACY_PREFIX = "haproxy."


@dataclass(frozen=True, slots=True, kw_only=True)
class LegacyTags:
    """Parsed `haproxy.*` tags. `weight` is HAProxy's (0 to 256), relative to the service's other instances. `maxconn`
    and `maxconn_pow` limit concurrent requests (None: unset). `pow`: the node does proof of work, or only that."""

    weight: int = 1
    maxconn: int | None = None
    maxconn_pow: int | None = None
    https: bool = False
    verify: bool = False
    pow: Literal["false", "true", "only"] = "false"


def has_legacy_tags(tags: Iterable[str]) -> bool:
    return any(tag.strip().startswith(LEGACY_PREFIX) for tag in tags)


def parse_legacy_tags(tags: Iterable[str]) -> tuple[LegacyTags, tuple[str, ...]]:
    """Parse the legacy tags, with a message for each invalid one, which keeps its default."""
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


SERF_CHECK = "serfHealth"
NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE = "_service_maintenance:"


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceHealth:
    """An instance's health in Consul. `failing`: why it must not serve; empty if it may. `maintenance`: an operator
    has enabled maintenance mode. `unchecked`: it has no check of its own."""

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
    # Omit the output, which changes with every run of the check.
    reasons = (f"Consul check {check.name or check.id!r} is {check.status}" for check in bad)
    return InstanceHealth(failing="; ".join(reasons))


META_PREFIX = "nodegate-"
"""Prefix of nodegate's keys in a service's meta: `nodegate-kind`, `nodegate-OPTION`."""

OPTION_PATH = "probe_path"
"""Meta key for the `path` option of kind http; `nodegate-path` is the path of a node's URL."""

_GIVEN_BY_TAGS = ("path", "scheme", "tls_verify", "weight")
"""Meta keys that apply only to services without routing tags. For the others, the tags and Consul's weights set these
values."""

LENIENT_STATUSES = "200-499"
"""Statuses that nodegate's probe accepts from a service that Consul also checks: anything but a server error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """One service instance converted to a node, before name conflicts with other instances are resolved.

    `node` has the requested id and pool; it is None if the instance is not routed. `part` is its relative weight among
    the pool's tagged instances, or None if its meta sets the weight. `registers` are the aliases that its tags ask the
    gateway to register in Consul. Each message in `faults` starts with the service and the instance.
    """

    node: Node | None = None
    routing: tuple[Tag, ...] = ()
    part: int | None = None
    faults: tuple[str, ...] = ()
    registers: frozenset[str] = frozenset()


def is_relevant(instance: Instance, settings: FabioSettings) -> bool:
    """True if the instance is a node: it has a supported tag, or a kind in its meta."""
    return f"{META_PREFIX}kind" in instance.meta or _is_tagged(instance, settings)


def _is_tagged(instance: Instance, settings: FabioSettings) -> bool:
    if settings.enabled and any(tags.is_routing(tag, settings.tag_prefix) for tag in instance.tags):
        return True
    return settings.predecessor and has_legacy_tags(instance.tags)


def read_instance(instance: Instance, settings: FabioSettings) -> Draft:
    """Build the draft of a relevant instance. Never raises, whatever was registered."""
    label = f"service {instance.service!r}, instance {instance.id!r}"
    if not _is_tagged(instance, settings):
        try:
            return Draft(node=_meta_node(instance, settings))
        except ValueError as error:
            return Draft(faults=(f"{label}: {error}",))
    errors: list[str] = []
    routing = _tags_of(instance, settings, errors, label)
    legacy: LegacyTags | None = None
    if settings.predecessor and has_legacy_tags(instance.tags):
        legacy, tag_errors = parse_legacy_tags(instance.tags)
        errors += (f"{label}: {fault}" for fault in tag_errors)
    if not routing and legacy is None:
        return Draft(faults=tuple(errors))
    health = instance_health(instance, settings)
    if health.unchecked and not settings.unchecked and legacy is None:
        errors.append(
            f"{label}: it has no check of its own, so it is not routed; give it one, or set fabio.unchecked"
        )
        return Draft(faults=tuple(errors))
    if settings.strict and health.failing:
        return Draft(faults=tuple(errors))
    node = _node(instance, routing, legacy, health, errors, label)
    if legacy is not None:
        part = legacy.weight
    elif settings.strict:
        part = 1
    else:
        part = instance.weights_passing
    registers = frozenset(tag.options.registers for tag in routing if tag.options.registers)
    distinct = _deduplicate(routing, errors, label)
    return Draft(node=node, routing=distinct, part=max(0, part), faults=tuple(errors), registers=registers)


def _tags_of(instance: Instance, settings: FabioSettings, errors: list[str], label: str) -> list[Tag]:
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
            errors.append(f"{label}: tag {text!r}: {tag}")
            continue
        errors += (f"{label}: tag {text!r}: {remark}" for remark in tag.warnings)
        if tag.options.treatment.auth and tag.options.treatment.auth not in settings.auth:
            errors.append(
                f"{label}: tag {text!r}: there is no fabio.auth.{tag.options.treatment.auth}; all requests are refused"
            )
        found.append(replace(tag, target=target_of(tag, instance, others)))
    return sorted(found, key=lambda tag: tag.target.command, reverse=True)


def _deduplicate(found: Sequence[Tag], errors: list[str], label: str) -> tuple[Tag, ...]:
    """Keep the first of the tags with the same route, address and weight, as Fabio's table does."""
    kept: dict[tuple[str, str, str, float], Tag] = {}
    for tag in found:
        known = kept.setdefault((tag.host, tag.path, tag.target.url, tag.options.weight), tag)
        if known is not tag and known.text != tag.text:
            errors.append(
                f"{label}: tag {(tag.host + tag.path + ' ' + tag.text).strip()!r}: another tag offers the same route, "
                f"with {known.text or 'no options'}; that one is used"
            )
    return tuple(kept.values())


def _node(
    instance: Instance,
    routing: Sequence[Tag],
    legacy: LegacyTags | None,
    health: InstanceHealth,
    errors: list[str],
    label: str,
) -> Node | None:
    """Build the node of a tagged instance; None, with an error message, if its address is invalid."""
    proxied = [tag for tag in routing if tag.options.treatment.redirect is None]
    if legacy is None:
        https = any(tag.options.https for tag in proxied)
        verify = all(tag.options.verify for tag in routing)
    else:
        https = legacy.https
        verify = legacy.verify
    if len({tag.options.https for tag in proxied}) > 1:
        errors.append(f"{label}: its tags disagree on proto; HTTPS is used")
    errors += (
        f"{label}: meta {META_PREFIX}{key} has no effect on a service with routing tags"
        for key in _GIVEN_BY_TAGS
        if META_PREFIX + key in instance.meta
    )
    kind, pool, maxconn, options = _from_meta(instance, legacy)
    if legacy is not None and legacy.maxconn_pow is not None and kind != "iri":
        errors.append(f"{label}: tag haproxy.maxconnpow has no effect: kind {kind} has no proof of work")
    host = bracketed(instance.address)
    hosts = (tag.options.treatment.host for tag in routing)
    name = next((host for host in hosts if host not in {"", UPSTREAM}), "")
    named = https and name and re.fullmatch(r"[0-9.]+|.*:.*", name) is None and is_address(instance.address)
    tier = instance.meta.get(f"{META_PREFIX}tier", "")
    provider = None
    try:
        ownership = _ownership(instance)
        labels = checked_labels(_labels(instance, errors, label) | _doubt_labels(instance, kind, pool))
    except ValueError as error:  # without these, a third party's node would be trusted
        errors.append(f"{label}: {error}")
        return None
    try:
        provider = pop_provider(own_meta(instance))
    except ValueError as error:
        errors.append(f"{label}: {error}")
    scheme = "https" if https else "http"
    if named:
        host = name
    try:
        url = checked_url(f"{scheme}://{host}:{instance.port}")
    except ValueError as error:
        errors.append(f"{label}: it cannot be reached: {error}")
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


def _labels(instance: Instance, errors: list[str], label: str) -> dict[str, str]:
    """Return the labels in the instance's meta. If any is invalid, report it and drop them all. Raises ValueError
    instead if that would drop the owner label."""
    labels = pop_labels(own_meta(instance))
    try:
        return checked_labels(labels)
    except ValueError as error:
        if OWNER_LABEL in map(str.lower, labels):
            raise
        errors.append(f"{label}: {error}")
        return {}


def _from_meta(
    instance: Instance, legacy: LegacyTags | None
) -> tuple[str, str, int | None, dict[str, Scalar]]:
    """Kind, pool, connection limit and the kind's options, from the meta or by default."""
    meta = own_meta(instance)
    for key in (*_GIVEN_BY_TAGS, "tier", "ownership", *ProviderSettings.model_fields):
        meta.pop(key, None)
    pop_labels(meta)
    if legacy is None:
        maxconn = None
        default_kind = "http"
        default_pool = instance.service
    else:
        maxconn = legacy.maxconn
        default_kind = "iri"
        default_pool = "pow" if legacy.pow == "only" else "main"
    limit = meta.pop("maxconn", "")
    if re.fullmatch(r"[1-9][0-9]{0,6}", limit):
        maxconn = int(limit)
    kind = meta.pop("kind", "") or default_kind
    pool = meta.pop("pool", "") or default_pool
    options = _kind_options(meta)
    if kind == "http" and not {"expect_status", "expect_body"} & options.keys() and instance.checks:
        options["expect_status"] = LENIENT_STATUSES
    if kind == "iri" and legacy is not None:
        own = {"pow": legacy.pow != "false", "maxconn_pow": legacy.maxconn_pow}
        options |= {key: value for key, value in own.items() if value and key not in options}
    return as_name(kind), as_name(pool), maxconn, options


def _kind_options(meta: Mapping[str, str]) -> dict[str, Scalar]:
    """The kind's options, from the meta entries that are not fields of a node."""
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
    """nodegate's meta entries, without their prefix."""
    return {
        key.removeprefix(META_PREFIX): text
        for key, text in instance.meta.items()
        if key.startswith(META_PREFIX)
    }


def provider_meta(provider: Provider | None) -> dict[str, str]:
    """The meta entries that `pop_provider` reads."""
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
    """The ownership that the instance's meta states, or None. Raises ValueError if it is invalid."""
    key = f"{META_PREFIX}ownership"
    try:
        return parse_ownership(instance.meta[key]) if key in instance.meta else None
    except ValueError as error:
        raise ValueError(f"meta {key}: {error}") from error


def _doubt_labels(instance: Instance, kind: str, pool: str) -> dict[str, str]:
    """Return the labels that make a node untrusted if it states no ownership, but a tag or meta key suggests that a
    third party runs it. Services of kind `http` get none, because their tags are meant for other programs."""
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
    name = meta.pop("host", None)  # a host name that is used only to verify the certificate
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
    # Consul's weights are relative and default to 1, which maps to nodegate's default weight.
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
