"""Schema of the fleet file for `nodegate provision`: the hosts and what runs on each. Pure.

Paths are relative to the file. Ports are TCP unless stated otherwise.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Annotated, Any, Literal, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, model_validator

from nodegate.host.provision.kinds import KINDS
from nodegate.host.provision.rebased import Release
from nodegate.host.rules import WANTED
from nodegate.settings.checks import Section
from nodegate.settings.mail import checked_mailbox

Port = Annotated[int, Field(ge=1, le=65535)]
_OWN = re.compile(r"nodegate\s*(\[[a-z, ]+\])?")
"""Matches the pip requirement `nodegate` with optional extras. No package index has nodegate, so this requirement
stands for the nodegate that runs the provisioning."""

IRI_PEER_PORT = 15600

Part = Literal["node", "gateway", "keepalived", "consul"]
PARTS: tuple[Part, ...] = ("node", "gateway", "keepalived", "consul")


def _is(what: str, read: Callable[[str], object]) -> AfterValidator:
    """Validate a string with `read`, which returns None or raises ValueError if invalid. Addresses are normalised."""

    def check(text: str) -> str:
        try:
            found = read(text)
        except ValueError:
            found = None
        if found is None:
            raise ValueError(f"{text!r} is not {what}")
        if isinstance(found, re.Match):
            return text
        return str(found)

    return AfterValidator(check)


def _matching(pattern: str, what: str) -> AfterValidator:
    return _is(what, re.compile(pattern).fullmatch)


_PATH = r"(?!(.*/)?\.\.(/|$))"
"""Lookahead that forbids `..` components."""
_LINE = _matching(r"[^\x00-\x1f\x7f]*", "one line of text")
_SIZE = r"[0-9]+[KMGT]"
_HOST = r"[A-Za-z0-9]([A-Za-z0-9.:-]{0,252}[A-Za-z0-9])?"

User = Annotated[str, _matching(r"[a-z_][a-z0-9_-]{0,30}", "a user's name")]
Address = Annotated[str, _matching(_HOST, "a host's address")]
Line = Annotated[str, _LINE]
Argument = Annotated[str, Field(min_length=1), _LINE]
Network = Annotated[str, _is("an address or a network such as 192.0.2.0/24", ip_network)]
RemotePath = Annotated[str, _matching(_PATH + r"/[A-Za-z0-9._/+@-]+", "an absolute path without spaces")]
Below = Annotated[
    str,
    _matching(_PATH + r"[A-Za-z0-9._+@-][A-Za-z0-9._/+@-]*", "a file's name below the node's data directory"),
]
Interfaces = Annotated[
    str,
    _matching(
        r"[A-Za-z][A-Za-z0-9._-]{0,13}[A-Za-z0-9._*-]", "an interface such as docker0, or br-* for several"
    ),
]
Variable = Annotated[str, _matching(r"[A-Za-z_][A-Za-z0-9_]*", "a variable's name")]
Package = Annotated[str, _matching(r"[a-z0-9][a-z0-9+.-]+", "a Debian package's name")]
_FILE_NAME = r"[A-Za-z0-9_][A-Za-z0-9._+-]{0,200}"
FileName = Annotated[str, _matching(_FILE_NAME, "a file name without a folder")]
Checksum = Annotated[
    str,
    # Accept a checksum copied from GitHub, which shows it with the prefix `sha256:`.
    AfterValidator(lambda text: text.lower().removeprefix("sha256:")),
    _matching(r"([0-9a-f]{64})?", "a SHA-256 checksum of 64 hexadecimal digits"),
]
Version = Annotated[str, _matching(r"v?[0-9]+\.[0-9]+\.[0-9]+(-[a-z0-9.]+)?", "a version such as 1.36.2")]


def _port_or_path(text: str) -> str | None:
    if text.startswith("/") and text.isprintable():
        return text.rstrip("/") or None
    found = re.fullmatch(r"([1-9][0-9]{0,4})/(tcp|udp|ip)", text)
    if found is None or int(found[1]) > (255 if found[2] == "ip" else 65535):
        return None
    return text


Existing = Annotated[str, _is("a port such as 8080/tcp or 51820/udp, or an absolute path", _port_or_path)]
Domain = Annotated[
    str,
    AfterValidator(lambda text: text.lower().removesuffix(".")),
    _matching(
        r"([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{1,62}", "a domain such as rpc.example.org"
    ),
]
Mailbox = Annotated[str, AfterValidator(checked_mailbox)]
PEER_ID = "/p2p/"
"""Occurs only in HORNET peer addresses."""
Neighbour = Annotated[
    str,
    _matching(
        r"(tcp|udp)://(\[[0-9a-fA-F:]+\]|[A-Za-z0-9.-]+):[0-9]{1,5}"
        r"|/(ip4|ip6|dns|dns4|dns6)/[0-9A-Za-z.:-]+/tcp/[0-9]{1,5}/p2p/[0-9A-Za-z]+",
        "a neighbour such as tcp://192.0.2.20:15600, or /dns/peer.example.org/tcp/15600/p2p/12D3… for HORNET",
    ),
]


class Ssh(Section):
    """SSH access, and its hardened state: this port, keys only, no root login.

    `user` is the administrator, with sudo; given `keys` (public key files), it is created if missing. The first
    login to a bare host uses `first_user` on `first_port`. `key` is the private key (None: ssh's choice, from the
    agent and ~/.ssh/config). `host_keys`: "accept-new" trusts a host key on first use and rejects later changes;
    "strict" requires it in known_hosts.
    """

    user: User
    port: Port = WANTED.ssh_port
    first_user: User | None = None
    first_port: Port = 22
    key: str | None = None
    keys: tuple[str, ...] = ()
    known_hosts: str | None = None
    host_keys: Literal["accept-new", "strict"] = "accept-new"


class Opening(Section):
    """An additional open port; empty `sources` allows any source."""

    port: Port
    protocol: Literal["tcp", "udp"] = "tcp"
    sources: tuple[Network, ...] = ()


class Firewall(Section):
    """The fleet file's `[firewall]`. Rules go into the host's ufw or firewalld if it uses one, else into nftables.

    `open` lists ports besides those that the host's services need. Empty `ssh_from` allows SSH from anywhere.
    `tor_exits` is a file with one address per line; those addresses may open only SSH connections. Traffic on
    `trusted_interfaces`, such as container bridges, reaches every port.

    If the new rules lock provisioning out, the host restores the old ones after `rollback` seconds. The default is long
    enough for a login over a slow link, and short enough to wait for.
    """

    ssh_from: tuple[Network, ...] = ()
    open: tuple[Opening, ...] = ()
    trusted_interfaces: tuple[Interfaces, ...] = ()
    tor_exits: str | None = None
    rollback: Annotated[int, Field(ge=20, le=600)] = 60


class System(Section):
    """Housekeeping. Empty `time_servers` uses the distribution's. `reboot` ("04:30") is the time at which upgrades
    may reboot the host; None: never."""

    upgrades: bool = True
    reboot: Annotated[str, _matching(r"([01][0-9]|2[0-3]):[0-5][0-9]", "a time such as 04:30")] | None = None
    time_servers: tuple[Annotated[str, _matching(_HOST, "a server's name")], ...] = ()
    journal: Annotated[str, _matching(_SIZE, "a size such as 500M")] = WANTED.journal_max_use


class Node(Section):
    """The fleet file's `[node]`: the node software to run, as the user `name`, with data in /var/lib/NAME.

    - `jar`: IRI's local jar file, which `java` runs. `java_package` installs Java (empty: already installed).
    - `command`: an absolute program path with arguments. `program` is a local file to upload to that path.
    - `files`: maps names in the data directory to local files.
    - `api_from`: the gateways that may reach the API and `grpc_port`. If empty, the API listens on loopback only.
    - `peer_ports`: ports that are open to everybody.
    - `memory`: the memory limit of the whole systemd unit.
    - `snapshot`: the network whose latest snapshot an IOTA Rebased node restores if it has no database.
    - `archive`: turns off an IOTA Rebased node's pruning.
    """

    name: User = "iri"
    kind: Literal["iri", "hornet", "rebased", "geth", "command"]
    jar: str | None = None
    java: RemotePath = "/usr/bin/java"
    java_package: Package | Literal[""] = "default-jre-headless"
    java_options: tuple[Argument, ...] = ("-Xmx2g",)
    command: tuple[Argument, ...] = ()
    program: str | None = None
    options: tuple[Argument, ...] = ()
    files: dict[Below, str] = Field(default_factory=dict)
    environment: dict[Variable, Line] = Field(default_factory=dict)
    neighbours: tuple[Neighbour, ...] | None = None
    port: Port = WANTED.node_port
    grpc_port: Port | None = None
    api_from: tuple[Network, ...] = ()
    remote_limit: tuple[Annotated[str, _matching(r"[A-Za-z]+", "a command's name")], ...] = (
        "addNeighbors", "getNeighbors", "removeNeighbors", "attachToTangle", "interruptAttachingToTangle",
    )  # fmt: skip
    peer_ports: tuple[Opening, ...] = (Opening(port=IRI_PEER_PORT),)
    fd_limit: Annotated[int, Field(ge=1024, le=1_048_576)] = WANTED.fd_limit
    memory: Annotated[str, _matching(_SIZE, "a size such as 6G")] | None = None
    snapshot: Literal["mainnet", "testnet", "devnet"] | None = None
    archive: bool = False

    @model_validator(mode="before")
    @classmethod
    def _with_defaults(cls, given: Any) -> Any:
        if isinstance(given, dict) and (kind := KINDS.get(str(given.get("kind")))):
            return kind.defaults(given)
        return given


class Download(Section):
    """A URL that supplies files in place of local ones: those in `extract` from a tar or zip archive, or else one file called
    `name` (None: as in the URL). An empty `sha256` is refused until `--pin` fills it in."""

    url: str
    sha256: Checksum
    name: FileName | None = None
    extract: tuple[FileName, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return self.extract or (self.name or urlsplit(self.url).path.rpartition("/")[2],)

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        if not re.fullmatch(r"https?://[^\s/]+/\S*", self.url):
            raise ValueError("url must be like https://HOST/FILE")
        if self.name and self.extract:
            raise ValueError("give either name (for one file) or extract (for an archive)")
        if not re.fullmatch(_FILE_NAME, self.names[0]):
            raise ValueError("the URL does not end with a file name: add name")
        return self


class Gateway(Section):
    """The fleet file's `[gateway]`: nodegate and its HAProxy, installed as two systemd units.

    `config` is a local nodegate.toml; it is optional if `consul.servers` is set. `files` maps further names in
    /etc/nodegate, such as certificates, to local files. With `domain`, each gateway gets a certificate for that name,
    and `email` is the contact for the CA.

    By default, hosts get a copy of the nodegate that runs the provisioning. `package` names another for pip: a local
    wheel, a URL or a path on the host. `program` names a nodegate that is already installed on the host."""

    config: str | None = None
    domain: Domain | None = None
    email: Mailbox | None = None
    files: dict[Below, str] = Field(default_factory=dict)
    package: str | None = None
    program: RemotePath | None = None

    @property
    def own_extras(self) -> str | None:
        """The pip extras to install, such as `[dashboard]`; None unless hosts get a copy of this nodegate."""
        found = _OWN.fullmatch(self.package or "nodegate")
        if self.program or found is None:
            return None
        return found[1] or ""

    @property
    def wheel(self) -> str | None:
        """The path in the setting `package` if it names a local wheel file; otherwise None."""
        package = self.package or ""
        if package.endswith(".whl") and "://" not in package:
            return package
        return None


class Keepalived(Section):
    """The fleet file's `[keepalived]`: a virtual IP that is shared by the hosts that run keepalived.

    The host listed first has the highest priority. The gateways' nodegate.toml must set `gateway.health`."""

    addresses: tuple[str, ...]
    interface: str
    router_id: int = 51
    advert: float = 0.2
    ready: int = 1
    pool: str | None = None


