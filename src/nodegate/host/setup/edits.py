"""Edits of nodegate.toml and fleet.toml for when an answer to `setup` changes. Other settings are preserved. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

import tomlkit

from nodegate.base.chains import PRIMARY_KIND
from nodegate.base.net.addresses import host_port, split_host_port
from nodegate.errors import BadDocument
from nodegate.host.provision.document import Download
from nodegate.host.provision.gateway_config import ACME_PORT, CERTIFICATE_FILE, HTTPS_PORT
from nodegate.host.provision.kinds import RELEASED
from nodegate.host.provision.rebased import RELEASE_FILES, Release
from nodegate.host.rules import WANTED
from nodegate.host.setup.plan import Ports
from nodegate.model.companions import LABEL

_POOL_KEYS_OF_NODE = ("chain", "grpc", "upstream_path")
"""The pool settings that describe a particular node. When `setup` switches to another node, even of the same kind, they
are replaced."""


def without_https(config: str) -> str:
    """Remove the Let's Encrypt settings that nodegate has added to the nodegate.toml text `config`.

    Nothing changes if the owner has configured their own certificate or ACME address."""
    document = tomlkit.parse(config)
    gateway = document.get("gateway", {})
    added = (CERTIFICATE_FILE, host_port("::", ACME_PORT))
    if (gateway.get("tls_certificate"), gateway.get("acme")) != added or gateway.get("certificates"):
        return config
    del gateway["tls_certificate"], gateway["acme"]
    if gateway.pop("tls_listen", None) is None:
        addresses = map(split_host_port, gateway.get("listen", ()))
        plain = (
            host_port(host, WANTED.client_port if port == HTTPS_PORT else port) for host, port in addresses
        )
        gateway["listen"] = list(dict.fromkeys(plain))
    return tomlkit.dumps(document)


def with_node_of(config: str, fresh: str) -> str:
    """Return the nodegate.toml text `config` with its node replaced by the node in `fresh`, another nodegate.toml."""
    document, wanted = tomlkit.parse(config), tomlkit.parse(fresh).unwrap()
    (node,) = wanted["nodes"]
    old: Any = next(iter(document.get("nodes", ())), {})
    name = old.get("pool", "main")
    pool = wanted.get("pools", {}).get(node["pool"], {})
    if old.get("kind") == node["kind"]:
        kept = document.unwrap().get("pools", {}).get(name, {})
        pool = {key: value for key, value in kept.items() if key not in _POOL_KEYS_OF_NODE} | {
            key: value for key, value in pool.items() if key in _POOL_KEYS_OF_NODE
        }
    pools = document.setdefault("pools", tomlkit.table(is_super_table=True))
    pools.pop(name, None)
    if pool:
        pools[name] = pool
    document["nodes"] = [node | {"pool": name}]
    return tomlkit.dumps(document)


def with_grpc_port(config: str, port: str) -> str:
    """Publish the gRPC API on `port` of the file's first IOTA node; an empty `port` disables it. Raises BadDocument."""
    document = tomlkit.parse(config)
    node = next((each for each in document.get("nodes", ()) if each.get("kind") == PRIMARY_KIND), None)
    if node is None:
        if not port:
            return config
        raise BadDocument.at("--grpc", f"is only for a node of the kind {PRIMARY_KIND} in nodegate.toml")
    pool = node.get("pool", "main")
    if port:
        node.setdefault("labels", tomlkit.inline_table())[LABEL] = port
        pools = document.setdefault("pools", tomlkit.table(is_super_table=True))
        pools.setdefault(pool, tomlkit.table())["grpc"] = True
    elif (table := document.get("pools", {}).get(pool, {})).get("grpc"):
        table["grpc"] = False
    return tomlkit.dumps(document)


def with_open_ports(fleet: str, ports: Collection[int], former: Iterable[int] = ()) -> str:
    """Open the gateway's `ports` in `firewall.open`, and close its `former` ones. Everything else stays as it is."""
    document = tomlkit.parse(fleet)
    openings = document.setdefault("firewall", tomlkit.table()).setdefault("open", tomlkit.array())
    for port in set(former) - set(ports):
        if {"port": port} in openings:
            openings.remove({"port": port})
    present = {each.get("port") for each in openings if each.get("protocol", "tcp") == "tcp"}
    for port in sorted(set(ports) - present):
        openings.append({"port": port})
    return tomlkit.dumps(document)


def with_host_ports(fleet: str, ports: Ports) -> str:
    """Set the ports in the host's `keep` and `give_up` lists. The paths in those lists are preserved."""
    document: Any = tomlkit.parse(fleet)
    host = document["hosts"][0]
    for key, names in (("keep", ports.kept), ("give_up", ports.closed)):
        wanted = [*(each for each in host.get(key, ()) if each.startswith("/")), *names]
        if set(wanted) != set(host.get(key, ())):
            host[key] = wanted
    return tomlkit.dumps(document)


def with_admin(fleet: str, admin: str) -> str:
    document = tomlkit.parse(fleet)
    if document.setdefault("ssh", tomlkit.table()).get("user") != admin:
        document.setdefault("ssh", tomlkit.table())["user"] = admin
    return tomlkit.dumps(document)


def with_release(fleet: str, release: Release | None) -> str:
    """Make the fleet file install this release of IOTA's node, or no node if `release` is None.

    A file that already names the release is returned unchanged. The owner's own downloads are preserved."""
    if release is not None and all(
        each in fleet for each in (f"v{release.version.removeprefix('v')}-", release.network)
    ):
        return fleet
    document = tomlkit.parse(fleet)
    if release is None and document.get("node", {}).get("kind") != PRIMARY_KIND:
        return fleet
    document.pop("node", None)
    downloads = document.get("downloads", [])
    for number in reversed(range(len(downloads))):
        if RELEASE_FILES.intersection(Download.model_validate(downloads[number].unwrap()).names):
            del downloads[number]
    if not downloads:
        document.pop("downloads", None)
    text = tomlkit.dumps(document)
    return text if release is None else f'{text}\n[node]\nkind = "{RELEASED}"\n{release.toml()}\n'
