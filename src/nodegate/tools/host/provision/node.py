"""The node of one host as the role's variables. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import PurePosixPath
from typing import Any

from nodegate.tools.host.provision.document import Fleet, Host, Node
from nodegate.tools.host.provision.inputs import Inputs
from nodegate.tools.host.provision.kinds import KINDS, STOP
from nodegate.tools.host.provision.reading import FleetFile
from nodegate.tools.render import Rendered

PACKAGES = ("openssh-server", "nftables", "sudo", "logrotate")


class Build:
    """Collects what the parts of one host need."""

    def __init__(self, source: FleetFile, inputs: Inputs, host: Host) -> None:
        self.source, self.inputs, self.host = source, inputs, host
        packages = [*PACKAGES, *(["unattended-upgrades"] if source.fleet.system.upgrades else [])]
        self.variables: dict[str, Any] = {
            "nodehost_packages": packages, "nodehost_users": [], "nodehost_directories": [], "nodehost_part_files": [],
            "nodehost_uploads": [], "nodehost_part_units": [], "nodehost_node": {}, "nodehost_pip": "",
        }  # fmt: skip

    @property
    def fleet(self) -> Fleet:
        return self.source.fleet

    def add(self, kind: str, **values: Any) -> None:
        """One more of `kind`: users, directories, uploads, part_files, part_units."""
        self.variables[f"nodehost_{kind}"].append(values)

    def directory(self, path: str, *, owner: str = "root", mode: str = "0755") -> None:
        self.add("directories", path=path, owner=owner, group=owner, mode=mode)

    def upload(self, name: str, path: str, *, owner: str = "root", mode: str = "0644") -> None:
        file = self.inputs.uploads[name]
        self.add(
            "uploads", src=str(file.path), sha256=file.sha256, text=file.text, path=path,
            owner=owner, group=owner, mode=mode,
        )  # fmt: skip

    def program(self, name: str, path: str, *, mode: str) -> None:
        """A file that root owns and the node runs."""
        self.directory(path.rpartition("/")[0])
        self.upload(name, path, mode=mode)

    def file(self, path: str, content: str, *, owner: str = "root", mode: str = "0644", **more: Any) -> None:
        self.add("part_files", path=path, content=content, owner=owner, group=owner, mode=mode, **more)

    def rendered(self, files: tuple[Rendered, ...], *, owner: str = "root") -> list[str]:
        for file in files:
            self.file(file.install, file.text, owner=owner, mode=f"{file.mode:04o}")
        return [file.install for file in files]

    def unit(self, name: str, *restart_on: str) -> None:
        self.add("part_units", name=name, restart_on=list(restart_on))


def parents(path: str) -> list[str]:
    """The directories on the way to a relative path, the outermost first."""
    return [str(parent) for parent in reversed(PurePosixPath(path).parents)][1:]


JAVA_NEEDS = {"JDK_JAVA_OPTIONS": "--add-opens=java.base/java.lang=ALL-UNNAMED"}
"""What IRI needs from Java 17 on. Older ones, which would refuse the option, do not read this variable."""


def add_node(build: Build) -> None:
    node = build.fleet.node
    assert node is not None
    name, data = node.name, data_path(node)
    build.add("users", name=name, home=data, comment=f"{name} node")
    build.directory(data, owner=name, mode="0700")
    build.directory(f"/var/log/{name}", owner=name, mode="0750")
    defaults = f"/etc/default/{name}"
    restart_on = [f"/etc/systemd/system/{name}.service", defaults, f"{defaults}-neighbours"]
    if node.jar is not None:
        build.program(node.jar, jar_path(node), mode="0644")
        restart_on.append(jar_path(node))
    if node.program is not None:
        build.program(node.program, program_path(node), mode="0755")
        restart_on.append(program_path(node))
    for there, here in node.files.items():
        path = f"{data}/{there}"
        for parent in parents(there):
            build.directory(f"{data}/{parent}", owner=name, mode="0700")
        if node.kind == "rebased" and there.endswith(".yaml"):
            text = rebased_config(build.inputs.uploads[here].text, node, build.host)
            build.file(path, text, owner=name, mode="0600")
        else:
            build.upload(here, path, owner=name, mode="0600")
        restart_on.append(path)
    if home := _home(node):
        build.directory(home)  # where the unit sees the node's data
    if node.kind == "iri" and node.java_package:
        build.variables["nodehost_packages"].append(node.java_package)
    build.variables["nodehost_node"] = _node_variables(node, build.host)
    build.unit(f"{node.name}.service", *restart_on)


def _node_variables(node: Node, host: Host) -> dict[str, Any]:
    neighbours = node.neighbours if host.neighbours is None else host.neighbours
    start = start_line(node, neighbours or ())
    if node.kind == "hornet":
        # It has them in that line, and those that are added on the host in a file of its own.
        neighbours = None
    kind = KINDS.get(node.kind)
    environment = {**(JAVA_NEEDS if node.kind == "iri" else {}), **node.environment}
    return {
        "name": node.name,
        "kind": node.kind,
        "start": start,
        "stop": STOP if kind is None else kind.stop,
        "home": _home(node),
        "data": data_path(node),
        "unit": f"{node.name}.service",
        "environment": [environment_line(name, value) for name, value in sorted(environment.items())],
        "neighbours": list(neighbours or ()),
        "neighbours_kept": neighbours is None,
        "fd_limit": node.fd_limit,
        "memory": node.memory or "",
    }


def _home(node: Node) -> str:
    return KINDS[node.kind].home if node.kind in KINDS else ""


_API = re.compile(r"^(json-rpc-address:).*$", re.MULTILINE)
_GRPC = re.compile(r"^(enable-grpc-api|grpc-api-config):", re.MULTILINE)
_NAME = re.compile(r"/dns/(\$HOSTNAME|\$\{HOSTNAME\})(?=/)")


def rebased_config(text: str, node: Node, host: Host) -> str:
    """The text with this host's address where other nodes are told it, and the API where [node] wants it, also by gRPC unless
    the text says something of that itself."""
    try:
        family = f"ip{ip_address(host.address).version}"
    except ValueError:
        family = "dns"
    text = _NAME.sub(f"/{family}/{host.address}", text.removeprefix("\ufeff"))
    line = f'json-rpc-address: "{api_host(node)}:{node.port}"'
    text = _API.sub(line, text) if _API.search(text) else f"{text.rstrip()}\n{line}\n"
    if node.grpc_port is None or _GRPC.search(text):
        return text
    place = f"{api_host(node)}:{node.grpc_port}"
    return f'{text.rstrip()}\nenable-grpc-api: true\ngrpc-api-config:\n  address: "{place}"\n'


_PLAIN = re.compile(r"[A-Za-z0-9_@+=:,./-]+|\$[A-Za-z_][A-Za-z0-9_]*|\"?\$\{[A-Za-z_][A-Za-z0-9_]*\}\"?")


def start_line(node: Node, neighbours: Sequence[str] = ()) -> str:
    """What stands behind `ExecStart=`. An argument `$NAME` or `${NAME}` is filled in from the environment."""
    words = _arguments(node, neighbours)
    if node.kind != "iri":
        words = [*(node.command or (program_path(node),)), *words]
    return " ".join(quoted(word) for word in (*words, *node.options))


def _arguments(node: Node, neighbours: Sequence[str]) -> list[str]:
    """What the program of the node's kind needs; of IRI the program, too."""
    host = api_host(node)
    match node.kind:
        case "iri":
            return [
                node.java, *node.java_options, "-jar", jar_path(node), "--port", str(node.port), "--api-host", host,
                "--remote-limit-api", ", ".join(node.remote_limit), "--neighbors", "${NEIGHBORS}",
            ]  # fmt: skip
        case "hornet":  # Peers that are added on the host are in its peering.json, which it writes itself.
            peers = [f"--p2p.peers={','.join(neighbours)}"] if neighbours else []
            return ["--config", "config.json", f"--restAPI.bindAddress={host}:{node.port}", *peers]
        case "rebased":
            return ["--config-path", f"{KINDS['rebased'].home}/config/fullnode.yaml"]
        case "geth":
            # It refuses requests for names that it does not know; the firewall says which gateways ask.
            names = "*" if node.api_from else "localhost"
            http = ["--http", "--http.addr", host, "--http.port", str(node.port), "--http.vhosts", names]
            return ["--datadir", data_path(node), *http]
    return []


def api_host(node: Node) -> str:
    return "0.0.0.0" if node.api_from else "127.0.0.1"  # noqa: S104  # the firewall says who may ask


def program_path(node: Node) -> str:
    """Where the program of the document lies on the host, root's."""
    if node.command:
        return node.command[0]
    return f"/opt/{node.name}/{KINDS[node.kind].program}"


def jar_path(node: Node) -> str:
    """Where the jar lies on the host, root's."""
    return f"/opt/{node.name}/{node.name}.jar"


def data_path(node: Node) -> str:
    return f"/var/lib/{node.name}"


def quoted(word: str) -> str:
    """One argument for systemd: `%` is no specifier, and only a whole `$NAME` is a variable."""
    if _PLAIN.fullmatch(word):
        return f'"{word}"' if word.startswith("${") else word
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"'


def environment_line(name: str, value: str) -> str:
    text = value.replace("\\", "\\\\").replace('"', '\\"').replace("$", "\\$").replace("`", "\\`")
    return f'{name}="{text}"'
