"""An SMTP server on the loopback that keeps the registration page's latest mails, and delivers none."""

from __future__ import annotations

import asyncio
import email
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from email.policy import default

from nodegate.lab.loopback import LOOPBACK

MAX_MAILS = 20
MAX_MAIL_BYTES = 64 * 1024


class Mailbox:
    def __init__(self) -> None:
        self.address = ""
        self.texts: deque[str] = deque(maxlen=MAX_MAILS)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection. A mail that breaks off or is too large is dropped."""
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            writer.write(b"220 localhost\r\n")
            while (command := (await reader.readuntil()).strip().upper()) != b"QUIT":
                if command == b"DATA":
                    writer.write(b"354 go ahead\r\n")
                    self._keep(await reader.readuntil(b"\r\n.\r\n"))
                writer.write(b"250 OK\r\n")
                await writer.drain()
            writer.write(b"221 bye\r\n")

    def _keep(self, data: bytes) -> None:
        # Undo SMTP's doubling of a dot at the start of a line (RFC 5321, 4.5.2). It would break a link that is wrapped
        # just before a dot.
        unstuffed = data.replace(b"\r\n.", b"\r\n")
        body = email.message_from_bytes(unstuffed, policy=default).get_body(("plain",))
        if body is not None:
            self.texts.append(body.get_content())


@asynccontextmanager
async def open_mailbox() -> AsyncIterator[Mailbox]:
    mailbox = Mailbox()
    with closing(await asyncio.start_server(mailbox.serve, LOOPBACK, 0, limit=MAX_MAIL_BYTES)) as server:
        mailbox.address = f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
        yield mailbox
