"""Drafts the files of `nodegate setup`. Existing ones are only extended, so the owner's edits stay."""

from __future__ import annotations

import socket
import tempfile
from dataclasses import dataclass
from pathlib import Path

import tomlkit

from nodegate.cli import init
from nodegate.cli.common.detection import NamedNode
from nodegate.cli.setup.questions import checked
from nodegate.common.addresses import host_port, is_loopback, split_host_port, url_host_port
from nodegate.common.errors import BadDocument, Conflict
from nodegate.common.model.companions import COMPANION_KIND, LABEL, PRIMARY_KIND
from nodegate.common.settings import Settings, load_settings
from nodegate.common.settings.companions import companion_pools
from nodegate.common.systemfile.text import read_text
from nodegate.core.views.status import endpoints_of
from nodegate.tools.host.provision.document import User
from nodegate.tools.host.provision.firewall import public_ports
from nodegate.tools.host.provision.gateway_config import HTTPS_PORT, with_https
from nodegate.tools.host.provision.kinds import KINDS
from nodegate.tools.host.provision.reading import read_fleet
from nodegate.tools.host.provision.rebased import Release
from nodegate.tools.host.services import CONFIG
from nodegate.tools.host.setup import machine, plan
from nodegate.tools.host.setup.answers import Answers

FLEET = CONFIG.with_name("fleet.toml")
NEW_ADMIN = "admin"
PROVISIONED = Path("/var/lib/nodehost/made.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """What the server is to become."""

    config: str
    """The text of nodegate.toml."""
    fleet: str
    """The text of fleet.toml."""
    url: str
    """At which clients reach the first pool."""
    plan: tuple[str, ...]


def is_stored(config: str) -> bool:
    """Whether nodegate.toml has this text already."""
    return CONFIG.exists() and read_text(CONFIG) == config


def draft(
    answers: Answers,
    admin: str | None,
    *,
    node: NamedNode | None = None,
    release: Release | None = None,
    grpc: str | None = None,
) -> Draft:
    """Draft the files for a running `node`, or for the `release` to install. With neither, nodegate.toml must exist.
    `grpc` is the port of the node's gRPC, empty for none; None leaves that as it is, or as it was found.

    Raises BadDocument for an invalid file, and Conflict if another fleet file manages this server."""
    if PROVISIONED.exists() and not FLEET.exists():
        raise Conflict(
            "`nodegate provision` has set this server up from another machine: go on with its fleet file"
        )
    if release is not None:
        node = NamedNode(f"rebased=http://127.0.0.1:{KINDS['rebased'].port}", grpc_port=KINDS["rebased"].grpc)
    config = _config(answers, node)
    if grpc is not None:
        config = _with_grpc_port(config, grpc)
    settings = _settings_of(config)
    address = next(iter(machine.own_addresses()), socket.gethostname())
    if FLEET.exists():
        known = read_fleet(FLEET).fleet
        fleet, admin, ssh_port = read_text(FLEET), known.ssh.user, known.ssh.port
        ports = plan.Ports(kept=known.hosts[0].keep, closed=known.hosts[0].give_up)
    else:
        admin = checked("--admin", admin or machine.sudo_user() or NEW_ADMIN, User)
        ssh_port = plan.ssh_port_for(machine.ssh_ports())
        ports = plan.ports_for(machine.ports_at_risk(list(public_ports(settings))), _local_nodes(settings))
        fleet = plan.fleet_text(address=address, admin=admin, ssh_port=ssh_port, ports=ports, release=release)
    url = _public_url(settings, answers.domain or address)
    return Draft(
        config=config,
        fleet=plan.with_open_ports(fleet, public_ports(settings)),
        url=url,
        plan=tuple(
            plan.plan_lines(
                answers,
                url=url,
                has_grpc=bool(companion_pools(settings)),
                admin=admin,
                ssh_port=ssh_port,
                ports=ports,
                release=release,
            )
        ),
    )


def _config(answers: Answers, node: NamedNode | None) -> str:
    if node is None:
        has_certificate = load_settings(CONFIG, {}, try_files=False).gateway.tls_certificate is not None
        text = read_text(CONFIG)
        return text if has_certificate or answers.domain is None else with_https(text)
    listen = init.LISTEN if answers.domain is None else host_port("::", HTTPS_PORT)
    text = init.document(init.first_settings([node], listen), "")
    return text if answers.domain is None else with_https(text)


def _with_grpc_port(config: str, port: str) -> str:
    """Publish the gRPC at this port of the file's first IOTA node, or with an empty port, none. Raises BadDocument."""
    document = tomlkit.parse(config)
    node = next((each for each in document.get("nodes", ()) if each.get("kind") == PRIMARY_KIND), None)
    if node is None:
        if not port:
            return config
        raise BadDocument.at("--grpc", f"is only for a node of the kind {PRIMARY_KIND} in {CONFIG}")
    pool = node.get("pool", "main")
    if port:
        node.setdefault("labels", tomlkit.inline_table())[LABEL] = port
        pools = document.setdefault("pools", tomlkit.table(is_super_table=True))
        pools.setdefault(pool, tomlkit.table())["grpc"] = True
    elif (table := document.get("pools", {}).get(pool, {})).get("grpc"):
        table["grpc"] = False
    return tomlkit.dumps(document)


def _settings_of(config: str) -> Settings:
    if is_stored(config):
        return load_settings(CONFIG, {}, try_files=False)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, CONFIG.name)
        file.write_text(config)
        return load_settings(file, {}, try_files=False)


def _local_nodes(settings: Settings) -> list[tuple[str, int]]:
    """The kind and the port of each node's API on this host. IOTA's gRPC has the kind of its node."""
    own = machine.own_addresses()
    found = []
    for node in settings.nodes:
        host, port = url_host_port(node.url)
        if is_loopback(host) or host in own:
            found.append((PRIMARY_KIND if node.kind == COMPANION_KIND else node.kind, port))
            if settings.pool(node.pool).grpc and node.labels.get(LABEL, "").isdecimal():
                found.append((node.kind, int(node.labels[LABEL])))
    return found


def _public_url(settings: Settings, name: str) -> str:
    pool = next((node.pool for node in settings.nodes), "main")
    endpoint = endpoints_of(settings, [pool]).get(pool, f"http://{settings.gateway.listen[0]}")
    scheme, _, rest = endpoint.partition("://")
    address, _, path = rest.partition("/")
    authority = host_port(name, split_host_port(address)[1])
    return f"{scheme}://{authority.removesuffix(':443' if scheme == 'https' else ':80')}/{path}"
