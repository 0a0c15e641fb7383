"""`nodegate openstack provider`: the OpenStack provider for autoscaling pools (docs/guides/autoscaling.md)."""

from __future__ import annotations

import json
import os
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer
from typer import Option

from nodegate.base.files.text import UnusableFile, read_bytes, text_of
from nodegate.base.net.addresses import host_port
from nodegate.cli.shared.options import errors_at, gateway_variable
from nodegate.model import Seconds
from nodegate.openstack.cloud import connect
from nodegate.openstack.instance import Template
from nodegate.openstack.instance import start as start_server
from nodegate.openstack.instance import stop as stop_server

provider = typer.Typer(
    no_args_is_help=True, help="Scaling provider: start and stop cloud servers for a pool."
)

Cloud = Annotated[
    str | None,
    Option(
        "--cloud",
        envvar="OS_CLOUD",
        help="Name of a cloud in clouds.yaml. Without it, the OS_* variables are used.",
    ),
]
Timeout = Annotated[float, Option("--wait", metavar="SECONDS", min=1, help="Timeout for the operation.")]


@provider.command()
def start(
    *,
    flavor: Annotated[str, Option(help="Name or ID of the flavor.")],
    network: Annotated[str, Option(help="Network whose address the gateway uses.")],
    image: Annotated[
        str | None,
        Option(
            help="Name or ID of the image (default: an empty disk, for machines that install themselves)."
        ),
    ] = None,
    disk: Annotated[int, Option(metavar="GIB", min=1, help="Size of the empty disk.")] = 1,
    port: Annotated[int, Option(min=1, max=65_535, help="Port of the node's API.")] = 14265,
    scheme: Annotated[str, Option(help="Scheme of the node's API: http or https.")] = "http",
    path: Annotated[str, Option(help="Path of the node's API.")] = "",
    weight: Annotated[int, Option(min=0, max=256, help="Load balancing weight of the node, 0 to 256.")] = 100,
    key_name: Annotated[str | None, Option(help="Name of the SSH key pair for the server.")] = None,
    security_group: Annotated[
        list[str] | None, Option(help="Security group of the server. Repeatable.")
    ] = None,
    user_data: Annotated[Path | None, Option(help="User data for cloud-init.")] = None,
    cloud: Cloud = None,
    timeout: Timeout = 240.0,
) -> None:
    """Start the server for NODEGATE_NODE, wait until it is ACTIVE, and print the node as JSON."""
    node = gateway_variable("NODEGATE_NODE")
    template = Template(
        image=image,
        flavor=flavor,
        network=network,
        disk=disk,
        key_name=key_name,
        security_groups=tuple(security_group or ()),
        user_data=_encode_user_data(user_data),
        metadata={"nodegate-pool": os.environ.get("NODEGATE_POOL", "")},
    )
    address = start_server(connect(cloud), node, template, timeout=Seconds(timeout))
    print(json.dumps({"url": f"{scheme}://{host_port(address, port)}{path}", "weight": weight}))


@provider.command()
def stop(*, cloud: Cloud = None, timeout: Timeout = 240.0) -> None:
    """Delete the server for NODEGATE_NODE; succeeds if it is already gone."""
    node = gateway_variable("NODEGATE_NODE")
    stop_server(connect(cloud), node, timeout=Seconds(timeout))
    print("{}")


def _encode_user_data(path: Path | None) -> str | None:
    """Read user data and encode it in base64 for Nova. Text that cloud-init detects by its first line (`#cloud-config`,
    `#!`) is normalised: a byte-order mark would make cloud-init ignore it, and CRLF breaks scripts."""
    if path is None:
        return None
    with errors_at(path, "--user-data"):
        raw = read_bytes(path)
    with suppress(UnusableFile):  # binary data, such as an archive, stays as it is
        text = text_of(raw)
        if text.startswith("#"):
            raw = text.encode()
    return b64encode(raw).decode()