class Consul(Section):
    """The fleet file's `[consul]`: either a new Consul cluster, or an existing one to join.

    For a new cluster, `servers` names the hosts that become its servers, and provisioning generates all secrets. For an
    existing one, set `join` and the local files `gossip_key` and `ca`.

    `binary` is a local Consul executable to upload to the path `program`. Without it, the Debian package `package` is
    installed, unless that is empty. `modern` selects the configuration syntax of Consul 1.12 and newer."""

    servers: tuple[str, ...] = ()
    join: tuple[str, ...] | None = None
    gossip_key: str | None = None
    ca: str | None = None
    datacenter: str = "dc1"
    binary: str | None = None
    package: Package | Literal[""] = "consul"
    program: RemotePath = "/usr/bin/consul"
    modern: bool = False


class Host(Section):
    """One `[[hosts]]` entry of the fleet file. Its values override those in `[ssh]` and `[node]`.

    - `runs`: which of node, gateway, keepalived and consul to install (None: all that the fleet file configures).
    - `keep`, `adopt`, `give_up`: existing ports and paths for provisioning to leave alone, take over or replace.
    - `own`: the interface address at which other hosts reach this one, if `address` is a name or is behind NAT.
    - `local`: this is the machine that runs the command. Its SSH is hardened only after a new login with a key.
    """

    name: Annotated[str, _matching(r"[A-Za-z0-9][A-Za-z0-9.-]{0,62}", "a host's name")]
    address: Address
    local: bool = False
    runs: tuple[Part, ...] | None = None
    neighbours: tuple[Neighbour, ...] | None = None
    own: Annotated[str, _is("an IP address", ip_address)] | None = None
    ssh_port: Port | None = None
    first_port: Port | None = None
    keep: tuple[Existing, ...] = ()
    adopt: tuple[Existing, ...] = ()
    give_up: tuple[Existing, ...] = ()

    def kept_ports(self, protocol: str) -> list[int]:
        """The ports in `keep` for one protocol. For the protocol `ip`, they are IP protocol numbers."""
        pairs = (each.partition("/") for each in self.keep)
        return [int(port) for port, _, name in pairs if port and name == protocol]


