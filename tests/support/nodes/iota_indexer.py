"""IOTA's real indexer and GraphQL service, on a PostgreSQL of their own. They need `iota-indexer` and `iota-graphql-rpc` on
the PATH, and Debian's package postgresql."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from support import free_port, until_sync
from support.nodes.iota_network import Api, FullNode
from support.nodes.iota_pool import STEP_TIMEOUT, head, post

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)

needs_iota_indexer = pytest.mark.skipif(
    not (POSTGRES and all(map(shutil.which, ("iota-indexer", "iota-graphql-rpc")))),
    reason="needs iota-indexer, iota-graphql-rpc and PostgreSQL",
)


class Indexed(NamedTuple):
    json_rpc: Api
    graphql: Api


@contextmanager
def indexer_of(node: FullNode) -> Iterator[Indexed]:
    """Index a node's chain from genesis, and yield once the indexer has caught up."""
    assert POSTGRES is not None
    with ExitStack() as stack:
        # Not pytest's folder, which only its owner can enter: PostgreSQL refuses to run as root.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nodegate-indexer-")))
        as_owner: dict[str, Any] = {"user": "nobody", "cwd": "/"} if os.geteuid() == 0 else {}
        if as_owner:
            shutil.chown(folder, "nobody")

        def start(*command: object, stop: signal.Signals = signal.SIGKILL, **options: Any) -> None:
            environment = {**os.environ, "RUST_LOG": "warn"}
            arguments = list(map(str, command))
            process = subprocess.Popen(arguments, env=environment, stdin=subprocess.DEVNULL, **options)
            stack.callback(process.wait)
            stack.callback(process.send_signal, stop)

        def query(sql: str) -> bool:
            command = [POSTGRES.with_name("psql"), "-At", database, "-c", sql]
            return subprocess.run(command, capture_output=True, check=False).stdout.strip() == b"1"

        port, rpc_port, graphql_port = free_port(), free_port(), free_port()
        database = f"postgres://postgres@127.0.0.1:{port}/postgres"
        create = [
            POSTGRES.with_name("initdb"),
            "--auth=trust",
            "--username=postgres",
            "--no-sync",
            folder / "db",
        ]
        subprocess.run(create, check=True, capture_output=True, **as_owner)
        start(
            POSTGRES,
            "-D",
            folder / "db",
            "-h",
            "127.0.0.1",
            "-p",
            port,
            "-k",
            folder,
            "-F",
            stop=signal.SIGQUIT,
            **as_owner,
        )
        until_sync(lambda: query("select 1"), within=STEP_TIMEOUT, every=1)

        indexer = ("iota-indexer", "--database-url", database, "--pool-size", 20, "--metrics-address")
        start(
            *indexer, f"127.0.0.1:{free_port()}", "indexer", "--remote-store-url", node.grpc.url, "--reset-db"
        )
        until_sync(
            lambda: query(f"select 1 from checkpoints where sequence_number >= {head(node) - 10} limit 1"),
            within=5 * STEP_TIMEOUT,
            what="the indexer has caught up",
            every=5,
        )
        service = (
            "json-rpc-service",
            "--rpc-address",
            f"127.0.0.1:{rpc_port}",
            "--rpc-client-url",
            node.grpc.url,
        )
        start(*indexer, f"127.0.0.1:{free_port()}", *service)
        start(
            *("iota-graphql-rpc", "start-server", "--db-url", database, "--node-rpc-url", node.grpc.url),
            *(
                "--host",
                "127.0.0.1",
                "--port",
                graphql_port,
                "--prom-host",
                "127.0.0.1",
                "--prom-port",
                free_port(),
            ),
        )
        indexed = Indexed(
            Api("indexer", "rebased", f"http://127.0.0.1:{rpc_port}"),
            Api("graphql", "rebased-graphql", f"http://127.0.0.1:{graphql_port}"),
        )

        def are_listening() -> bool:
            with suppress(OSError):
                return all(post(each.url, "application/json", "{}") for each in indexed)
            return False

        until_sync(are_listening, within=STEP_TIMEOUT, every=1)
        yield indexed
