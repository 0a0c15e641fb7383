"""Creates the registry from the settings. The code for Consul and Kubernetes is loaded only if they name it."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from nodegate.base.files.pem import client_context
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.text.redaction import CONSUL_TOKEN
from nodegate.errors import Unavailable
from nodegate.model import Seconds
from nodegate.nodes.registry.embedded.recovery import RecoverableRegistry
from nodegate.ports import Clock
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings

if TYPE_CHECKING:
    from nodegate.nodes.registry.consul.registry import ConsulRegistry
    from nodegate.nodes.registry.kubernetes import KubernetesRegistry
    from nodegate.store.consul.client import ConsulClient

SQLITE_FILE = "registry.db"
REPLICATED_FILE = "gateways.db"
"""A gateway's stored copy of the removed registry `gateways://`, in the format of `SqliteKeys`."""
CACHE_FILE = "inventory.json"
KUBERNETES_CACHE_FILE = "kubernetes-inventory.json"
"""The file in which the Kubernetes registry caches its nodes. Like `CACHE_FILE`, it holds API keys, so its name must
contain `inventory.json`: support bundles leave such files out."""


def make_registry(
    settings: Settings, directory: Path, clock: Clock, environ: Mapping[str, str]
) -> RecoverableRegistry | ConsulRegistry | KubernetesRegistry:
    """Create the registry without contacting it. Raises Unavailable for unusable certificates."""
    if settings.registry.kubernetes:
        return _make_kubernetes(settings.registry, directory, clock)
    if settings.registry.consul_urls:
        return _make_consul(settings, directory, clock, environ)
    assert not settings.registry.is_replicated
    return RecoverableRegistry(directory / SQLITE_FILE, clock)


def _make_kubernetes(settings: RegistrySettings, directory: Path, clock: Clock) -> KubernetesRegistry:
    from nodegate.nodes.registry.kubernetes import KubernetesRegistry
    from nodegate.store.kubernetes.keys import KubernetesKeys
    from nodegate.store.recovery import copy

    return KubernetesRegistry(
        KubernetesKeys(settings, clock),
        clock,
        cache_file=directory / KUBERNETES_CACHE_FILE,
        copy_file=directory / copy.FILE,
    )


def _make_consul(
    settings: Settings, directory: Path, clock: Clock, environ: Mapping[str, str]
) -> ConsulRegistry:
    from nodegate.nodes.registry.consul.registry import ConsulRegistry
    from nodegate.store.recovery import copy

    return ConsulRegistry(
        make_client(settings.registry, environ),
        clock,
        settings.registry,
        settings.fabio,
        cache_file=directory / CACHE_FILE,
        copy_file=directory / copy.FILE,
    )


def make_client(settings: RegistrySettings, environ: Mapping[str, str]) -> ConsulClient:
    """Create the Consul client. Raises Unavailable for unusable certificates."""
    from nodegate.store.consul.client import ConsulClient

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
    """Read Consul's token. Raises Unavailable, naming the file, if it cannot be read."""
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
