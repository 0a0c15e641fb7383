"""Cross-field validation: duplicate names, mixed kinds, unusable files."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from functools import partial
from pathlib import Path

from nodegate.base.chains import COMPANION_KIND, PRIMARY_KIND
from nodegate.base.documents import Document
from nodegate.base.documents.lines import KeyPath
from nodegate.base.files.pem import check_plain, read_ca_bundle, read_chain, read_pem
from nodegate.base.files.text import UnusableFile, is_missing, read_text
from nodegate.base.net.addresses import is_address, split_host_port
from nodegate.base.plugins import unknown_kind_message
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import Fault
from nodegate.settings.alerts import channel_class
from nodegate.settings.companions import companion_pools, name_fault
from nodegate.settings.fabio import read_htpasswd
from nodegate.settings.pools import PoolSettings, routes_of
from nodegate.settings.sections import Settings

Found = Iterator[tuple[KeyPath, str]]
"""Errors as (key, message)."""


def cross_faults(settings: Settings, document: Document, kinds: Collection[str]) -> list[Fault]:
    """Find the errors that involve several settings, such as duplicate names, conflicting routes or mixed node kinds in
    a pool. `kinds` are the names of the installed node kinds."""
    checks: tuple[Callable[[Settings, Document], Found], ...] = (
        partial(_kinds, known=kinds),
        partial(_nodes, known=kinds),
        _routes,
        _policies,
        _companions,
        _pool_names,
        _keyless_pools,
        _pools,
        _ages,
        _portal,
        _listeners,
        _alerts,
        _kubernetes,
    )
    return [document.fault(key, message) for check in checks for key, message in check(settings, document)]


def _kinds(settings: Settings, _: Document, known: Collection[str]) -> Found:
    """Kinds of node that are not installed."""
    named: list[tuple[KeyPath, str | None]] = [
        *((("pools", name, "kind"), pool.kind) for name, pool in settings.pools.items()),
        *((("nodes", number, "kind"), node.kind) for number, node in enumerate(settings.nodes)),
        *((("sources", number, "kind"), one.kind) for number, one in enumerate(settings.sources)),
        *(
            (("alerts", "rules", name, "node_kinds", number), kind)
            for name, rule in settings.alerts.rules.items()
            for number, kind in enumerate(rule.node_kinds)
        ),
    ]
    yield from ((key, unknown_kind_message(kind, known)) for key, kind in named if kind and kind not in known)


def _portal(settings: Settings, _: Document) -> Found:
    """Errors in the settings of the registration page. It needs a public URL and a mail server. Each of its pools needs
    a declared node kind, so that third parties cannot choose the kind."""
    portal = settings.portal
    if portal.listen is None:
        if portal.path:
            yield (
                ("portal", "path"),
                "set portal.listen too: HAProxy forwards these requests to that address",
            )
        return
    if portal.public_url is None:
        message = (
            "is required with portal.listen: links in mails begin with it, such as https://nodes.example.org"
        )
        yield ("portal", "public_url"), message
    if settings.mail.server is None:
        yield ("portal", "listen"), "set mail.server: the portal confirms owners by mail"
    declared = {name for name, pool in settings.pools.items() if pool.kind}
    declared |= {node.pool for node in settings.nodes}
    for number, name in enumerate(portal.pools):
        if name not in declared:
            yield ("portal", "pools", number), f"pool {name!r} has no kind: set pools.{name}.kind"


def _acme(settings: Settings) -> Found:
    gateway = settings.gateway
    if gateway.acme_peers and gateway.acme is None:
        yield ("gateway", "acme_peers"), "needs gateway.acme"
    for number, address in enumerate(gateway.acme_peers):
        if not is_address(split_host_port(address)[0]):
            yield ("gateway", "acme_peers", number), "must have an IP address, such as 192.0.2.12:80"
    if gateway.acme in gateway.https_addresses:
        key = "tls_listen" if gateway.tls_listen else "listen"
        message = (
            f"{gateway.acme} is in gateway.{key} too, where clients speak TLS with gateway.tls_certificate"
        )
        yield ("gateway", "acme"), message


def _listeners(settings: Settings, _: Document) -> Found:
    """Listener settings that contradict each other, or that would have no effect."""
    gateway = settings.gateway
    yield from _acme(settings)
    for key in ("tls_listen", "tls_key", "certificates"):
        if getattr(gateway, key) and gateway.tls_certificate is None:
            yield ("gateway", key), "set gateway.tls_certificate too: it is the default certificate"
    for number, address in enumerate(gateway.tls_listen):
        if any(_overlap(address, other) for other in gateway.listen):
            yield ("gateway", "tls_listen", number), f"gateway.listen serves plain HTTP on {address}"
    if gateway.client_header.lower() == "forwarded":
        yield ("gateway", "client_header"), "name a header with bare addresses, such as X-Forwarded-For"
    elif gateway.client_header.lower() != "x-forwarded-for" and not gateway.trusted_proxies:
        yield ("gateway", "client_header"), "set gateway.trusted_proxies too: only their header is read"


def _overlap(first: str, second: str) -> bool:
    """Whether two listen addresses would receive the same connections."""
    (host, port) = split_host_port(first)
    (other_host, other_port) = split_host_port(second)
    return port == other_port and (host == other_host or bool({host, other_host} & {"*", "0.0.0.0", "::"}))  # noqa: S104


def _alerts(settings: Settings, _: Document) -> Found:
    """Settings that channels need in other tables, such as a mail server."""
    for name, each in settings.alerts.channels.items():
        if (channel := channel_class(each.kind)) and (message := channel.missing(settings)):
            yield ("alerts", "channels", name, "kind"), message


def _kubernetes(settings: Settings, _: Document) -> Found:
    """Settings required by a `kubernetes://` registry."""
    registry = settings.registry
    cluster = settings.cluster
    if registry.kubernetes and cluster.address is None and (cluster.peers or cluster.exchange):
        yield (
            ("registry", "url"),
            "kubernetes:// needs cluster.address: where the other gateways reach this one",
        )


def _ages(settings: Settings, _: Document) -> Found:
    """Errors in the probe timing: a result must not expire before the next one can arrive."""
    probe = settings.probe
    max_age = settings.health.max_age
    needed = probe.interval * (1 + probe.jitter) + probe.timeout
    probe_gap = max(probe.interval, probe.backoff_max) * (1 + probe.jitter) + probe.timeout
    if max_age <= needed:
        message = f"{max_age:g} s is too short: the next probe of a node may end {needed:g} s after the last one (probe.interval, jitter and timeout)"
        yield ("health", "max_age"), message
    elif 2 * max_age <= probe_gap:
        message = f"{probe.backoff_max:g} s is too long for health.max_age = {max_age:g}: a dead node would turn unknown between two probes"
        yield ("probe", "backoff_max"), message


def _nodes(settings: Settings, document: Document, known: Collection[str]) -> Found:
    seen: dict[str, int] = {}
    kinds: dict[str, str] = {name: pool.kind for name, pool in settings.pools.items() if pool.kind}
    for number, node in enumerate(settings.nodes):
        other = seen.setdefault(node.node_id, number)
        if other != number:
            line = document.line_of(("nodes", other))
            yield ("nodes", number, "id"), f"the id {node.node_id!r} is taken by the node in line {line}"
        kind = kinds.setdefault(node.pool, node.kind)
        if kind != node.kind and kind in known and node.kind in known:
            yield ("nodes", number, "kind"), f"pool {node.pool!r} holds {kind} nodes, this one is {node.kind}"


def _policies(settings: Settings, _: Document) -> Found:
    """All pools of a kind must use the same policy file."""
    kinds = {node.pool: node.kind for node in settings.nodes}
    chosen: dict[str, tuple[str, Path]] = {}
    for name, pool in settings.pools.items():
        kind = pool.kind or kinds.get(name)
        if kind is None or not isinstance(pool.policy, Path):
            continue
        other, path = chosen.setdefault(kind, (name, pool.policy))
        if path != pool.policy:
            message = (
                f"pool {other!r} names another policy for {kind} nodes; all pools of a kind have one policy"
            )
            yield ("pools", name, "policy"), message


def _pool_names(settings: Settings, _: Document) -> Found:
    for name in settings.pools:
        if fault := name_fault(settings, name):
            yield ("pools", name), fault
    for index, node in enumerate(settings.nodes):
        if fault := name_fault(settings, node.pool):
            yield ("nodes", index, "pool"), fault


def _companions(settings: Settings, _: Document) -> Found:
    """Errors in pools with `grpc = true`. Only IOTA Rebased has a gRPC API. All these pools need the same policy,
    because the gRPC policy inherits its access rules from it."""
    companions = companion_pools(settings)
    policies = {name: settings.pool(name).policy or "default" for name in companions}
    guarded = [name for name, policy in policies.items() if policy != "off"]
    for name, companion in companions.items():
        pool = settings.pool(name)
        # The pool must have a declared kind. Otherwise its gRPC-only nodes could determine its kind once `grpc` is
        # turned off.
        kind = pool.kind or next((node.kind for node in settings.nodes if node.pool == name), None)
        if kind is None:
            yield ("pools", name, "grpc"), f'set kind = "{PRIMARY_KIND}" too'
        elif kind != PRIMARY_KIND:
            yield (
                ("pools", name, "grpc"),
                f"is only for {PRIMARY_KIND} nodes, and this pool holds {kind} nodes",
            )
        if settings.pool(companion).kind != COMPANION_KIND:
            yield (
                ("pools", companion, "kind"),
                f"must be {COMPANION_KIND}: this pool serves the gRPC of {name!r}",
            )
        if name in guarded and policies[name] != policies[guarded[0]]:
            yield (
                ("pools", name, "grpc"),
                f"pool {guarded[0]!r} has another policy; all pools with gRPC need the same",
            )


def _keyless_pools(settings: Settings, _: Document) -> Found:
    """Errors in `gateway.keyless_pools`, the pools that need no API key. Each must be a declared pool: a mistyped name
    would silently exempt any pool that later gets that name."""
    gateway = settings.gateway
    if gateway.keyless_pools and not gateway.key_required:
        yield ("gateway", "keyless_pools"), "set gateway.key_required = true too: these are its exceptions"
    declared = {"main", *settings.pools}
    declared |= {node.pool for node in settings.nodes}
    declared |= {source.pool for source in settings.sources}
    for number, name in enumerate(gateway.keyless_pools):
        if name not in declared:
            advice = (
                did_you_mean(name, declared)
                or f"; for a pool from the registry, add the table [pools.{name}]"
            )
            yield ("gateway", "keyless_pools", number), f"this file has no pool {name!r}{advice}"


def _pools(settings: Settings, _: Document) -> Found:
    """Conflicting settings for load balancing or the Host header."""
    affinity_message = "conflicts with balance = {!r}: set only one of the two"
    message = "conflicts with upstream_host: set only one of the two"
    for name, pool in settings.pools.items():
        if pool.preserve_host and pool.upstream_host is not None:
            yield ("pools", name, "preserve_host"), message
        if pool.affinity and pool.balance != PoolSettings().balance:
            yield ("pools", name, "affinity"), affinity_message.format(pool.balance)


def _routes(settings: Settings, _: Document) -> Found:
    """Errors for routes (host and path prefix) that lead to two pools. This includes the default routes of pools that
    have no table of their own and are only named by a node or a source."""
    keys: dict[str, KeyPath] = {name: ("pools", name) for name in settings.pools}
    keys |= {companion: ("pools", name, "grpc") for name, companion in companion_pools(settings).items()}
    for number, node in enumerate(settings.nodes):
        keys.setdefault(node.pool, ("nodes", number, "pool"))
    for number, source in enumerate(settings.sources):
        keys.setdefault(source.pool, ("sources", number, "pool"))
    owners: dict[str, str] = {}
    for name, key in keys.items():
        for route in routes_of(name, settings.pool(name)):
            if (owner := owners.setdefault(route, name)) != name:
                yield key, f"the route {route!r} already leads to pool {owner!r}"


def file_faults(settings: Settings, document: Document) -> list[Fault]:
    """Errors in the files that the settings name, each loaded as it will be at run time."""
    named: list[tuple[KeyPath, Path | None, Callable[[Path], object]]] = [
        *_certificates(settings),
        (("gateway", "haproxy"), settings.gateway.haproxy, _check_program),
        (("cluster", "peers_certificate"), settings.cluster.peers_certificate, _check_haproxy_chain),
        (("cluster", "peers_ca"), settings.cluster.peers_ca, _check_haproxy_ca),
        (("cluster", "secret_file"), settings.cluster.secret_file, read_text),
        (("registry", "token_file"), settings.registry.token_file, read_text),
        (("registry", "tls_ca"), settings.registry.tls_ca, read_ca_bundle),
        (("registry", "tls_certificate"), settings.registry.tls_certificate, read_chain),
        (("mail", "tls_ca"), settings.mail.tls_ca, read_ca_bundle),
        (("mail", "password_file"), settings.mail.password_file, read_text),
        *(
            (("alerts", "channels", name, key), getattr(channel, key), read_text)
            for name, channel in settings.alerts.channels.items()
            for key in ("url_file", "secret_file")
        ),
        *(
            (("pools", name, "tls_ca"), pool.tls_ca, _check_haproxy_ca)
            for name, pool in settings.pools.items()
        ),
        *(
            (("pools", name, "policy"), pool.policy, read_text)
            for name, pool in settings.pools.items()
            if isinstance(pool.policy, Path)
        ),
        *(
            (("fabio", "auth", name, "file"), scheme.file, read_htpasswd)
            for name, scheme in settings.fabio.auth.items()
        ),
    ]
    faults = []
    for key, path, check in named:
        try:
            if path is not None:
                check(path)
        except UnusableFile as error:
            faults.append(document.fault(key, f"{path}: {error}"))
    return faults


def _certificates(settings: Settings) -> Iterator[tuple[KeyPath, Path | None, Callable[[Path], object]]]:
    """Yield the setting's key, the path and a validation function for each TLS certificate and key file of the
    listeners. The default certificate is skipped while it is missing and ACME is set up to issue it."""
    for number, each in enumerate(settings.gateway.all_certificates):
        if number == 0 and settings.gateway.acme and is_missing(each.certificate):
            continue
        table: KeyPath = ("gateway", "certificates", number - 1) if number else ("gateway",)
        prefix = "" if number else "tls_"
        if each.key is None:
            yield (*table, f"{prefix}certificate"), each.certificate, read_chain
        else:
            yield (*table, f"{prefix}certificate"), each.certificate, _check_certificate
            yield (*table, f"{prefix}key"), each.key, partial(_check_key, each.certificate)


def _check_certificate(path: Path) -> None:
    if "BEGIN CERTIFICATE-----" not in read_pem(path):
        raise UnusableFile("no certificate in it; it must hold the certificate chain, in PEM")


def _check_key(certificate: Path, key: Path) -> None:
    if "PRIVATE KEY-----" not in read_pem(key):
        raise UnusableFile("no private key in it, in PEM")
    try:
        _check_certificate(certificate)
    except UnusableFile:
        return  # an invalid certificate is reported separately, so do not blame the key
    try:
        read_chain(certificate, key)
    except UnusableFile as error:
        raise UnusableFile(f"together with {certificate}: {error}") from error


def _check_haproxy_chain(path: Path) -> None:
    if read_chain(path) != read_pem(path):
        raise UnusableFile("HAProxy reads it itself: put the private key's own certificate first")
    check_plain(path)


def _check_haproxy_ca(path: Path) -> None:
    read_ca_bundle(path)
    check_plain(path)


def _check_program(path: Path) -> None:
    if is_missing(path):
        raise UnusableFile("does not exist")
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        raise UnusableFile("is not executable by this user")
