"""Role variables for a host's node. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from pathlib import PurePosixPath
from typing import Any

from nodegate.base.net.addresses import is_ipv6
from nodegate.errors import BadDocument, NodegateError
from nodegate.host.provision import rebased
from nodegate.host.provision.document import Fleet, Host, Node
from nodegate.host.provision.elf import needed_glibc
from nodegate.host.provision.inputs import Inputs
from nodegate.host.provision.kinds import KINDS, STOP_TIMEOUT
from nodegate.host.provision.reading import FleetFile
from nodegate.render import Rendered

PACKAGES = ("openssh-server", "nftables", "sudo", "logrotate")


class Build:
    """Accumulates the role variables of one host."""

    def __init__(self, source: FleetFile, inputs: Inputs, host: Host) -> None:
        self.source = source
        self.inputs = inputs
        self.host = host
        self.glibc: dict[str, list[int]] = {}  # the version of the C library that each uploaded program needs
        packages = list(PACKAGES)
        if source.fleet.system.upgrades:
            packages.append("unattended-upgrades")
        self.variables: dict[str, Any] = {
            "nodehost_packages": packages,
            "nodehost_users": [],
            "nodehost_directories": [],
            "nodehost_part_files": [],
            "nodehost_uploads": [],
            "nodehost_part_units": [],
            "nodehost_parts": [],
            "nodehost_node": {},
            "nodehost_pip": "",
        }

    @property
    def fleet(self) -> Fleet:
        return self.source.fleet

    def begin(self, part: str) -> None:
        """Start a new record of what one component of the host uses, such as the node or the gateway.

        The record lists its units, paths, data folders, folders hidden by mounts, and ports, to detect conflicts on the
        host."""
        self.add("parts", name=part, units=[], paths=[], data=[], hides=[], binds=[])

    def claim(self, kind: str, *values: object) -> None:
        """Record that the component being built, such as the node, uses `values` of this `kind`, such as `paths`."""
        self.variables["nodehost_parts"][-1][kind].extend(values)

    def add(self, kind: str, **values: Any) -> None:
        """Append `values` as one entry to the Ansible list variable `nodehost_<kind>`, such as `nodehost_users`."""
        self.variables[f"nodehost_{kind}"].append(values)
        if "path" in values:
            self.claim("paths", values["path"])

    def user(self, name: str, home: str, comment: str) -> None:
        self.add("users", name=name, home=home, comment=comment)
        self.claim("data", home)

    def bind(self, address: str, port: int, protocol: str = "tcp") -> None:
        self.claim("binds", {"address": address, "name": f"{port}/{protocol}"})

    def directory(self, path: str, *, owner: str = "root", mode: str = "0755", **more: Any) -> None:
        self.add("directories", path=path, owner=owner, group=owner, mode=mode, **more)

    def upload(self, name: str, path: str, *, owner: str = "root", mode: str = "0644") -> None:
        file = self.inputs.uploads[name]
        self.add(
            "uploads",
            src=str(file.path),
            sha256=file.sha256,
            text=file.text,
            path=path,
            owner=owner,
            group=owner,
            mode=mode,
        )

    def program(self, name: str, path: str, *, mode: str) -> None:
        """Upload a program of the node, owned by root, and record the glibc version that it needs."""
        self.directory(path.rpartition("/")[0])
        self.upload(name, path, mode=mode)
        if version := needed_glibc(self.inputs.uploads[name].path):
            self.glibc[name] = list(version)

    def file(self, path: str, content: str, *, owner: str = "root", mode: str = "0644", **more: Any) -> None:
        self.add("part_files", path=path, content=content, owner=owner, group=owner, mode=mode, **more)

    def rendered(self, files: tuple[Rendered, ...], *, owner: str = "root") -> list[str]:
        for file in files:
            self.file(file.install, file.text, owner=owner, mode=f"{file.mode:04o}")
        return [file.install for file in files]

    def render(self, table: str, render: Callable[[], tuple[Rendered, ...]]) -> tuple[Rendered, ...]:
        """Call `render` to generate config files. Its errors are raised as BadDocument at the fleet file's `table`."""
        try:
            return render()
        except BadDocument as error:
            document = self.source.document
            raise BadDocument(
                document.fault((table,), f"host {self.host.name}: {fault.key.lstrip('-')}: {fault.message}")
                for fault in error.faults
            ) from error
        except NodegateError as error:
            raise self.source.fault((table,), str(error)) from error

    def unit(self, name: str, *restart_on: str) -> None:
        self.add("part_units", name=name, restart_on=list(restart_on))
        self.claim("units", name)


def parents(path: str) -> list[str]:
    """The parent directories of a relative path, outermost first."""
    return [str(parent) for parent in reversed(PurePosixPath(path).parents)][1:]


