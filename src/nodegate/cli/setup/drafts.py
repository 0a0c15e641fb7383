"""Computes the contents of the files that `nodegate setup` writes.

When the user changes an answer, only the settings that came from that answer are updated, so manual edits are kept.
"""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeVar

from nodegate.base.chains import COMPANION_KIND, PRIMARY_KIND
from nodegate.base.files.text import read_text
from nodegate.base.kind_files import FOLDER_VARIABLE, kind_folder
from nodegate.base.net.addresses import host_port, is_loopback, split_host_port, url_host_port
from nodegate.base.text.redaction import shown_url
from nodegate.cli import init
from nodegate.cli.setup.questions import checked
from nodegate.cli.shared.detection import NamedNode
from nodegate.errors import Conflict
from nodegate.host.provision.document import Fleet, User
from nodegate.host.provision.firewall import public_ports
from nodegate.host.provision.gateway_config import HTTPS_PORT, with_https
from nodegate.host.provision.kinds import KINDS, RELEASED
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import Release
from nodegate.host.services import CONFIG
from nodegate.host.setup import edits, machine, plan
from nodegate.host.setup.answers import Answers
from nodegate.host.setup.machine import FLEET
from nodegate.model.companions import LABEL
from nodegate.settings.companions import companion_pools
from nodegate.settings.load import load_settings
from nodegate.settings.nodes import NodeSettings
from nodegate.settings.sections import Settings
from nodegate.views.status import endpoints_of

T = TypeVar("T")

NEW_ADMIN = "admin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """The user's answers to `nodegate setup` that are stored only in nodegate.toml or in the fleet file (the
    description of the host for provisioning). None keeps the current or detected value."""

    node: NamedNode | None = None
    """A running node, which replaces the one in nodegate.toml."""
    release: Release | None = None
    """The release of the node to install, as an alternative to `node`."""
    grpc: str | None = None
    """The port of the node's gRPC API; an empty string means no gRPC."""
    admin: str | None = None
    ends_https: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """The server's desired state: the files that `setup` will write, and the plan that it shows."""

    config: str
    """The text of nodegate.toml."""
    settings: Settings
    fleet_text: str
    fleet: Fleet
    url: str
    """The public URL at which clients reach the first pool."""
    plan: tuple[str, ...]
    replaces_node: bool
    ends_https: bool

    @property
    def is_stored(self) -> bool:
        return has_text(CONFIG, self.config) and has_text(FLEET, self.fleet_text)


def has_text(file: Path, text: str) -> bool:
    return file.exists() and read_text(file) == text


def stored_settings() -> Settings | None:
    """Load the server's nodegate.toml; None if there is none. Raises BadDocument."""
    return load_settings(CONFIG, {}, try_files=False) if CONFIG.exists() else None


def draft(stored: Answers | None, before: Settings | None, answers: Answers, choices: Choices) -> Draft:
    """Compute the files that `nodegate setup` will write, and the list of changes to show to the user.

    `stored` and `before` are the previous answers and the current settings. If `before` is None, `choices` must have a
    node or a release. Raises BadDocument for an invalid file, and Conflict if a node is to be replaced but
    nodegate.toml has several.
    """
    config = _config(answers, choices, before)
    settings = _settings_of(config)
    address = next(iter(machine.own_addresses()), socket.gethostname())
    ports = _ports(before, settings)
    text = edits.with_host_ports(_fleet_text(address, choices), ports)
    text = edits.with_open_ports(text, set(public_ports(settings)), public_ports(before) if before else ())
    fleet = _loaded(read_fleet, FLEET, text).fleet
    url = _public_url(settings, answers.domain or address)
    replaced = _names_of(before) if before and (choices.node or choices.release) else []
    replaced = [name for name in replaced if name not in _names_of(settings)]
    changes = [f"Stop publishing {name}. A copy of {CONFIG} is kept." for name in replaced]
    withdrawals = plan.withdrawals(
        stored or answers, answers, has_https=bool(settings.gateway.tls_certificate)
    )
    lines = plan.plan_lines(
        answers,
        nodes=_names_of(settings),
        url=url,
        has_grpc=bool(companion_pools(settings)),
        admin=fleet.ssh.user,
        ssh_port=fleet.ssh.port,
        ports=ports,
        release=choices.release,
        trusts_containers=bool(fleet.firewall.trusted_interfaces),
        changes=[
            *changes,
            *withdrawals,
            *_kept_listeners(settings, answers),
        ],
    )
    return Draft(
        config=config,
        settings=settings,
        fleet_text=text,
        fleet=fleet,
        url=url,
        plan=tuple(lines),
        replaces_node=bool(replaced),
        ends_https=choices.ends_https and settings.gateway.tls_certificate is None,
    )


