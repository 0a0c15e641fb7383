"""A client that makes one call at a time, and records each as an operation."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any

import aiohttp

from consistency.history import Operation, Read
from consistency.workload import Run

STREAM_TIMEOUT = 30.0


class CallError(Exception):
    """The call has no result. Its operation has been recorded with the error."""


def block_id(height: int) -> str:
    """The lab's chains have at most one block at each height, also across reorgs."""
    return f"#{height}"


@dataclass(frozen=True, slots=True)
class Response:
    """`document` is None if the status is 404."""

    document: Any
    operation: Operation

    def fail(self, error: str) -> CallError:
        self.operation.error = error
        return CallError(error)


class Client:
    def __init__(self, name: str, url: str, session: aiohttp.ClientSession, run: Run) -> None:
        self.name = name
        self.random: Random = run.random(name)
        self.operations: list[Operation] = []
        self.height = 0
        """The greatest height that a response has shown this client."""
        self._url = url
        self._session = session
        self._run = run

    async def request(
        self,
        call: str,
        path: str,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        statuses: Collection[int] = (),
    ) -> Response:
        """POST the body as JSON, or GET if there is none. Raises CallError unless the status is 2xx, or in `statuses`."""
        response = await self.look_up(call, path, body, headers, statuses)
        if response.document is None:
            raise response.fail("status 404")
        return response

    async def look_up(
        self,
        call: str,
        path: str,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        statuses: Collection[int] = (),
    ) -> Response:
        """Like `request`, but 404 is a result."""
        operation = await self._begin(call)
        failed = Response(None, operation)
        method = "GET" if body is None else "POST"
        try:
            async with self._session.request(
                method, self._url + path, json=body, headers=headers
            ) as response:
                content = await response.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise failed.fail(type(error).__name__) from error
        finally:
            operation.completed = self._run.now()
        source = (response.headers.get(name) for name in ("X-Nodegate-Node", "X-Cache"))
        operation.via = " ".join(filter(None, ("http", *source)))
        if response.status == 404:
            return Response(None, operation)
        if not response.ok and response.status not in statuses:
            raise failed.fail(f"status {response.status}")
        return Response(json.loads(content), operation)

    async def post_stream(
        self, call: str, path: str, body: bytes, read: Callable[[aiohttp.ClientResponse], Awaitable[Any]]
    ) -> Response:
        """Make a gRPC-Web call, whose document `read` returns. Raises CallError."""
        operation = await self._begin(call)
        headers = {"content-type": "application/grpc-web+proto"}
        timeout = aiohttp.ClientTimeout(total=STREAM_TIMEOUT)
        try:
            async with self._session.post(
                self._url + path, data=body, headers=headers, timeout=timeout
            ) as response:
                return Response(await read(response), operation)
        except (aiohttp.ClientError, TimeoutError, asyncio.IncompleteReadError) as error:
            raise Response(None, operation).fail(str(error)[:40] or type(error).__name__) from error
        finally:
            operation.completed = self._run.now()

    async def _begin(self, call: str) -> Operation:
        await self._run.pace()
        now = self._run.now()
        operation = Operation(client=self.name, call=call, invoked=now, completed=now, via="http")
        self.operations.append(operation)
        return operation

    def show(self, response: Response, read: Read, height: int) -> None:
        """Record that the response names the block at this height."""
        response.operation.read = read
        response.operation.block = block_id(height)
        self.height = max(self.height, height)

    def show_unconfirmed(self, response: Response, height: int) -> None:
        """Record that a transaction of the block at this height was found, but as unconfirmed. That is not a failed
        lookup, so it is wrong only if this client itself has seen the block."""
        if height <= self.height:
            response.operation.missing = block_id(height)
