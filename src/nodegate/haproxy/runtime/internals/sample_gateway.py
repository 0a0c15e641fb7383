"""The files of a gateway with one pool, which a build of HAProxy must accept in its trial."""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.firewall.policies import LIMITS, EnforcedPolicy, GuardedPools
from nodegate.haproxy.config.firewall.program import library_name
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.paths import GUARD, Paths, map_reference
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.internals.scratch import FOLDER
from nodegate.haproxy.runtime.store import MAP_FILES, PROGRAMS
from nodegate.model import Traffic
from nodegate.model.lanes import MAIN_LANE, LaneConfig
from nodegate.settings.sections import Settings

CONFIG = "gateway.cfg"

_POOL = "main"
_POLICY = EnforcedPolicy(
    name="trial",
    style=Style.JSON_RPC,
    version="0",
    lanes={MAIN_LANE: LaneConfig(concurrency=1, queue_timeout=1)},
    refused_units=1,
    suspect=("method-denied",),
    malformed=("json-invalid",),
    maps={GUARD: {"trial": "0 0"}, LIMITS: {"connections": "1", "concurrent": "1"}},
    buffer=16_384,
    proxied=True,
    cached=frozenset({MAIN_LANE}),
    subscriptions=True,
    monotonic=True,
)


def files() -> dict[str, str | Path]:
    """Return the text of each file by its relative path, or the file that it links to."""
    guarded = GuardedPools(names={_POOL: _POLICY.name}, policies={_POLICY.name: _POLICY})
    traffic = {_POOL: Traffic(method_key="method", third_parties=True)}
    static = build_static_config(Settings(), [_POOL], traffic, Paths(directory=FOLDER), guarded)
    maps = {*MAP_FILES, *static.maps}
    return {
        CONFIG: static.text(),
        # A copy could not be loaded from a file system that is mounted with `noexec`.
        library_name(): library.FILE,
        **{program.file_name: program.source for program in PROGRAMS},
        **dict.fromkeys(map(map_reference, maps), ""),
    }
