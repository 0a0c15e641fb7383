"""Completes a gateway's nodegate.toml with the settings that follow from the fleet file. Pure.

A key that the operator has set is never changed.
"""

from __future__ import annotations

from collections.abc import Mapping

import tomlkit

from nodegate.base.net.addresses import host_port
from nodegate.host.provision.document import Fleet, Host
from nodegate.host.provision.reading import own_address

HTTPS_PORT = 443
ACME_PORT = 80
PEERS_PORT = 14268
TOKEN_FILE = "consul-token"  # noqa: S105  # a file's name
TOKEN_PATH = f"/etc/nodegate/{TOKEN_FILE}"
CERTIFICATE_FILE = "certificate.pem"
NAMED = "# cluster.name is this host's name in the fleet file.\n"
"""The comment added to a nodegate.toml in which provisioning has set `cluster.name`. Later runs search the host's file
for this exact text, so it must not change."""


def is_completed(fleet: Fleet) -> bool:
    """True if provisioning adds settings to nodegate.toml. Otherwise hosts get the file unchanged."""
    return fleet.gateway is not None and bool(fleet.servers or fleet.gateway.domain)


def completed(text: str, fleet: Fleet, host: Host) -> str:
    """Return the nodegate.toml `text` with the cluster and HTTPS settings that the fleet file implies for `host`."""
    assert fleet.gateway is not None
    if fleet.gateway.domain is not None:
        text = with_https(text)
        others = (own_address(each) for each in fleet.running("gateway") if each is not host)
        if peers := [host_port(address, ACME_PORT) for address in others if address]:
            text = with_defaults(text, "gateway", {"acme_peers": peers})
    if fleet.servers and (address := own_address(host)):
        text = with_defaults(text, "registry", {"url": "consul://127.0.0.1:8500", "token_file": TOKEN_FILE})
        text = with_defaults(text, "cluster", {"address": address, "peers": host_port(address, PEERS_PORT)})
    return text


def with_name(text: str, host: Host) -> str:
    """Set `cluster.name` in the nodegate.toml `text` to the host's name in the fleet file, unless it is already set.

    The setting's default is the machine's hostname, which several hosts may share."""
    if "name" in tomlkit.parse(text).get("cluster", {}):
        return text
    named = with_defaults(text, "cluster", {"name": host.name})
    return f"{named.rstrip()}\n\n{NAMED}"


def with_https(text: str) -> str:
    """Add HTTPS with a certificate from Let's Encrypt. Existing plain listeners stay, because clients may use them."""
    given = tomlkit.parse(text).get("gateway", {})
    added: dict[str, object] = {}
    if "tls_certificate" not in given:
        https = host_port("::", HTTPS_PORT)
        has_plain = "listen" in given and https not in given["listen"]
        added["tls_listen" if has_plain else "listen"] = [https]
    added |= {"acme": host_port("::", ACME_PORT), "tls_certificate": CERTIFICATE_FILE}
    return with_defaults(text, "gateway", added)


def with_defaults(text: str, table: str, values: Mapping[str, object]) -> str:
    """Add those of `values` that the table lacks. Comments stay."""
    document = tomlkit.parse(text)
    if table not in document:
        document[table] = tomlkit.table()
    for key, value in values.items():
        document[table].setdefault(key, value)
    return tomlkit.dumps(document)
