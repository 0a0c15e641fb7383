"""Host requirements of each node kind, as documented upstream: files, ports and limits. Pure.

IRI and plain commands are not listed, because the fleet file specifies them fully.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from nodegate.base.chains import facts_of
from nodegate.kinds.url_hints import ENGINE_PORT


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeKind:
    """One kind of node.

    `name` names its unit, user and directories; `program` is the released executable. `files` maps names in the
    data directory to local files. `port` and `grpc` (None: unsupported) are API ports, `peers` the peering ports with
    their protocols, and `gateway` the kind in nodegate.toml. `stop` is the shutdown timeout in seconds. `home` is the
    data directory that the upstream config files expect, if any. `packages` are those that its programs need.
    """

    name: str
    program: str
    port: int
    peers: tuple[tuple[int, str], ...]
    gateway: str
    stop: int
    fd_limit: int
    files: Mapping[str, str] = field(default_factory=dict)
    home: str = ""
    grpc: int | None = None
    packages: tuple[str, ...] = ()
    settings: str = ""
    """The suffix of the node's configuration files, if provisioning checks them."""
    other_apis: tuple[int, ...] = ()
    """The usual ports, apart from `port` and `grpc`, through which clients could bypass the gateway."""

    def defaults(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the `given` values of the fleet file's `[node]`, completed with this kind's defaults.

        If `command` is given, there is no default `program` to upload, because the program is already on the host."""
        return {
            "name": self.name,
            "port": self.port,
            "fd_limit": self.fd_limit,
            "files": dict(self.files),
            "peer_ports": [{"port": port, "protocol": protocol} for port, protocol in self.peers],
            "grpc_port": self.grpc,
            **({} if given.get("command") else {"program": self.program}),
            **given,
        }


KINDS: Mapping[str, NodeKind] = {
    "hornet": NodeKind(
        name="hornet", program="hornet", port=14265, peers=((15600, "tcp"), (14626, "udp")), gateway="hornet",
        files={"config.json": "config.json"}, fd_limit=16_384, settings=".json",
        stop=330,  # HORNET allows its components five minutes to stop
    ),
    "rebased": NodeKind(
        name="iota-node", program="iota-node", port=9000, peers=((8084, "udp"),), gateway="rebased",
        files={f"config/{name}": name for name in ("fullnode.yaml", "genesis.blob", "migration.blob")},
        home="/opt/iota", fd_limit=65_536, stop=120, grpc=50051, packages=("ca-certificates", "libpq5"),
        other_apis=(facts_of("rebased", "metrics_port", int, 0),), settings=".yaml",
    ),
    "geth": NodeKind(
        name="geth", program="geth", port=8545, peers=((30303, "tcp"), (30303, "udp")), gateway="evm",
        other_apis=(8546, ENGINE_PORT),
        fd_limit=65_536,  # geth uses half of the descriptors for its database
        stop=300,  # geth flushes its latest state to disk before it exits
    ),
}  # fmt: skip
RELEASED = "rebased"
"""The kind whose releases `provision` and `setup` can download."""

STOP_TIMEOUT = 60
"""Seconds that a node may take to shut down if its kind is not in KINDS: IRI, or a plain command."""
