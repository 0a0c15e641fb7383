"""Maximum-throughput load: `wrk` if it is installed, otherwise the lab's load generator."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from nodegate.errors import Unavailable
from nodegate.lab.load import IRI_HEADERS, Load, LoadOptions
from nodegate.model import Seconds

SCRIPT = """
local requests, index = {{ {bodies} }}, 0
init = function()
  for i, body in ipairs(requests) do requests[i] = wrk.format("POST", wrk.path, {{ {headers} }}, body) end
end
request = function()
  index = index % #requests + 1
  return requests[index]
end
done = function(summary, latency)
  local errors = summary.errors
  io.write(string.format('\\n{{"requests":%d,"seconds":%f,"failed":%d,"p50":%f,"p99":%f}}\\n',
    summary.requests, summary.duration / 1e6,
    errors.connect + errors.read + errors.write + errors.status + errors.timeout,
    latency:percentile(50) / 1e6, latency:percentile(99) / 1e6))
end
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadResult:
    """Successful requests, duration, failed requests, and latencies in seconds."""

    requests: int
    seconds: float
    failed: int
    p50: float
    p99: float


def tool() -> str:
    """The name of the load generator in use."""
    return "wrk" if shutil.which("wrk") else "nodegate lab load"


async def hammer(
    url: str,
    bodies: Sequence[bytes],
    *,
    connections: int,
    seconds: float,
    workdir: Path,
    headers: Mapping[str, str] = IRI_HEADERS,
) -> LoadResult:
    """Send requests on `connections` connections for `seconds`. Raises Unavailable if any failed: errors are cheaper
    than real responses, and would distort the measurement."""
    binary = shutil.which("wrk")
    if binary is None:
        found = await _with_lab(url, bodies, connections, seconds, headers)
    else:
        found = await _with_wrk(binary, url, bodies, connections, seconds, workdir, headers)
    if found.failed or not found.requests:
        raise Unavailable(f"{url}: {found.failed} of {found.requests + found.failed} requests failed")
    return found


async def _with_lab(
    url: str, bodies: Sequence[bytes], connections: int, seconds: float, headers: Mapping[str, str]
) -> LoadResult:
    load = Load(
        LoadOptions(
            url=url,
            bodies=bodies,
            headers=headers,
            connections=connections,
            duration=Seconds(seconds),
            rate=None,
        )
    )
    await load.start()
    report = await load.wait()
    return LoadResult(
        requests=report.ok,
        seconds=report.seconds,
        failed=report.failures,
        p50=report.percentile(0.5) or 0.0,
        p99=report.p99 or 0.0,
    )


async def _with_wrk(
    binary: str,
    url: str,
    bodies: Sequence[bytes],
    connections: int,
    seconds: float,
    workdir: Path,
    headers: Mapping[str, str],
) -> LoadResult:
    script = workdir / "wrk.lua"
    script.write_text(
        SCRIPT.format(
            bodies=", ".join(f"[==[{body.decode()}]==]" for body in bodies),
            headers=", ".join(f'["{name}"] = "{value}"' for name, value in headers.items()),
        )
    )
    process = await asyncio.create_subprocess_exec(
        binary,
        "-t",
        "1",
        "-c",
        str(connections),
        "-d",
        f"{max(1, round(seconds))}s",
        "-s",
        str(script),
        url,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(seconds + 30):
            out, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    lines = [line for line in out.decode().splitlines() if line.startswith('{"requests"')]
    if not lines:
        raise Unavailable(f"wrk: {out.decode().strip()[-300:]}")
    return LoadResult(**json.loads(lines[-1]))
