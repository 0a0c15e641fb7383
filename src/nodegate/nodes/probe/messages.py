"""The messages between the daemon and its probe process. The process first sends its version, then replies to orders.

Messages are pickled, because a node's headers need not be valid Unicode. That is safe, since only these two processes
have the connection.
"""

from __future__ import annotations

import asyncio
import pickle
from typing import Any, NamedTuple

from nodegate.model import Question
from nodegate.nodes.probe.exchange import ExchangeResult
from nodegate.nodes.probe.target import Target

_LENGTH_BYTES = 4


class Order(NamedTuple):
    """A message that tells the probe process to send one HTTP request to a node. `timeout` is the whole probe's
    timeout, and `time_left` is how much of that remains, both in seconds."""

    number: int
    address: str
    target: Target
    request: Question
    time_left: float
    timeout: float


class Reply(NamedTuple):
    """A message from the probe process with the outcome of the HTTP request that has this `number`. `result` is a
    string with an error message if the process itself failed, rather than the node."""

    number: int
    result: ExchangeResult | str
    time_left: float


class Channel:
    """One end of the connection between the daemon and the probe process. All messages of one event loop iteration are
    sent in one system call."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._unsent: list[object] = []

    def send(self, message: object) -> None:
        """Queue a message. There is no backpressure, so the caller must limit the messages in flight."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent.append(message)

    async def receive(self) -> list[Any]:
        """The next messages; none once the other end is gone."""
        try:
            length = int.from_bytes(await self._reader.readexactly(_LENGTH_BYTES))
            data = await self._reader.readexactly(length)
        except (asyncio.IncompleteReadError, OSError):
            return []
        messages: list[Any] = pickle.loads(data)  # noqa: S301 -- written by our other process
        return messages

    def close(self) -> None:
        self._writer.transport.abort()

    def _flush(self) -> None:
        messages, self._unsent = self._unsent, []
        if not self._writer.is_closing():
            data = pickle.dumps(messages)
            self._writer.write(len(data).to_bytes(_LENGTH_BYTES) + data)