class Fleet(Section):
    """A whole fleet file: the hosts to provision, and the software and settings that they get."""

    hosts: Annotated[tuple[Host, ...], Field(min_length=1)]
    ssh: Ssh
    node: Node | None = None
    downloads: tuple[Download, ...] = ()
    firewall: Firewall = Firewall()
    system: System = System()
    gateway: Gateway | None = None
    keepalived: Keepalived | None = None
    consul: Consul | None = None

    def parts(self, host: Host) -> tuple[Part, ...]:
        if host.runs is None:
            return tuple(part for part in PARTS if getattr(self, part) is not None)
        return tuple(part for part in PARTS if part in host.runs)

    def running(self, part: Part) -> tuple[Host, ...]:
        return tuple(host for host in self.hosts if part in self.parts(host))

    @property
    def servers(self) -> tuple[Host, ...]:
        """The hosts that provisioning makes Consul servers; none if the fleet joins an existing cluster."""
        names = self.consul.servers if self.consul else ()
        return tuple(host for host in self.hosts if host.name in names)

    @property
    def restored_version(self) -> str | None:
        """The version in the URL of the IOTA node's download; None unless the node restores a snapshot."""
        urls = " ".join(urlsplit(each.url).path for each in self.downloads if "iota-node" in each.names)
        found = re.search(r"\bv([0-9]+\.[0-9]+\.[0-9]+)", urls)
        return found[1] if found and self.node and self.node.snapshot else None


