"""Creates the registry from the settings."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from nodegate.common.errors import Unavailable
from nodegate.common.model import Seconds
from nodegate.common.ports import Clock
from nodegate.common.redaction import CONSUL_TOKEN
from nodegate.common.settings import RegistrySettings, Settings
from nodegate.common.systemfile.pem import client_context
from nodegate.common.systemfile.text import UnusableFile, read_text
from nodegate.nodes.consul.client import ConsulClient
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.nodes.registry.embedded.recovery import RecoverableRegistry
from nodegate.nodes.registry.kubernetes.keys import KubernetesKeys
from nodegate.nodes.registry.kubernetes.registry import KubernetesRegistry
from nodegate.nodes.registry.recovery.copy import FILE as COPY_FILE
from nodegate.nodes.registry.replicated.keys import ReplicatedKeys, ReplicatedRegistry

SQLITE_FILE = "registry.db"
REPLICATED_FILE = "gateways.db"
CACHE_FILE = "inventory.json"
KUBERNETES_CACHE_FILE = "kubernetes-inventory.json"
"""Both caches hold literal keys; support bundles leave out names with `inventory.json`."""


def make_registry(
    settings: Settings, directory: Path, clock: Clock, environ: Mapping[str, str]
) -> RecoverableRegistry | ReplicatedRegistry | ConsulRegistry | KubernetesRegistry:
    """Create the registry without contacting it. Raises Unavailable for unusable certificates."""
    copy_file = directory / COPY_FILE
    if settings.registry.kubernetes:
        keys = KubernetesKeys(settings.registry, clock)
        return KubernetesRegistry(
            keys, clock, cache_file=directory / KUBERNETES_CACHE_FILE, copy_file=copy_file
        )
    if settings.registry.gateways:
        return ReplicatedRegistry(ReplicatedKeys(directory / REPLICATED_FILE, clock), clock)
    if not settings.registry.consul_urls:
        return RecoverableRegistry(directory / SQLITE_FILE, clock)
    client = make_client(settings.registry, environ)
    return ConsulRegistry(
        client,
        clock,
        settings.registry,
        settings.fabio,
        cache_file=directory / CACHE_FILE,
        copy_file=copy_file,
    )


def make_client(settings: RegistrySettings, environ: Mapping[str, str]) -> ConsulClient:
    """Create the Consul client. Raises Unavailable for unusable certificates."""
    return ConsulClient(
        settings.base_urls,
        token=_token(settings, environ),
        tls=_tls(settings),
        timeout=Seconds(settings.timeout),
        datacenter=settings.datacenter,
    )


def _token(settings: RegistrySettings, environ: Mapping[str, str]) -> str | Callable[[], str | None] | None:
    if settings.token_file is not None:
        return partial(_read_token, settings.token_file)  # re-read for every request
    if settings.token is not None:
        return settings.token.get_secret_value()
    return environ.get(CONSUL_TOKEN) or None


def _read_token(path: Path) -> str:
    """Raises Unavailable, naming the file, when it cannot be read."""
    try:
        return read_text(path).strip()
    except UnusableFile as error:
        raise Unavailable(f"registry.token_file {path} cannot be used: {error}") from error


def _tls(settings: RegistrySettings) -> ssl.SSLContext | None:
    if not any(url.startswith("https:") for url in settings.base_urls):
        return None
    try:
        return client_context(settings.tls_ca, settings.tls_certificate)
    except UnusableFile as error:
        raise Unavailable(f"registry.tls_ca or registry.tls_certificate: {error}") from error
