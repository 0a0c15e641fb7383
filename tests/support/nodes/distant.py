"""Lab nodes that serve over TLS behind a link."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from tempfile import gettempdir
from urllib.parse import urlsplit

from nodegate.lab.connection import Connection
from nodegate.lab.server import NodeServer
from support import free_port
from support.certificates import Authority
from support.links import Internet, Link


@dataclass
class DistantNode:
    """A node whose id begins with `own` is the operator's. Any other is a volunteer's, past its probation."""

    server: NodeServer
    address: str
    link: Link

    @property
    def id(self) -> str:
        return self.server.id

    @property
    def is_own(self) -> bool:
        return self.id.startswith("own")

    @property
    def table(self) -> str:
        """Its part of nodegate.toml."""
        lines = ["[[nodes]]", f'id = "{self.id}"', f'kind = "{self.server.kind}"']
        credentials, at, _ = urlsplit(self.server.url).netloc.rpartition("@")
        lines += [f'url = "https://{credentials}{at}{self.address}"', "tls_verify = false"]
        if not self.is_own:
            lines.append(f'labels = {{ volunteer = "{self.id}", probation = "passed" }}')
        return "\n".join([*lines, ""])


class _TlsConnection(Connection):
    def eof_received(self) -> bool:
        """asyncio cannot keep a half-closed TLS connection, and warns if it is asked to."""
        super().eof_received()
        return False


@asynccontextmanager
async def distant(net: Internet, node: NodeServer, **link: float) -> AsyncIterator[DistantNode]:
    """Serve the node on a further port. `link` has the fields of `Link`."""
    tls = Authority().context(Path(gettempdir()), "node.test")
    host, port = "127.0.0.1", free_port()
    loop = asyncio.get_running_loop()
    with closing(await loop.create_server(lambda: _TlsConnection(node), host, port, ssl=tls)):
        yield DistantNode(node, f"{host}:{port}", net.link(f"https://{host}:{port}", **link))
