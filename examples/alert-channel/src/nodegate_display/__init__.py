"""An alert channel for displays that show each line of text received over TCP."""

from __future__ import annotations

import asyncio
from urllib.parse import urlsplit

from nodegate.errors import Unavailable
from nodegate.ports.channels import Channel, Document


class DisplayChannel(Channel):
    """Shows one line per notification, of one alert or many. Like most channels, it needs `url` or `url_file`."""

    @staticmethod
    def url_fault(url: str) -> str | None:
        """Return an error for an invalid URL. Without this method, the URL must be http or https."""
        try:
            parts = urlsplit(url)
            valid = parts.scheme == "tcp" and parts.hostname and parts.port
        except ValueError:
            valid = False
        return None if valid else "must be tcp://HOST:PORT"

    async def deliver(self, document: Document, number: str) -> None:
        """Raises Unavailable if the display is unreachable; nodegate retries later."""
        url = urlsplit(self.url())
        try:
            async with asyncio.timeout(self.settings.timeout):
                _, writer = await asyncio.open_connection(url.hostname, url.port)
                writer.write(f"{document['severity']}: {document['title']}\n".encode())
                await writer.drain()
                writer.close()
                await writer.wait_closed()
        except OSError as error:  # includes TimeoutError
            raise Unavailable(f"the display cannot be reached: {str(error) or 'timed out'}") from error
