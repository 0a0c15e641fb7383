"""OpenStack servers for nodes: creation from an image and a flavour, and deletion."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from nodegate.errors import NotFound, Unavailable
from nodegate.model import Seconds
from nodegate.openstack.cloud import log_in, translate_errors

if TYPE_CHECKING:
    from openstack.connection import Connection

NODE_METADATA_KEY = "nodegate-node"
"""Metadata key with the server's node id; only servers that have it are ever deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Template:
    """Server parameters. Without an `image` the server gets an empty local disk of `disk` GiB, for network installs.
    The gateway uses the server's address on `network`. `user_data` is passed to cloud-init."""

    image: str | None
    flavor: str
    network: str
    disk: int = 1
    key_name: str | None = None
    security_groups: tuple[str, ...] = ()
    user_data: str | None = None
    metadata: Mapping[str, str] = field(default_factory=dict)


def start(connection: Connection, node: str, template: Template, *, timeout: Seconds) -> str:
    """Create or find the server of `node`, wait until it is ACTIVE, and return its address on the template's network.
    Raises NotFound for an unknown image, flavour or network, and Unavailable if the server does not come up. A failed
    server is deleted, so that a retry starts from scratch."""
    with translate_errors():
        log_in(connection)
        server = _find(connection, node) or _create(connection, node, template)
        server = _wait_until_active(connection, server, timeout)
        return _address(server, template.network)


def stop(connection: Connection, node: str, *, timeout: Seconds) -> bool:
    """Delete the server of `node` and wait until it is gone; False when there was none. Raises Unavailable."""
    with translate_errors():
        log_in(connection)
        server = _find(connection, node)
        if server is None:
            return False
        connection.compute.delete_server(server, ignore_missing=True)
        _wait_until_deleted(connection, server, timeout)
        return True


def _find(connection: Connection, node: str) -> Any:
    servers = connection.compute.servers(details=True)
    return next((each for each in servers if (each.metadata or {}).get(NODE_METADATA_KEY) == node), None)


def _create(connection: Connection, node: str, template: Template) -> Any:
    compute = connection.compute
    network = _require(connection.network.find_network(template.network), "network", template.network)
    options: dict[str, Any] = {
        "name": node,
        "flavor_id": _require(compute.find_flavor(template.flavor), "flavour", template.flavor).id,
        "networks": [{"uuid": network.id}],
        "metadata": {**template.metadata, NODE_METADATA_KEY: node},
        "key_name": template.key_name,
        "security_groups": [{"name": name} for name in template.security_groups],
        "user_data": template.user_data,
    }
    if template.image is not None:
        options["image_id"] = _require(
            connection.image.find_image(template.image), "image", template.image
        ).id
    else:
        disk = {
            "boot_index": 0,
            "source_type": "blank",
            "destination_type": "local",
            "volume_size": template.disk,
        }
        options["block_device_mapping_v2"] = [disk]
    return compute.create_server(**{name: value for name, value in options.items() if value})


def _require(found: Any, what: str, name: str) -> Any:
    if found is None:
        raise NotFound(f"the cloud has no {what} {name!r}, or these credentials may not see it")
    return found


def _wait_until_active(connection: Connection, server: Any, timeout: Seconds) -> Any:
    from openstack.exceptions import ResourceFailure, ResourceTimeout

    try:
        return connection.compute.wait_for_server(server, interval=1, wait=round(timeout))
    except ResourceFailure as error:
        reason = (connection.compute.get_server(server.id).fault or {}).get("message", str(error))
        connection.compute.delete_server(server, ignore_missing=True)
        raise Unavailable(f"the server did not start and was deleted: {reason}") from error
    except ResourceTimeout as error:
        raise Unavailable(
            f"the server is not ACTIVE after {timeout:g} s; a retry continues to wait"
        ) from error


def _wait_until_deleted(connection: Connection, server: Any, timeout: Seconds) -> None:
    from openstack.exceptions import ResourceTimeout

    try:
        connection.compute.wait_for_delete(server, interval=1, wait=round(timeout))
    except ResourceTimeout as error:
        raise Unavailable(
            f"server {server.id} still exists after {timeout:g} s; a retry continues to wait"
        ) from error


def _address(server: Any, network: str) -> str:
    found: list[str] = [each["addr"] for each in (server.addresses or {}).get(network, [])]
    if not found:
        raise Unavailable(f"server {server.id} has no address on network {network!r}")
    return min(found, key=lambda text: (ip_address(text).version, text))
