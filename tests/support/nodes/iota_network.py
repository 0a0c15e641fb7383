"""A private network of real IOTA Rebased nodes on the loopback. It needs `iota-node` and `iota-localnet` on the PATH.

A node calls out only to the peers, archives and stores in its settings, and these name none beyond the network. But
most of its addresses default to all interfaces, so each is set here."""

from __future__ import annotations

import base64
import os
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import pytest
import yaml

from support import free_port
from support.nodes.iota_wallet import GAS_PRICE, IOTA, Wallet

needs_iota_node = pytest.mark.skipif(
    not all(map(shutil.which, ("iota-node", "iota-localnet"))), reason="needs iota-node and iota-localnet"
)

SECRETS = [bytes([number]) * 32 for number in range(8)]
"""The private keys of the addresses that have five coins each."""

_FOREVER = 2**64 - 1
KEEP_ALL = {"num-epochs-to-retain": _FOREVER, "num-epochs-to-retain-for-checkpoints": _FOREVER}
PUBLISHED_PRUNING = {"num-epochs-to-retain": 1, "num-epochs-to-retain-for-checkpoints": 2}
"""That of the mainnet's template."""

_VALIDATORS = 2
"""One alone never proposes a block."""

_SLOW_CONSENSUS = {
    "min_block_delay": {"secs": 1, "nanos": 0},
    "leader_timeout": {"secs": 2, "nanos": 0},
    "sync_last_known_own_block_timeout": {"secs": 0, "nanos": 0},
}
"""So that two cores carry the network. With half the delay, the validators fall behind, and refuse all payments."""


@dataclass(frozen=True)
class Api:
    """One API of a program, as a gateway declares it."""

    id: str
    kind: str
    url: str


@dataclass(frozen=True)
class FullNode:
    json_rpc: Api
    grpc: Api


class IotaNetwork:
    """Makes a genesis in `folder`, and starts the validators. `commands` has each program's command line, by name."""

    def __init__(self, folder: Path, *, epoch_seconds: int = 60) -> None:
        self.folder = folder
        self.commands: dict[str, list[str]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._epoch_seconds = epoch_seconds
        self._genesis = folder / "genesis"

    def __enter__(self) -> Self:
        self._make_genesis()
        for index in range(_VALIDATORS):
            name = f"validator-{index}"
            config = self._template(name)
            config["consensus-config"] |= {
                "db-path": str(self.folder / f"{name}-consensus"),
                "parameters": _SLOW_CONSENSUS,
            }
            self._start_node(name, config, KEEP_ALL)
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self.processes):
            self.kill(name)

    def add(self, name: str, pruning: dict[str, int]) -> FullNode:
        """Start a full node with both APIs."""
        config = self._template("fullnode")
        peer_port = free_port()
        config["p2p-config"] |= {
            "listen-address": f"127.0.0.1:{peer_port}",
            "external-address": f"/ip4/127.0.0.1/udp/{peer_port}",
        }
        json_rpc, grpc = _address(), _address()
        config |= {
            "network-key-pair": {"value": base64.b64encode(b"\0" + os.urandom(32)).decode()},
            "metrics-address": _address(),
            "admin-interface-address": _address(),
            "enable-jsonrpc-api": True,
            "json-rpc-address": json_rpc,
            "enable-grpc-api": True,
            "grpc-api-config": {"address": grpc},
        }
        self._start_node(name, config, pruning)
        return FullNode(
            Api(name, "rebased", f"http://{json_rpc}"), Api(name, "rebased-grpc", f"http://{grpc}")
        )

    def add_copy(self, name: str, source: str, *, keeps_indexes: bool = True) -> FullNode:
        """Start a full node with the data of another, as if that had restarted. It prunes no further.

        Without the indexes, it rebuilds them, as after the restore of a snapshot."""
        ignored = () if keeps_indexes else ("rpc_indexes",)
        self.processes[source].send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, self.processes[source].pid, os.WSTOPPED)
            assert any((self.folder / source).rglob("rpc_indexes")), "the indexes have moved"
            shutil.copytree(self.folder / source, self.folder / name, ignore=shutil.ignore_patterns(*ignored))
        finally:
            self.processes[source].send_signal(signal.SIGCONT)
        return self.add(name, KEEP_ALL)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def start(self, name: str) -> None:
        """Start a program again after `kill`."""
        with (self.folder / f"{name}.log").open("ab") as log:
            environment = {**os.environ, "RUST_LOG": "warn"}
            self.processes[name] = subprocess.Popen(
                self.commands[name], env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _make_genesis(self) -> None:
        """Write the genesis, and the settings of each validator and of one full node. Neither command starts a node."""
        self._genesis.mkdir(parents=True)
        wanted = {
            "parameters": {"epoch_duration_ms": 1000 * self._epoch_seconds},
            "validator_config_info": [_validator() for _ in range(_VALIDATORS)],
            "accounts": [
                {"address": Wallet(each).address, "gas_amounts": [10**6 * IOTA] * 5} for each in SECRETS
            ],
        }
        file = self.folder / "genesis.yaml"
        file.write_text(yaml.safe_dump(wanted))
        for arguments in (
            ("genesis", "--from-config", file, "--working-dir", self._genesis),
            ("start", "--network.config", self._genesis, "--write-config", self._genesis / "nodes"),
        ):
            done = subprocess.run(["iota-localnet", *arguments], capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stdout + done.stderr

    def _template(self, name: str) -> dict[str, Any]:
        return yaml.safe_load((self._genesis / "nodes" / f"{name}.yaml").read_text())

    def _start_node(self, name: str, config: dict[str, Any], pruning: dict[str, int]) -> None:
        config |= {
            "db-path": str(self.folder / name),
            "authority-store-pruning-config": pruning,
            "migration-tx-data-path": None,
            "expensive-safety-check-config": {},
        }
        file = self.folder / f"{name}.yaml"
        file.write_text(yaml.safe_dump(config))
        self.commands[name] = ["iota-node", "--config-path", str(file)]
        self.start(name)


def _address() -> str:
    return f"127.0.0.1:{free_port()}"


def _validator() -> dict[str, Any]:
    """A validator's part of the genesis. Its keys are drawn at random."""
    return {
        "network_address": f"/ip4/127.0.0.1/tcp/{free_port()}/http",
        "p2p_address": f"/ip4/127.0.0.1/udp/{free_port()}",
        "primary_address": f"/ip4/127.0.0.1/udp/{free_port()}",
        "metrics_address": _address(),
        "admin_interface_address": _address(),
        "gas_price": GAS_PRICE,
        "commission_rate": 200,
    }
