"""Hardened Consul configuration for a server, or for the agent on a gateway or node.

ACLs deny everything without a token, all traffic is encrypted, and API calls cannot run commands on the machine:
script checks come only from local files.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from nodegate.render import Rendered, raise_option_errors

_NAME = re.compile(r"[A-Za-z0-9-]{1,63}")
_JOIN = re.compile(r"[A-Za-z0-9_.-]+(:[0-9]{1,5})?|\[[0-9a-fA-F:]+\](:[0-9]{1,5})?|[0-9a-fA-F:]+|provider=.+")
KEY_BYTES = (16, 24, 32)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsulHost:
    """One host. `servers` is the cluster's server count, 0 for an agent; `key` is the base64 gossip key. `tls` is
    the directory with ca.pem, and on servers cert.pem and key.pem; None disables TLS, for private networks only.
    `modern` selects the syntax of Consul 1.12 and newer."""

    node: str
    bind: str
    join: Sequence[str] | None
    """The servers' addresses for `retry_join`; None if another file names them."""
    key: str
    servers: int = 0
    datacenter: str = "dc1"
    data: str = "/var/lib/consul"
    tls: str | None = "/etc/consul.d/tls"
    modern: bool = False


def render_consul(host: ConsulHost) -> tuple[Rendered, ...]:
    """Render one host's files, with the gossip key in a separate one. Raises BadDocument with all errors."""
    raise_option_errors(_option_errors(host))
    sections: list[tuple[str, Mapping[str, Any]]] = [
        ("This host.", _identity(host)),
        ("HTTP API and DNS on the loopback only; other members use gossip and RPC.", _listeners(host)),
        ("Deny by default. Cached ACL results stay valid while no server is reachable.", _ACL),
        ("API calls must not run commands on this host.", _NO_REMOTE),
    ]
    if host.tls:
        sections.append(
            ("All traffic to other hosts is encrypted, and both ends are authenticated.", _tls(host))
        )
    text = "\n".join(f"# {why}\n{_hcl(values)}" for why, values in sections)
    key = f"# The gossip key, the same on every host. Keep it secret.\n{_hcl({'encrypt': host.key})}"
    return (
        Rendered(path="nodegate.hcl", install="/etc/consul.d/nodegate.hcl", text=text, mode=0o640),
        Rendered(path="gossip.hcl", install="/etc/consul.d/gossip.hcl", text=key, mode=0o600),
    )


_ACL = {
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "down_policy": "extend-cache",
        "enable_token_persistence": True,
    }
}
_NO_REMOTE = {
    "enable_script_checks": False,
    "enable_local_script_checks": True,
    "disable_remote_exec": True,
    "disable_update_check": True,
}


def _identity(host: ConsulHost) -> dict[str, Any]:
    server: dict[str, Any] = {"server": bool(host.servers)}
    if host.servers:
        server["bootstrap_expect"] = host.servers
        # Without min_quorum, Consul removes a server that is down for ten seconds, and it returns as a non-voter.
        # Restarting the next server within the following twenty seconds would lose the quorum.
        server["autopilot"] = {"min_quorum": host.servers}
    return {
        "node_name": host.node,
        "datacenter": host.datacenter,
        "data_dir": host.data,
        **server,
        "bind_addr": host.bind,
        "advertise_addr": host.bind,
        **({} if host.join is None else {"retry_join": list(host.join)}),
        "retry_interval": "5s",
        # Electing a new leader takes 3 s with a multiplier of 1, and 12 to 19 s with the default of 5.
        **({"performance": {"raft_multiplier": 1}} if host.servers else {}),
        # A stopped agent leaves the cluster; a restarted server must stay a member.
        "leave_on_terminate": not host.servers,
        "rejoin_after_leave": True,
        "log_level": "warn",
    }


def _listeners(host: ConsulHost) -> dict[str, Any]:
    return {
        "client_addr": "127.0.0.1",
        "ports": {
            "http": 8500,
            "https": -1,
            "grpc": -1,
            "dns": 8600,
            "server": 8300,
            "serf_lan": 8301,
            "serf_wan": -1,
        },
        # DNS returns healthy instances only.
        "dns_config": {"only_passing": True, "allow_stale": True, "max_stale": "10s"},
    }


def _tls(host: ConsulHost) -> dict[str, Any]:
    """The TLS settings. Servers have their own certificates; agents need only the CA's, and use auto_encrypt."""
    server = bool(host.servers)
    files = {"ca_file": f"{host.tls}/ca.pem"}
    if server:
        files |= {"cert_file": f"{host.tls}/cert.pem", "key_file": f"{host.tls}/key.pem"}
    checks = {"verify_incoming": server, "verify_outgoing": True}
    auto = {"auto_encrypt": {"allow_tls": True} if server else {"tls": True}}
    if host.modern:
        return {"tls": {"defaults": files | checks, "internal_rpc": {"verify_server_hostname": True}}} | auto
    return files | checks | {"verify_server_hostname": True} | auto


def _hcl(values: Mapping[str, Any], indent: str = "") -> str:
    """Format as HCL: scalars as JSON, mappings as blocks."""
    lines = []
    for key, value in values.items():
        if isinstance(value, Mapping):
            lines.append(f"{indent}{key} {{\n{_hcl(value, indent + '  ')}{indent}}}\n")
        else:
            lines.append(f"{indent}{key} = {json.dumps(value)}\n")
    return "".join(lines)


def _option_errors(host: ConsulHost) -> Iterator[tuple[str, str]]:
    """Options that Consul would reject, or that would leave the cluster open or split."""
    for option, text in (("--node", host.node), ("--datacenter", host.datacenter)):
        if _NAME.fullmatch(text) is None:
            yield option, f"{text!r}: Consul's DNS takes letters, digits and hyphens, at most 63"
    try:
        if ip_address(host.bind).is_unspecified:
            yield "--bind", f"{host.bind}: name the one address at which the other hosts reach this one"
    except ValueError:
        yield "--bind", f"{host.bind!r} is not an IP address"
    if host.join is not None and not host.join:
        yield "--join", "name at least one server, best all of them: one --join each"
    for address in host.join or ():
        if _JOIN.fullmatch(address) is None:
            yield "--join", f"{address!r} is not an address, with a port if need be"
    if host.servers not in {0, 1, 3, 5, 7}:
        message = "3, 5 or 7 (or 1 to try things); an even number only adds one more that may die"
        yield "--servers", f"{host.servers}: {message}"
    size = 0
    with suppress(binascii.Error):
        size = len(base64.b64decode(host.key, validate=True))
    if size not in KEY_BYTES:
        yield "--gossip-key-file", "no gossip key: base64 of 32 bytes, as `consul keygen` prints it"
