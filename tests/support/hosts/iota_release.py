"""Stand-ins for an IOTA release, and for the servers that publish it."""

from __future__ import annotations

import io
import re
import tarfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ARCHIVE = "iota-v1.36.2-linux-x86_64.tgz"
CONFIG = """\
db-path: "/opt/iota/db/authorities_db"
genesis:
  genesis-file-location: "/opt/iota/config/genesis.blob"
"""
NODE = """\
#!/bin/sh -e
test -s "$2"
test -s /opt/iota/db/authorities_db/live/store
grep -q '^enable-grpc-api: true' "$2"
/opt/nodegate/bin/nodegate lab nodes --kind=rebased-grpc --count=1 --base-port=50051 --control=0 &
exec /opt/nodegate/bin/nodegate lab nodes --kind=rebased --count=1 --base-port=9000
"""
TOOL = """\
#!/bin/sh -e
test "$1" = download-formal-snapshot
while [ $# -gt 0 ]; do
    case $1 in --path) path=$2 ;; --genesis) genesis=$2 ;; --network) network=$2 ;; esac
    shift
done
mkdir "$path/live"
test -s "$genesis"
echo "$network" > "$path/live/store"
"""
"""Without a genesis file it fails halfway."""


def write_archive(path: Path, files: Mapping[str, str]) -> None:
    with tarfile.open(path, "w:gz") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))


@contextmanager
def published(folder: Path) -> Iterator[str]:
    """Write a release to `folder`, and serve it. Yields the folder's URL."""
    folder.mkdir()
    write_archive(folder / ARCHIVE, {"./iota": "unused", "./iota-node": NODE, "./iota-tool": TOOL})
    for network in ("mainnet", "testnet"):
        (folder / f"fullnode-{network}.yaml").write_text(CONFIG)
    for name in ("genesis.blob", "migration.blob"):
        (folder / name).write_text(name)
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(folder))
    ) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def with_server(fleet: str, url: str) -> str:
    """The fleet file with all downloads from `url`."""
    return re.sub(r'https://[^"]+/', f"{url}/", fleet)
