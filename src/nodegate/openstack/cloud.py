"""OpenStack access: connecting, translating SDK errors, and listing servers from Nova or, without it, Ironic."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from nodegate.errors import Malformed, NodegateError, NotFound, Refused, Unavailable, install_command
from nodegate.openstack.hostsfile import CloudServer

if TYPE_CHECKING:
    from openstack.connection import Connection

INSTALL_HINT = f"this command needs openstacksdk: {install_command('openstacksdk>=4.2')}"
_CREDENTIALS_HINT = "set the OS_* variables, or name a cloud of clouds.yaml with --cloud"
_REQUIRED = re.compile(r"(\w+) is a required attribute")


def connect(cloud: str | None, environ: Mapping[str, str] = os.environ) -> Connection:
    """Create a connection from clouds.yaml (`cloud` or OS_CLOUD) or the OS_* variables, without sending a request.
    Raises Unavailable without openstacksdk, NotFound for an unknown cloud, Refused for invalid credentials."""
    try:
        import openstack
        from openstack import exceptions
    except ImportError as error:
        raise Unavailable(INSTALL_HINT) from error
    # Without a handler, keystoneauth prints warnings before our error message.
    logging.getLogger("keystoneauth").addHandler(logging.NullHandler())
    if cloud in {None, environ.get("OS_CLOUD")}:
        _check_values(environ)
    with _ConfigWarnings() as skipped:
        try:
            with translate_errors():
                connection = openstack.connect(cloud=cloud, app_name="nodegate")
        except exceptions.ConfigException as error:
            if cloud is not None:
                raise NotFound(f"cloud {cloud!r}: {str(error).rstrip('.')}{skipped}") from error
            raise Refused(f"no credentials ({error}): {_CREDENTIALS_HINT}{skipped}") from error
        except Refused as error:
            raise Refused(f"{error}{skipped}") from error
    url = connection.config.config.get("auth", {}).get("auth_url")
    if url and not str(url).startswith(("http://", "https://")):
        raise Refused(f"auth_url (OS_AUTH_URL) is {url!r}, which does not begin with http:// or https://")
    return connection


def log_in(connection: Connection) -> None:
    """Get a token and check that the region exists. Raises openstacksdk's errors, or NotFound."""
    connection.session.get_token()
    wanted = connection.config.get_region_name()
    auth = connection.session.auth
    if not wanted or auth is None or not hasattr(auth, "get_access"):
        return
    catalog = auth.get_access(connection.session).service_catalog.get_endpoints_data() or {}
    regions = sorted(
        {point.region_name for points in catalog.values() for point in points if point.region_name}
    )
    if regions and wanted not in regions:
        raise NotFound(f"the cloud has no region {wanted!r} (OS_REGION_NAME); it has {', '.join(regions)}")


def _check_values(environ: Mapping[str, str]) -> None:
    """Raise Refused for OS_* values with stray quotes (`docker --env-file` and others keep them, unlike a shell) or
    carriage returns (a shell keeps those of a Windows file)."""
    own = {name: value for name, value in sorted(environ.items()) if name.startswith("OS_")}
    if returns := [name for name, value in own.items() if value.endswith("\r")]:
        raise Refused(
            f"{', '.join(returns)} end with a carriage return: the file that sets them has Windows line endings. "
            "Remove them with `sed -i 's/\\r$//' FILE`, and read it again"
        )
    quoted = [name for name, value in own.items() if _is_quoted(value)]
    # A password may legitimately begin and end with a quote.
    if any("PASSWORD" not in name for name in quoted):
        raise Refused(f"remove the quotation marks, which are part of the value here: {', '.join(quoted)}")


def _is_quoted(value: str) -> bool:
    return len(value) > 1 and value[0] == value[-1] and value[0] in "\"'"


class _ConfigWarnings(logging.Handler):
    """Collects the warnings that openstacksdk only logs when it skips an unreadable clouds.yaml."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self._messages.append(" ".join(record.getMessage().split()))

    def __enter__(self) -> _ConfigWarnings:
        logging.getLogger("openstack.config").addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger("openstack.config").removeHandler(self)

    def __str__(self) -> str:
        return "".join(f"; {text}" for text in self._messages)


@contextmanager
def translate_errors() -> Iterator[None]:
    """Translate openstacksdk and keystoneauth exceptions into nodegate's errors. Needs openstacksdk."""
    from openstack import exceptions

    try:
        yield
    except exceptions.ServiceDisabledException as error:
        raise NotFound(f"the cloud lacks a service that is needed: {_short_message(error)}") from error
    except exceptions.ConfigException:
        raise
    except Exception as error:
        if (known := _translate(error)) is None:
            raise
        raise known from error


