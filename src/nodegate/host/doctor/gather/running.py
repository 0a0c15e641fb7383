"""Liveness facts: the units of the node and the gateway, and their responses to a local request."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from nodegate.host.doctor.gather.base import Unknown, read, show_all
from nodegate.host.doctor.gather.network import listeners
from nodegate.host.doctor.gather.outside import send_request
from nodegate.host.doctor.gather.process import UNITS, find

SETTINGS = "/etc/nodegate/nodegate.toml"
GATEWAY = ("nodegate.service", "nodegate-haproxy.service")
PROBE_TIMEOUT = 10.0
"""Seconds to wait for a response. A healthy node needs about 0.1 s, or a few seconds on a busy host."""
_LOOPBACK = ("127.0.0.1", "localhost", "::1")
_LOOPBACKS_OF = {
    "127.0.0.1": ("127.0.0.1",),
    "0.0.0.0": ("127.0.0.1",),  # noqa: S104  # compared with, not bound
    "::1": ("::1",),
    "::": ("127.0.0.1", "::1"),
}
"""By a listener's bind address, the loopback addresses on which it may be reachable."""


def resolved(params: Mapping[str, Any]) -> dict[str, Any]:
    """Return the audit's `params` with the ports and the node kind that this host's nodegate.toml specifies.

    `params["usual"]` holds the defaults. A parameter that differs from its default is the operator's choice, and stays.
    """
    usual = params.get("usual", {})
    found = {name: value for name, value in _configured().items() if params.get(name) == usual.get(name)}
    return {**params, **found}


def _configured() -> dict[str, Any]:
    """Read the gateway's port, and its local node's port, path and kind, from this host's nodegate.toml.

    Returns an empty dict if there is no such file, and `{"unread": reason}` if it cannot be read."""
    try:
        text = read(SETTINGS).lstrip("\ufeff")
        import tomllib

        document = tomllib.loads(text)
        found: dict[str, Any] = {}
        addresses = document.get("gateway", {}).get("listen")
        if addresses:
            found["client_port"] = int(addresses[0].rpartition(":")[2])
        certificate = document.get("gateway", {}).get("tls_certificate")
        if certificate and not os.path.exists(os.path.join(os.path.dirname(SETTINGS), certificate)):
            found["no_certificate"] = certificate
        for node in document.get("nodes", ()):
            url = urlsplit(node["url"])
            if url.hostname in _LOOPBACK:
                port = url.port or (443 if url.scheme == "https" else 80)
                return {**found, "node_port": port, "node_path": url.path, "kind": node["kind"]}
        return found
    except FileNotFoundError:
        return {}
    except PermissionError:
        return {"unread": f"needs root: {SETTINGS} may not be read"}
    except ImportError:
        return {"unread": f"needs Python 3.11 there, to read {SETTINGS}; or name the port in doctor.toml"}
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        return {"unread": f"{SETTINGS} cannot be understood: {error}"}


def expected(params: Mapping[str, Any]) -> dict[str, Any]:
    """Report the ports and the node kind that the audit should expect on this host.

    The result's key `node` is true if nodegate.toml lists a node on this same host."""
    names = ("client_port", "node_port", "kind", "no_certificate", "unread")
    return {**{name: params[name] for name in names if name in params}, "node": "node_path" in params}


def units(params: Mapping[str, Any]) -> dict[str, Any]:
    """Report systemd unit states: the node's under the key `node` (None if not found), nodegate's under `gateway`."""
    named_unit = params.get("unit")
    names = [named_unit] if named_unit else list(UNITS)
    if not named_unit:
        with suppress(Unknown):
            names = [find(params)["unit"] or ""]
    wanted = tuple(name if "." in name else f"{name}.service" for name in names if name)
    facts = {
        unit: {
            "unit": unit,
            "there": block.get("LoadState") != "not-found",
            "active": block.get("ActiveState"),
            "state": block.get("SubState"),
            "result": block.get("Result"),
            "at_boot": block.get("UnitFileState"),
        }
        for unit, block in show_all(
            (*GATEWAY, *wanted), "LoadState", "ActiveState", "SubState", "UnitFileState", "Result"
        )
    }
    node = next((facts[unit] for unit in wanted if facts[unit]["there"] or named_unit), None)
    return {"node": node, "gateway": [facts[unit] for unit in GATEWAY if facts[unit]["there"]]}


def answers(params: Mapping[str, Any]) -> dict[str, Any]:
    """Probe the node and the gateway locally. Each result is an HTTP status, `open` if the kind has no HTTP probe,
    an error message, or None if nothing listens."""
    request = params.get("questions", {}).get(params.get("kind"))
    return {
        "node": _probe(int(params["node_port"]), request, params.get("node_path", "")),
        "gateway": _probe(int(params["client_port"]), request, ""),
    }


def _probe(port: int, request: Any, path: str) -> Any:
    addresses = [item["address"] for item in listeners() if item["port"] == port]
    if not addresses:
        return None
    if request is None:
        return "open"
    targets = [each for address in addresses for each in _LOOPBACKS_OF.get(address, ())] or addresses[:1]
    errors = []
    for target in dict.fromkeys(targets):
        found = send_request(target, port, {**request, "path": path + request["path"]}, PROBE_TIMEOUT)
        if isinstance(found, list):
            return found[0]
        errors.append(found)
        if found.startswith("no response"):
            return found
    return errors[0]
