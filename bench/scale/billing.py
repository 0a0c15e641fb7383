"""A month's bill for 10,000 API keys, from the start of `nodegate keys usage` to its last line."""

from __future__ import annotations

import random
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.rig import Daemon
from nodegate.errors import Unavailable
from nodegate.keys.usage.database import UsageStore
from nodegate.keys.views.usage import LAST_MONTH, month_period
from nodegate.model.api_keys import ALL_METHODS, UsageCount, UsagePart

KEYS = 10_000
METHODS = ("eth_blockNumber", "eth_call", "eth_getBalance", "eth_getLogs", "eth_getTransactionReceipt")
TARGET_SECONDS = 2.0
FORMATS = {"CSV": ("--csv",), "JSON": ("--json",), "table": ()}


async def run() -> Outcome:
    """Raises Unavailable when the gateway does not start, or a report lacks rows."""
    figures = []
    with scratch() as workdir:
        daemon = Daemon(workdir, '[pools.main]\nkind = "evm"\n')
        daemon.state.mkdir(mode=0o700)
        await _fill(daemon.state / "key-usage.db")
        async with daemon:
            for name, options in FORMATS.items():
                started = time.monotonic()
                report = await daemon.command("keys", "usage", "--month", LAST_MONTH, *options)
                seconds = time.monotonic() - started
                if (rows := report.count("customer-")) != KEYS * len(METHODS):
                    raise Unavailable(f"the report as {name} has {rows:,} rows")
                figures.append(
                    Figure(what=name, value=seconds, unit="s", at_most=TARGET_SECONDS, note=f"{rows:,} rows")
                )
    return Outcome(figures=tuple(figures))


async def _fill(database: Path) -> None:
    """Every key calls every method on every day of last month."""
    rng = random.Random(1)
    first, last = month_period(LAST_MONTH, datetime.now(UTC).date())
    store = UsageStore(database)
    for number in range(last.day):
        day = first + timedelta(number)
        totals = []
        by_method = []
        for key in (f"customer-{index}" for index in range(KEYS)):
            calls = rng.randrange(1, 100_000)
            totals.append(UsageCount(key, ALL_METHODS, calls * len(METHODS), 20 * calls * len(METHODS)))
            by_method += (UsageCount(key, method, calls, 20 * calls) for method in METHODS)
        parts = (("bench-0", totals), ("bench-0@main", by_method))
        await store.merge([UsagePart(day=day, source=source, counts=counts) for source, counts in parts])
    await store.close()