def _translate(error: Exception) -> NodegateError | None:
    """The equivalent nodegate error, or None if the exception is not a cloud error."""
    from keystoneauth1 import exceptions as auth
    from openstack import exceptions

    # keystoneauth raises a plain Exception for a missing required attribute.
    missing = _REQUIRED.search(str(error)) if type(error) is Exception else None
    message = _short_message(error)
    match error:
        case auth.MissingRequiredOptions():
            return _missing_credentials([option.name for option in error.options])
        case _ if missing is not None:
            return _missing_credentials([missing[1]])
        case auth.MissingAuthPlugin():
            return Refused(f"no credentials ({message}): {_CREDENTIALS_HINT}")
        case auth.Unauthorized() | auth.AuthorizationFailure():
            quoted = _is_quoted(os.environ.get("OS_PASSWORD", ""))
            hint = "; OS_PASSWORD has quotation marks, which count as a part of it" if quoted else ""
            return Refused(f"the cloud does not accept these credentials: {message}{hint}")
        case exceptions.ForbiddenException():
            return Refused(f"these credentials may not do that: {message}")
        case auth.DiscoveryFailure() | auth.ConnectionError() | auth.EndpointNotFound():
            return Unavailable(f"the cloud does not respond: {message}")
        case exceptions.NotFoundException():
            return NotFound(str(error))
        case exceptions.HttpException():
            return Unavailable(f"the cloud returned an error: {message}")
        case exceptions.SDKException() | auth.ClientException():
            return Malformed(f"the cloud cannot be used: {message}")
    return None


def _missing_credentials(names: list[str]) -> Refused:
    variables = " and ".join(f"OS_{name.upper().replace('-', '_')}" for name in names)
    return Refused(f"no credentials: {' and '.join(names)} missing ({variables}, or auth in clouds.yaml)")


def _short_message(error: Exception) -> str:
    first, library, rest = str(error).partition(": HTTP")
    cause = re.search(r"\[Errno -?\d+\] ([^'\")]+)", rest)
    if library and cause:
        return f"{first} ({cause[1]})"
    if library:
        return first
    return str(error)


DEPLOYED_STATES = ("active", "deploy done")
"""Ironic's provision states of a machine that runs an instance."""


def servers_on(connection: Connection, network: str) -> tuple[CloudServer, ...]:
    """The project's servers with their fixed addresses on `network`. Recent underclouds have no Nova; there, Ironic's
    deployed machines are listed. Raises Unavailable if a service fails (instead of returning an empty list), and
    NotFound if the cloud has neither service."""
    with translate_errors():
        log_in(connection)  # with wrong credentials `has_service` would just report no services
        if connection.has_service("compute"):
            return tuple(_from_nova(connection, network))
        if connection.has_service("baremetal"):
            return tuple(_from_ironic(connection, network))
    raise NotFound("the cloud's catalogue has neither compute (Nova) nor baremetal (Ironic)")


def _from_nova(connection: Connection, network: str) -> Iterator[CloudServer]:
    for server in connection.compute.servers(details=True):
        found: list[dict[str, Any]] = (server.addresses or {}).get(network, [])
        fixed = [each["addr"] for each in found if each.get("OS-EXT-IPS:type", "fixed") == "fixed"]
        yield CloudServer(name=str(server.name), addresses=tuple(fixed))


def _from_ironic(connection: Connection, network: str) -> Iterator[CloudServer]:
    """Yield Ironic's deployed machines as servers.

    A server's name is that of its allocation, or else its display name or the machine's. Its addresses are those of the
    Neutron ports that Ironic attached or that have its MAC addresses."""
    wanted = connection.network.find_network(network)
    if wanted is None:
        raise NotFound(f"the cloud has no network {network!r}")
    ports = list(connection.network.ports(network_id=wanted.id))
    by_id: dict[str | None, Any] = {port.id: port for port in ports}
    by_mac = {port.mac_address.lower(): port for port in ports if port.mac_address}
    names: dict[str | None, Any] = {each.id: each.name for each in connection.baremetal.allocations()}
    macs: dict[str, list[Any]] = {}
    for port in connection.baremetal.ports(details=True):
        macs.setdefault(port.node_id, []).append(port)
    for node in connection.baremetal.nodes(details=True):
        if node.provision_state not in DEPLOYED_STATES:
            continue
        name = names.get(node.allocation_id) or (node.instance_info or {}).get("display_name") or node.name
        if not name:
            continue
        found = {}
        for port in macs.get(node.id, []):
            vif = (port.internal_info or {}).get("tenant_vif_port_id") or (port.extra or {}).get(
                "vif_port_id"
            )
            neutron = by_id.get(vif) or by_mac.get(str(port.address).lower())
            if neutron is not None:
                found[neutron.id] = neutron
        addresses = [fixed["ip_address"] for port in found.values() for fixed in port.fixed_ips or ()]
        yield CloudServer(name=str(name), addresses=tuple(addresses))