def _config(answers: Answers, choices: Choices, before: Settings | None) -> str:
    node = choices.node
    if choices.release is not None:
        known = KINDS[RELEASED]
        node = NamedNode(f"{known.gateway}=http://127.0.0.1:{known.port}", grpc_port=known.grpc)
    listen = init.LISTEN if answers.domain is None else host_port("::", HTTPS_PORT)
    text = "" if node is None else init.document(init.first_settings([node], listen), "")
    if before is not None:
        text = _with_node(read_text(CONFIG), before, text) if text else read_text(CONFIG)
    if choices.ends_https:
        text = edits.without_https(text)
    elif answers.domain is not None and (before is None or before.gateway.tls_certificate is None):
        text = with_https(text)
    return text if choices.grpc is None else edits.with_grpc_port(text, choices.grpc)


def _with_node(config: str, before: Settings, fresh: str) -> str:
    given = _settings_of(fresh).nodes[0]
    if any(_is_same(node, given) for node in before.nodes):
        return config
    if len(before.nodes) > 1:
        raise Conflict(f"{CONFIG} has several nodes: change them there, and leave out --node")
    return edits.with_node_of(config, fresh)


def _fleet_text(address: str, choices: Choices) -> str:
    """The text of the fleet file, which describes this host for provisioning. It is the existing file or a new one,
    updated with the administrator and the node release in `choices`."""
    if FLEET.exists():
        text = read_text(FLEET)
    else:
        text = plan.fleet_text(
            address=address,
            admin=choices.admin or checked("--admin", machine.sudo_user() or NEW_ADMIN, User),
            ssh_port=plan.ssh_port_for(machine.ssh_ports()),
            kept_files=machine.own_firewall_files(),
            interfaces=plan.container_interfaces(machine.other_interfaces())
            if machine.closes_ports()
            else (),
        )
    if choices.admin is not None:
        text = edits.with_admin(text, choices.admin)
    if (choices.node or choices.release) and not machine.has_installed_node():
        text = edits.with_release(text, choices.release)
    return text


def _ports(before: Settings | None, settings: Settings) -> plan.Ports:
    """Decide which ports of the host's other programs the firewall leaves open.

    Once the firewall is set up, the owner may want other ports to stay closed. So a later run adds a port only if the
    gateway used it before and another program listens on it now.
    """
    listening = machine.ports_at_risk(
        list(public_ports(settings)), list(public_ports(before)) if before else ()
    )
    former = before if FLEET.exists() else None
    added = listening
    if former is not None and machine.is_hardened():
        added = [name for name in listening if name in {f"{port}/tcp" for port in public_ports(former)}]
    elif machine.is_hardened():
        added = machine.allowed_ports(listening)
    return plan.ports_for(
        _stored_ports(),
        nodes=_local_nodes(settings),
        former_nodes=_local_nodes(former) if former else [],
        listening=listening,
        added=added,
    )


def _stored_ports() -> plan.Ports:
    if not FLEET.exists():
        return plan.Ports()
    host = read_fleet(FLEET).fleet.hosts[0]
    kept, closed = (
        tuple(each for each in names if not each.startswith("/")) for names in (host.keep, host.give_up)
    )
    return plan.Ports(kept=kept, closed=closed)


def _kept_listeners(settings: Settings, answers: Answers) -> Iterator[str]:
    if answers.domain is not None and settings.gateway.tls_listen:
        listeners = ", ".join(settings.gateway.listen)
        yield f"Keep serving without HTTPS at {listeners}, for your present clients. gateway.listen in {CONFIG} sets that."


def _names_of(settings: Settings) -> list[str]:
    return [f"the {node.kind} node at {shown_url(node.url)}" for node in settings.nodes]


def _is_same(stored: NodeSettings, given: NodeSettings) -> bool:
    """True if `given` is the same node as `stored`: it has the same URL and kind, and either the same secret (API key
    or password) or none."""
    urls = {node.url.replace("://localhost:", "://127.0.0.1:", 1) for node in (stored, given)}
    return len(urls) == 1 and stored.kind == given.kind and given.key in {None, stored.key}


def _settings_of(config: str) -> Settings:
    own_kinds = {FOLDER_VARIABLE: str(kind_folder(CONFIG, {}))}
    return _loaded(partial(load_settings, environ=own_kinds, try_files=False), CONFIG, config)


def _loaded(load: Callable[[Path], T], file: Path, text: str) -> T:
    """Apply `load` to `text` as if it were the content of `file`, without writing `file`."""
    if has_text(file, text):
        return load(file)
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, file.name)
        copy.write_text(text)
        return load(copy)


def _local_nodes(settings: Settings) -> list[tuple[str, int]]:
    """The kind and port of each node API on this host. An IOTA node's gRPC port is listed with the kind of its JSON-RPC
    API."""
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