JAVA_NEEDS = {"JDK_JAVA_OPTIONS": "--add-opens=java.base/java.lang=ALL-UNNAMED"}
"""Required by IRI on Java 17 and later. Older versions would reject the option, but ignore this variable."""


def add_node(build: Build) -> None:
    node = build.fleet.node
    assert node is not None
    name = node.name
    data = _data(node, build.host)
    build.user(name, data, f"{name} node")
    _add_ports(build, node)
    build.directory(data, owner=name, mode="0700")
    build.directory(f"/var/log/{name}", owner=name, mode="0750")
    defaults = f"/etc/default/{name}"
    restart_on = [f"/etc/systemd/system/{name}.service", defaults, f"{defaults}-neighbours"]
    # Record these paths as the node's explicitly, because the Ansible role writes them from its own templates.
    build.claim("paths", *restart_on, f"/etc/logrotate.d/{name}")
    if node.jar is not None:
        build.program(node.jar, jar_path(node), mode="0644")
        restart_on.append(jar_path(node))
    if node.program is not None:
        build.program(node.program, program_path(node), mode="0755")
        restart_on.append(program_path(node))
    for remote, local in node.files.items():
        path = f"{data}/{remote}"
        for parent in parents(remote):
            build.directory(f"{data}/{parent}", owner=name, mode="0700")
        if node.kind == "rebased" and remote.endswith(".yaml"):
            text = rebased_config(build.inputs.uploads[local].text, node, build.host)
            text = _with_retention(build, node, remote, text)
            build.file(path, text, owner=name, mode="0600")
        else:
            build.upload(local, path, owner=name, mode="0600")
        restart_on.append(path)
    if home := _home(node, build.host):
        build.directory(home, keep=True)
        build.claim("hides", home)
    if node.kind == "iri" and node.java_package:
        build.variables["nodehost_packages"].append(node.java_package)
    if node.kind in KINDS:
        build.variables["nodehost_packages"].extend(KINDS[node.kind].packages)
    variables = _node_variables(node, build.host)
    if node.snapshot is not None:
        variables["start"] = f"{_add_snapshot(build, node, node.snapshot)} {variables['start']}"
    build.variables["nodehost_node"] = variables
    build.unit(f"{node.name}.service", *restart_on)


def _add_ports(build: Build, node: Node) -> None:
    # An arbitrary command need not listen on its configured ports, which only open the firewall.
    if node.kind == "command":
        return
    build.bind(api_host(node), node.port)
    for opening in node.peer_ports:
        build.bind("*", opening.port, opening.protocol)


def _with_retention(build: Build, node: Node, name: str, config: str) -> str:
    if not node.archive or name != rebased.CONFIG:
        return config
    if (text := rebased.without_pruning(config)) is None:
        raise build.source.fault(("node", "archive"), f"needs {rebased.CONFIG} in node.files as valid YAML")
    return text


def _add_snapshot(build: Build, node: Node, network: str) -> str:
    """Add the snapshot tool, and a script that restores a snapshot before the node starts, to the host's files.

    Returns the script's command line, to which the caller appends the node's own command."""
    paths = None
    if rebased.CONFIG in node.files:
        paths = rebased.restore_paths(build.inputs.uploads[node.files[rebased.CONFIG]].text)
    if paths is None:
        message = f"needs {rebased.CONFIG} in node.files, as valid YAML with db-path and genesis.genesis-file-location"
        raise build.source.fault(("node", "snapshot"), message)
    tool = f"/opt/{node.name}/{rebased.TOOL}"
    script = f"/opt/{node.name}/start-from-snapshot"
    build.program(rebased.TOOL, tool, mode="0755")
    build.file(script, rebased.START_SCRIPT, mode="0755")
    return " ".join(map(quoted, (script, tool, network, *paths)))


def _node_variables(node: Node, host: Host) -> dict[str, Any]:
    neighbours = node.neighbours if host.neighbours is None else host.neighbours
    start = start_line(node, neighbours or ())
    peers = None
    if node.kind == "hornet" and neighbours is not None:
        peers = list(neighbours)
    if node.kind == "hornet":
        # HORNET needs no neighbours file: it gets the fleet file's neighbours as arguments, and stores others itself.
        neighbours = None
    kind = KINDS.get(node.kind)
    environment = dict(node.environment)
    if node.kind == "iri":
        environment = {**JAVA_NEEDS, **environment}
    return {
        "name": node.name,
        "kind": node.kind,
        "start": start,
        "stop": STOP_TIMEOUT if kind is None else kind.stop,
        "home": _home(node, host),
        "data": _data(node, host),
        "unit": f"{node.name}.service",
        "environment": [environment_line(name, value) for name, value in sorted(environment.items())],
        "neighbours": list(neighbours or ()),
        "peers": peers,
        "neighbours_kept": neighbours is None,
        "fd_limit": node.fd_limit,
        "memory": node.memory or "",
    }


