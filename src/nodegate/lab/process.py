"""A lab in another process, controlled over its control port."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Self

import aiohttp

from nodegate.errors import Conflict, Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.lab.faults import FaultName, fault

_TIMEOUT: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class LabNode:
    """A node of a lab that runs in another process, as that process lists it at startup or in its control API."""

    id: str
    url: str
    kind: str


class RemoteLab:
    """Client of a lab's control API. Every method raises Unavailable if the lab is unreachable."""

    def __init__(self, control: str) -> None:
        self.control = control.rstrip("/")

    async def nodes(self) -> tuple[dict[str, Any], ...]:
        document = await self._call("GET", "/nodes")
        return tuple(document["nodes"])

    async def node(self, name: str) -> dict[str, Any]:
        """One node. Raises NotFound."""
        return await self._call("GET", f"/nodes/{name}")

    async def fault(
        self, name: str, fault_name: FaultName | str, **parameters: float | int | str
    ) -> dict[str, Any]:
        """Inject a fault. Raises NotFound, or BadDocument for an invalid fault."""
        wanted = fault(fault_name, **parameters)
        return await self._call("PUT", f"/nodes/{name}/fault", wanted.document())

    async def heal(self, name: str) -> dict[str, Any]:
        """Clear a node's fault. Raises NotFound."""
        return await self._call("DELETE", f"/nodes/{name}/fault")

    async def add(self, kind: str = "iri", *, name: str = "", habit: str = "") -> LabNode:
        """Start one more node, named by the lab by default. Raises Conflict (name taken) or Refused (unknown habit)."""
        wanted = {"kind": kind, "name": name, "habit": habit}
        node = await self._call("POST", "/nodes", {key: value for key, value in wanted.items() if value})
        return LabNode(id=node["id"], url=node["url"], kind=node["kind"])

    async def remove(self, name: str) -> None:
        """Stop a node permanently. Raises NotFound."""
        await self._call("DELETE", f"/nodes/{name}")

    async def _call(self, method: str, path: str, document: object = None) -> dict[str, Any]:
        timeout = aiohttp.ClientTimeout(total=_TIMEOUT)
        try:
            url = self.control + path
            async with aiohttp.request(method, url, json=document, timeout=timeout) as response:
                body = {}
                if response.status != 204:
                    body = await response.json()
                status = response.status
        except (aiohttp.ContentTypeError, ValueError) as error:
            raise Malformed(f"{self.control} is not a lab's control port: {error}") from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(
                f"no lab responds at {self.control}; is `nodegate lab nodes` running, and is --control right?"
            ) from error
        if not isinstance(body, dict):
            raise Malformed(f"{self.control} is not a lab's control port")
        if status >= 400:
            raise _failure(status, body)
        return body


def _failure(status: int, body: dict[str, Any]) -> NodegateError:
    details = body.get("error")
    if isinstance(details, dict):
        message = str(details.get("message"))
    else:
        message = str(body)
    kinds: dict[int, type[NodegateError]] = {404: NotFound, 409: Conflict, 503: Unavailable}
    return kinds.get(status, Refused)(message)


_START_TIMEOUT: Final = 120.0
_STOP_TIMEOUT: Final = 10.0


class LabProcess:
    """A lab running in a child process. Create one with `LabProcess.start`."""

    def __init__(
        self, process: asyncio.subprocess.Process, nodes: tuple[LabNode, ...], remote: RemoteLab
    ) -> None:
        self._process = process
        self.nodes = nodes
        """The nodes with which the lab started."""
        self.remote = remote
        """The client for the lab's control API, for faults and counters."""

    @classmethod
    async def start(cls, count: int = 5, kind: str = "iri", *, arguments: Sequence[str] = ()) -> LabProcess:
        """Run `nodegate lab nodes` with `arguments`. Raises Unavailable, with its stderr, if it never gets ready."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "nodegate", "lab", "nodes", "--json", "--control", "0"),
            *("--count", str(count), "--kind", kind, *arguments),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            # The child lists all its nodes, possibly ten thousand, on one line of output.
            limit=16 * 1024 * 1024,
        )
        assert process.stdout is not None
        try:
            async with asyncio.timeout(_START_TIMEOUT):
                line = await process.stdout.readline()
            document = json.loads(line)
        except (TimeoutError, ValueError) as error:
            raise Unavailable(f"the lab did not start: {await _kill(process)}") from error
        except BaseException:
            await _kill(process)
            raise
        nodes = tuple(LabNode(**node) for node in document["nodes"])
        return cls(process, nodes, RemoteLab(document["control"]))

    @property
    def pid(self) -> int:
        return self._process.pid

    async def raise_if_exited(self) -> None:
        """Raise Unavailable with the child's error output if it is no longer running."""
        if (code := self._process.returncode) is not None:
            raise Unavailable(f"the lab exited with code {code}: {await _kill(self._process)}")

    async def stop(self) -> None:
        """Terminate the child gracefully; kill it after ten seconds."""
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.terminate()
            try:
                async with asyncio.timeout(_STOP_TIMEOUT):
                    await self._process.communicate()
            except TimeoutError:
                await _kill(self._process)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


async def _kill(process: asyncio.subprocess.Process) -> str:
    """Kill the child and return its stderr."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            process.kill()
    _, output = await process.communicate()
    return output.decode("utf-8", "replace").strip() or "no error output"