DraftedKind = Literal["rebased", "geth", "hornet", "iri"]
WITH_NEIGHBOURS = ("iri", "hornet")
"""The kinds whose nodes do not find their peers by themselves."""

IRI_PORT = 14265
SOURCES: Mapping[str, str] = {
    "iri": "https://github.com/iotaledger-archive/iri/releases",
    "hornet": "https://github.com/iotaledger/hornet/releases",
    "geth": "https://geth.ethereum.org/downloads",
}
"""Download locations of the kinds whose files the operator supplies."""


def draft(
    *,
    address: str,
    first_user: str,
    user: str,
    key: str,
    kind: str,
    neighbours: Sequence[str] = (),
    release: Release | None = None,
    keeps_node: bool = False,
) -> Mapping[str, str]:
    """Generate a starter fleet.toml and nodegate.toml for one host, and return their texts by file name.

    `key` is the path of the private SSH key, with KEY.pub beside it. `first_user` is a user who can log in now. With
    `release`, the fleet file downloads that release of the IOTA Rebased node. With `keeps_node`, it installs no node,
    and only opens the peer ports of the node that the host already has."""
    text = json.dumps  # a JSON string is valid TOML
    known = KINDS.get(kind)
    if keeps_node:
        peers = [(IRI_PEER_PORT, "tcp")] if known is None else known.peers
        ports = [f"{port}/{protocol}" for port, protocol in peers]
        node = [f"keep = {text(ports)}"]
    else:
        node = ["", "[node]", f"kind = {text(kind)}"]
        if kind == "iri":
            node += [
                'jar = "iri.jar"',
                'java_options = ["-Xmx4g"]            # memory for Java: half of what the host has',
            ]
        if neighbours:
            node.append(f"neighbours = {text(list(neighbours))}")
        if release is not None:
            node.append(release.toml())
    fleet = f"""\
[ssh]
user = {text(user)}
first_user = {text(first_user)}
key = {text(key)}
keys = [{text(key + ".pub")}]

[[hosts]]
name = "node1"
address = {text(address)}
{chr(10).join(node)}

[gateway]
config = "nodegate.toml"
package = "nodegate[dashboard]"
"""
    gateway = f"""\
[gateway]
listen = ["[::]:14267"]

[[nodes]]
url = "http://127.0.0.1:{IRI_PORT if known is None else known.port}"
kind = {text("iri" if known is None else known.gateway)}
"""
    return {"fleet.toml": fleet, "nodegate.toml": gateway}


def needed_files(kind: str) -> tuple[str, ...]:
    known = KINDS.get(kind)
    if known is None:
        return ("iri.jar",)
    return (known.program, *known.files.values())
