"""What HAProxy has counted of the calls to nodes behind providers, and how many these may still get."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path

from nodegate.common.errors import Malformed, Unavailable
from nodegate.common.model import Counted, Seconds
from nodegate.common.model.runtime_maps import QUOTA
from nodegate.haproxy.config.providers.quotas import CALLS, METHODS, RESTS
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import write_text
from nodegate.haproxy.runtime.tables import read_counter


class ProviderCounters:
    """Those of the HAProxy behind `runtime`, whose next start takes the quotas from `file`."""

    def __init__(self, runtime: RuntimeSocket, file: Path) -> None:
        self._runtime = runtime
        self._file = file

    async def read(self) -> tuple[Mapping[str, Counted], Mapping[str, Seconds]]:
        """Calls by node and process (`NODE|PID`), requests as `provider_terms.METHODS` has them, and for how many more seconds
        nodes get nothing, negative for how long ago they had enough: HAProxy goes by the true time.

        One that an older nodegate started counts nothing. Raises Unavailable when HAProxy does not answer."""
        tables = (CALLS, RESTS, METHODS)
        calls, rests, methods = await self._runtime.send([wire.show_table(name) for name in tables])
        if wire.is_refusal(calls) or wire.is_refusal(rests):
            return {}, {}
        try:
            until = read_counter(rests, "gpt0")
            refused = read_counter(calls, "gpc1")
            counted = {
                key: Counted(calls=count, refused=refused[key])
                for key, count in read_counter(calls, "gpc0").items()
            }
            counted |= {key: Counted(calls=count) for key, count in read_counter(methods, "gpc0").items()}
            now = time.time()
            return counted, {node: Seconds(at - now) for node, at in until.items() if at}
        except Malformed as error:
            raise Unavailable(str(error)) from error

    def keep(self, left: Mapping[str, int]) -> None:
        """Write down how many calls are left of the nodes' quotas, for HAProxy's next start (`Store`). Blocks; raises
        Unavailable when the disk fails."""
        entries = {f"{node}/{QUOTA}": str(calls) for node, calls in left.items()}
        write_text(self._file, "".join(f"{line}\n" for line in wire.map_lines(entries)))
