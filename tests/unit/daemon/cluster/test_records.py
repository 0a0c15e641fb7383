"""Gateways share their provider usage with each other."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.daemon.cluster.records import USAGE, GatewayRecords, shared_usage, usage_json
from nodegate.errors import Unavailable
from nodegate.model import Seconds, Usage
from nodegate.ports import Entry, Listing
from nodegate.store.consul.client import WAIT
from nodegate.store.consul.keys import KeyValues
from support import running, until


class Keys(KeyValues):
    """Consul's keys in memory."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.lost = False

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, flags: int | None = None
    ) -> int:
        if self.lost:
            raise Unavailable("Consul is away")
        self.entries[key] = Entry(key=key, value=value, version=1)
        return 1

    async def below(
        self,
        prefix: str,
        *,
        index: int | None = None,
        wait: Seconds = WAIT,
        stale: bool = False,
        consistent: bool = False,
    ) -> Listing:
        return Listing(entries=dict(self.entries), index=1)


async def test_each_gateway_knows_what_the_others_have_used_and_what_they_know_of_it() -> None:
    keys = Keys()
    used: dict[str, Mapping[str, Usage]] = {
        name: {"paid": Usage(day=19_000, today=today, this_month=50)} for name, today in (("a", 3), ("b", 4))
    }
    a, b = (
        GatewayRecords(keys, USAGE, me=name, own=lambda name=name: usage_json(used[name]), what="usage")
        for name in used
    )
    async with running(a.follow(), b.follow()):
        await until(lambda: shared_usage(a, 2).others == (used["b"],), what="a knows of b")
        shared = shared_usage(a, 2)
        assert (shared.own, shared.gateways) == (used["a"], 2)
        keys.lost = True
        before = used["a"]
        used["a"] = {"paid": Usage(day=19_000, today=9, this_month=56)}
        await until(lambda: a.fault is not None, what="Consul is missed")
        assert shared_usage(a, 2).own == before, "the others know no more"
