"""Exchange of probe results between gateways.

Each gateway long-polls every live peer, which responds as soon as it has new results: a few thousand results per second
need only a handful of requests. The nodes of an unreachable gateway are probed by the others."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp

from nodegate.base.files.private import read_token, write_private
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.daemon.cluster.link import Link
from nodegate.daemon.cluster.records import SECRET
from nodegate.daemon.cluster.shared_probes import ProbeReport, SharedProbes, read_report, report_json
from nodegate.errors import Conflict, NodegateError, Unavailable
from nodegate.ports import Clock, KeyValues

log = logging.getLogger("nodegate.cluster")

PATH = "/v1/words"
LONG_POLL_TIMEOUT = 5.0
"""Seconds that a long poll stays open without new results."""
BATCH_INTERVAL = 0.1
"""Seconds between two responses, to batch results: a twentieth of the default probe interval."""
TIMEOUT = aiohttp.ClientTimeout(total=LONG_POLL_TIMEOUT + 5.0, connect=2.0)
RETRY_INTERVAL = 1.0


@dataclass(eq=False)
class Exchange:
    """Serves this gateway's probe results to the other gateways, and polls theirs.

    Callbacks:

    - `addresses` returns the other gateways' addresses, by name.
    - `on_report` receives each response from one of them.
    - `statuses` returns the status of each node that is not up here, by node id, and a digest of that mapping."""

    shared_probes: SharedProbes
    link: Link
    addresses: Callable[[], Mapping[str, str]]
    on_report: Callable[[str, ProbeReport], None]
    statuses: Callable[[], tuple[Mapping[str, str], str]]
    clock: Clock
    errors: dict[str, str] = field(default_factory=dict)

    async def serve(self) -> None:
        await self.link.serve(PATH, self._respond)

    async def poll_others(self) -> None:
        others: dict[tuple[str, str], asyncio.Task[None]] = {}
        async with aiohttp.ClientSession(timeout=TIMEOUT) as session, asyncio.TaskGroup() as tasks:
            while True:
                wanted = self.addresses().items()
                for name, address in others.keys() - wanted:
                    others.pop((name, address)).cancel()
                    self.errors.pop(name, None)
                    self.shared_probes.not_up.pop(name, None)
                for gateway in wanted - others.keys():
                    others[gateway] = tasks.create_task(self._poll(session, *gateway))
                await asyncio.sleep(RETRY_INTERVAL)

    async def _poll(self, session: aiohttp.ClientSession, name: str, address: str) -> None:
        task = asyncio.current_task()
        assert task is not None
        cursor = ""
        known = ""
        while not task.cancelling():  # a library may swallow the CancelledError, which is raised only once
            try:
                path = f"{PATH}?after={cursor}&known={known}"
                raw, known_now = await self.link.request(session, address, path)
                report = read_report(raw)
            except NodegateError as error:
                if self.errors.get(name) != str(error):
                    log.warning(
                        "probe results of gateway %s cannot be read: %s; its nodes are probed from here",
                        name,
                        error,
                    )
                self.errors[name] = str(error)
                self.shared_probes.not_up.pop(name, None)
                cursor = ""
                known = ""
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self.errors.pop(name, None)
            cursor = report.cursor
            known = known_now
            self.on_report(name, report)

    async def _respond(self, query: Mapping[str, str]) -> tuple[bytes, str]:
        """Answer another gateway's long poll once there are new probe results or node statuses, or the poll times out.
        Returns the JSON body, and a digest of the node statuses."""
        cursor = query.get("after", "")
        known = query.get("known", "")
        loop = asyncio.get_running_loop()
        deadline = loop.time() + LONG_POLL_TIMEOUT
        after = self.shared_probes.parse_cursor(cursor)
        while True:
            await asyncio.sleep(BATCH_INTERVAL)
            statuses, digest = self.statuses()
            if self.shared_probes.newest > after or digest != known or loop.time() > deadline:
                not_up = statuses if digest != known else None
                return report_json(self.shared_probes.report(cursor, self.clock.now(), not_up)), digest


async def shared_secret(file: Path | None, keys: KeyValues, cache: Path) -> bytes:
    """Read the cluster secret. The operator's `file` is used if there is one. Otherwise the secret is in the shared
    store `keys`, where the first gateway generates it. `cache` is a local copy for when that store is unreachable.
    Raises Unavailable if none has the secret."""
    if file is not None:
        try:
            text = (await asyncio.to_thread(read_text, file)).strip()
        except UnusableFile as error:
            raise Unavailable(f"cluster.secret_file: {file}: {error}") from error
        if not text:
            raise Unavailable(f"cluster.secret_file: {file} is empty")
        return text.encode()
    cached = b""
    with suppress(Unavailable):  # a damaged file is written again below
        cached = (await asyncio.to_thread(read_token, cache)).encode()
    try:
        while (entry := await keys.get(SECRET)) is None:
            with suppress(Conflict):  # another gateway has just stored a secret; read that one
                # Prefer the cached secret: if the registry has lost its copy, the other gateways still use it.
                await keys.put(SECRET, cached or secrets.token_urlsafe(32).encode(), version=0)
    except NodegateError:
        if not cached:
            raise
        return cached
    secret = entry.value.strip()
    if secret != cached:
        await asyncio.to_thread(write_private, cache, secret + b"\n")
    return secret
