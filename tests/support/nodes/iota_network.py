"""A private network of real IOTA Rebased nodes on the loopback.

It needs `iota-node` on the PATH, and in `NODEGATE_TEST_IOTA_GENESIS` a folder that `iota genesis` has written, for two
validators and epochs of 40 seconds. One validator alone never proposes a block."""

from __future__ import annotations

import base64
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, Self

import pytest
import yaml

from support import free_port

PROGRAM = shutil.which("iota-node")
GENESIS = os.environ.get("NODEGATE_TEST_IOTA_GENESIS")

needs_iota_node = pytest.mark.skipif(
    not (PROGRAM and GENESIS), reason="needs iota-node and NODEGATE_TEST_IOTA_GENESIS"
)

_FOREVER = 2**64 - 1
KEEP_ALL = {"num-epochs-to-retain": _FOREVER, "num-epochs-to-retain-for-checkpoints": _FOREVER}
PUBLISHED_PRUNING = {"num-epochs-to-retain": 1, "num-epochs-to-retain-for-checkpoints": 2}

_OFFLINE = {
    "zklogin-oauth-providers": {},
    "transaction-kv-store-read-config": {"base-url": ""},
    "state-archive-read-config": [],
    "migration-tx-data-path": None,
    "expensive-safety-check-config": {},
}
"""Otherwise a node calls out."""

_SLOW_CONSENSUS = {
    "min_round_delay": {"secs": 0, "nanos": 500_000_000},
    "min_block_delay": {"secs": 0, "nanos": 500_000_000},
    "leader_timeout": {"secs": 2, "nanos": 0},
    "sync_last_known_own_block_timeout": {"secs": 0, "nanos": 0},
}
"""So that two cores carry the network. A node ignores unknown settings, so each has its names in both 0.9 and 1.21."""


class IotaNetwork:
    """Starts the validators. `secrets` are the private keys of the addresses that have coins."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._genesis = Path(GENESIS or "")
        self._network = yaml.safe_load((self._genesis / "network.yaml").read_text())
        self._configs: dict[str, dict[str, Any]] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.secrets = [base64.b64decode(key) for key in self._network["account_keys"]]

    def __enter__(self) -> Self:
        for index, config in enumerate(self._network["validator_configs"]):
            name = f"validator-{index}"
            consensus = {
                "db-path": str(self._folder / f"{name}-consensus"),
                "parameters": _SLOW_CONSENSUS,
                "starfish-parameters": _SLOW_CONSENSUS,
            }
            config["consensus-config"] |= consensus
            self._configs[name] = config
            self._start(name, KEEP_ALL)
        return self

    def __exit__(self, *_: object) -> None:
        for name in list(self._processes):
            self.stop(name)

    def add(self, name: str, pruning: dict[str, int], *, has_indexes: bool = True) -> str:
        """Start a full node, and return its URL."""
        config = yaml.safe_load((self._genesis / "fullnode.yaml").read_text())
        peer_port = free_port()
        config["p2p-config"] |= {
            "listen-address": f"127.0.0.1:{peer_port}",
            "external-address": f"/ip4/127.0.0.1/udp/{peer_port}",
        }
        self._configs[name] = config | {
            "network-key-pair": {"value": base64.b64encode(b"\0" + os.urandom(32)).decode()},
            "json-rpc-address": f"127.0.0.1:{free_port()}",
            "metrics-address": f"127.0.0.1:{free_port()}",
            "admin-interface-port": free_port(),
            "admin-interface-address": f"127.0.0.1:{free_port()}",
            "enable-grpc-api": False,
            "enable-index-processing": has_indexes,
        }
        self._start(name, pruning)
        return f"http://{self._configs[name]['json-rpc-address']}"

    def restart(self, name: str, pruning: dict[str, int], *, keeps_indexes: bool = True) -> None:
        """Pruned objects and events stay readable until then. Without its indexes, a node begins new ones at its head,
        as after the restore of a snapshot."""
        self.stop(name)
        if not keeps_indexes:
            shutil.rmtree(self._folder / name / "live" / "indexes")
        self._start(name, pruning)

    def stop(self, name: str) -> None:
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def _start(self, name: str, pruning: dict[str, int]) -> None:
        config = self._configs[name] | _OFFLINE
        config["db-path"] = str(self._folder / name)
        config["genesis"] = {"genesis-file-location": str(self._genesis / "genesis.blob")}
        config["authority-store-pruning-config"] = {**pruning, "pruning-run-delay-seconds": 5}
        file = self._folder / f"{name}.yaml"
        file.write_text(yaml.safe_dump(config))
        with (self._folder / f"{name}.log").open("ab") as log:
            command = [PROGRAM or "", "--config-path", str(file)]
            environment = {**os.environ, "RUST_LOG": "warn"}
            self._processes[name] = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
