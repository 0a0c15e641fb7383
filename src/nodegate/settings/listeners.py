"""Fits the listen addresses in the settings to the address families of a machine."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from nodegate.base.net.addresses import is_ipv6
from nodegate.base.net.families import Families
from nodegate.settings.sections import Settings

LISTEN_KEYS = {
    "gateway": ("listen", "tls_listen", "health", "acme", "admin"),
    "cluster": ("peers", "exchange"),
    "portal": ("listen",),
}
"""The settings with listen addresses, by table."""


def fit_listeners(settings: Settings, families: Families, *, ipv6_fallback: bool = False) -> Settings:
    """Return the settings with each listen address adapted to the machine's address families, such as `*` instead of
    `[::]` on a machine without IPv6. `ipv6_fallback` turns `*` into `[::]` on an IPv6-only machine."""
    # Treat the machine as IPv6-only if `cluster.address` is IPv6. Such a Kubernetes pod may have IPv4 too, but only for
    # outgoing connections.
    if is_ipv6(settings.cluster.address or ""):
        families = replace(families, is_ipv6_only=True)
    fitted = partial(families.fitted, ipv6_fallback=ipv6_fallback)
    for name, keys in LISTEN_KEYS.items():
        for key in keys:
            table = getattr(settings, name)
            given = getattr(table, key)
            if not given:
                continue
            new = fitted(given) if isinstance(given, str) else tuple(dict.fromkeys(map(fitted, given)))
            if new != given:
                settings = settings.model_copy(update={name: table.model_copy(update={key: new})})
    return settings