def _home(node: Node, host: Host) -> str:
    """The path at which the node software expects its data, so the unit must bind-mount the data directory there.

    Empty if no mount is needed: the software expects no path, or the fleet file adopts that path as the data directory.
    """
    kind = KINDS.get(node.kind)
    return kind.home if kind and kind.home not in host.adopt else ""


def _data(node: Node, host: Host) -> str:
    """The node's data directory: /var/lib/NAME, or the software's default path if the host's `adopt` lists that."""
    kind = KINDS.get(node.kind)
    return kind.home if kind and kind.home in host.adopt else data_path(node)


_API = re.compile(r"^(json-rpc-address:).*$", re.MULTILINE)
_GRPC = re.compile(r"^(enable-grpc-api|grpc-api-config):", re.MULTILINE)
_NAME = re.compile(r"/dns/(\$HOSTNAME|\$\{HOSTNAME\})(?=/)")


def rebased_config(text: str, node: Node, host: Host) -> str:
    """Complete an IOTA Rebased config file with the host's advertised address and the JSON-RPC address.

    gRPC is enabled too, unless the file configures it or `node.grpc_port` is None."""
    try:
        family = f"ip{ip_address(host.address).version}"
    except ValueError:
        family = "dns"
    text = _NAME.sub(f"/{family}/{host.address}", text.removeprefix("\ufeff"))
    line = f'json-rpc-address: "{_rebased_host(node)}:{node.port}"'
    if _API.search(text):
        text = _API.sub(line, text)
    else:
        text = f"{text.rstrip()}\n{line}\n"
    if node.grpc_port is None or _GRPC.search(text):
        return text
    address = f"{_rebased_host(node)}:{node.grpc_port}"
    return f'{text.rstrip()}\nenable-grpc-api: true\ngrpc-api-config:\n  address: "{address}"\n'


_PLAIN = re.compile(r"[A-Za-z0-9_@+=:,./-]+|\$[A-Za-z_][A-Za-z0-9_]*|\"?\$\{[A-Za-z_][A-Za-z0-9_]*\}\"?")


def start_line(node: Node, neighbours: Sequence[str] = ()) -> str:
    """The value of `ExecStart=`. An argument `$NAME` or `${NAME}` is expanded from the environment."""
    argv = _arguments(node, neighbours)
    if node.kind != "iri":
        argv = [*(node.command or (program_path(node),)), *argv]
    return " ".join(quoted(word) for word in (*argv, *node.options))


def _arguments(node: Node, neighbours: Sequence[str]) -> list[str]:
    """The arguments for the node's kind; for IRI, the program too."""
    host = api_host(node)
    match node.kind:
        case "iri":
            java = [node.java, *node.java_options, "-jar", jar_path(node)]
            api = ["--port", str(node.port), "--api-host", host]
            limits = ["--remote-limit-api", ", ".join(node.remote_limit)]
            return [*java, *api, *limits, "--neighbors", "${NEIGHBORS}"]
        case "hornet":  # Peers that are added on the host are in its peering.json, which it writes itself.
            peers = []
            if neighbours:
                peers = [f"--p2p.peers={','.join(neighbours)}"]
            return ["--config", "config.json", f"--restAPI.bindAddress={host}:{node.port}", *peers]
        case "rebased":
            return ["--config-path", f"{KINDS['rebased'].home}/config/fullnode.yaml"]
        case "geth":
            # Let geth accept any Host header if remote gateways use the API. The firewall limits who can connect.
            names = "*" if node.api_from else "localhost"
            http = ["--http", "--http.addr", host, "--http.port", str(node.port), "--http.vhosts", names]
            return ["--datadir", data_path(node), *http]
    return []


def _rebased_host(node: Node) -> str:
    """The bind address for an IOTA Rebased node. Unlike in Go and Java, 0.0.0.0 does not include IPv6 in Rust."""
    return "[::]" if any(map(is_ipv6, node.api_from)) else api_host(node)


def api_host(node: Node) -> str:
    return "0.0.0.0" if node.api_from else "127.0.0.1"  # noqa: S104  # the firewall restricts access


def program_path(node: Node) -> str:
    """The root-owned path of the uploaded program."""
    if node.command:
        return node.command[0]
    return f"/opt/{node.name}/{KINDS[node.kind].program}"


def jar_path(node: Node) -> str:
    return f"/opt/{node.name}/{node.name}.jar"


def data_path(node: Node) -> str:
    return f"/var/lib/{node.name}"


def quoted(word: str) -> str:
    """Quote an argument for systemd: `%` is escaped, and only a whole `$NAME` is expanded."""
    if _PLAIN.fullmatch(word):
        if word.startswith("${"):
            return f'"{word}"'
        return word
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"'


def environment_line(name: str, value: str) -> str:
    text = value.replace("\\", "\\\\").replace('"', '\\"').replace("$", "\\$").replace("`", "\\`")
    return f'{name}="{text}"'
