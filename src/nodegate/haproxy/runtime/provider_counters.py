"""HAProxy's counts of calls to provider nodes, and their remaining quotas."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path

from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.config.providers.quotas import CALLS, COOLDOWNS, METHODS
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import write_text
from nodegate.haproxy.runtime.tables import read_counter
from nodegate.model import CallCounts, Seconds
from nodegate.model.runtime_maps import QUOTA


class ProviderCounters:
    """Reads HAProxy's counts of calls to providers, and saves their remaining quotas in `file` for HAProxy's next
    start."""

    def __init__(self, runtime: RuntimeSocket, file: Path) -> None:
        self._runtime = runtime
        self._file = file

    async def read(self) -> tuple[Mapping[str, CallCounts], Mapping[str, Seconds]]:
        """Return the providers' call counts and cooldowns. Raises Unavailable if HAProxy does not respond.

        - Counts: the key `NODE|PID` has one worker's calls to a node, and `NODE|PID|METHODS` its requests for
          particular methods.
        - Cooldowns: by node, the remaining seconds on the wall clock, negative once the cooldown is over."""
        tables = (CALLS, COOLDOWNS, METHODS)
        calls, cooldowns, methods = await self._runtime.send([wire.show_table(name) for name in tables])
        try:
            until = read_counter(cooldowns, "gpt0")
            refused = read_counter(calls, "gpc1")
            counted = {
                key: CallCounts(calls=count, refused=refused[key])
                for key, count in read_counter(calls, "gpc0").items()
            }
            counted |= {key: CallCounts(calls=count) for key, count in read_counter(methods, "gpc0").items()}
            now = time.time()
            return counted, {node: Seconds(at - now) for node, at in until.items() if at}
        except Malformed as error:
            raise Unavailable(str(error)) from error

    def keep(self, left: Mapping[str, int]) -> None:
        """Save each provider's remaining quota for HAProxy's next start. Blocks. Raises Unavailable on a disk
        failure."""
        entries = {f"{node}/{QUOTA}": str(calls) for node, calls in left.items()}
        write_text(self._file, "".join(f"{line}\n" for line in wire.map_lines(entries)))
