"""The installed filters of all pools, and their polls. They continue in the next relay: see `filter_journal` and `replay`."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from secrets import token_hex
from weakref import WeakValueDictionary

import msgspec

from nodegate.common.errors import Malformed
from nodegate.common.model.refusals import SERVER_ERROR
from nodegate.relay.jsonrpc import CallFailed, error_object
from nodegate.relay.subscriptions.feed import Charge, Filter, Position
from nodegate.relay.subscriptions.filter_journal import Created, FilterJournal, Polled, Removed
from nodegate.relay.subscriptions.follower import Follower
from nodegate.relay.subscriptions.replay import Replay
from nodegate.relay.subscriptions.topics import memory_of, parse_topic
from nodegate.relay.tasks import BackgroundTasks

FILTER_TTL = 300.0
"""Seconds after which a filter that is not polled expires, as in geth."""

MAINTENANCE_INTERVAL = 30.0
"""Seconds."""

REPLAY_WAIT = 5.0
"""Seconds for which a poll waits for what its filter has missed. After that it returns nothing, and a later one gets it.
With the restart itself, it has to stay below the 10 seconds after which viem abandons a request."""

NOT_FOUND = error_object(SERVER_ERROR, "filter not found")
"""As in geth. It is the only code after which viem installs a new filter."""

_OWN_REQUEST_ID = re.compile(r"[0-9A-F]{32} ")
"""The beginning of a poll's id if HAProxy has named the request. A trusted proxy may give many requests the same name."""


class Filters:
    """`follower` returns a pool's follower, and `new_charge` an empty charge for a client. `count` has the subscriptions and filters
    by client. After `hand_over`, methods raise ConnectionError, so that HAProxy repeats their request at the next relay."""

    def __init__(
        self,
        journal: FilterJournal,
        follower: Callable[[str], Follower],
        new_charge: Callable[[str], Charge],
        count: Counter[str],
    ) -> None:
        self._journal = journal
        self._follower = follower
        self._new_charge = new_charge
        self._count = count
        self._filters: dict[str, Filter] = {}
        self._dormant: set[str] = set()  # not polled since they were restored, and so in no feed
        self._polling: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # of polls in flight
        self._replays: dict[tuple[str, str], Replay] = {}  # by pool and topic
        self._tasks = BackgroundTasks()
        self._restoring: asyncio.Task[None] | None = None
        self._is_handed_over = False

    @property
    def installed(self) -> Collection[Filter]:
        return self._filters.values()

    async def ready(self) -> None:
        """Take over the previous relay's filters, once."""
        self._require_ownership()
        if self._restoring is None:
            self._restoring = self._tasks.start(self._restore())
        if not self._restoring.done():
            await asyncio.wait([self._restoring])
            self._require_ownership()

    def hand_over(self) -> None:
        """Leave the filters to the next relay."""
        self._is_handed_over = True
        if self._restoring is not None:
            self._restoring.cancel()
        self._journal.close()

    async def close(self) -> None:
        self.hand_over()
        await self._tasks.close()
        for replay in self._replays.values():
            await replay.close()

    async def maintain(self) -> None:
        """Periodically remove filters that are no longer polled or are lost, and retry a journal that could not be written."""
        await self.ready()
        while True:
            await asyncio.sleep(MAINTENANCE_INTERVAL)
            now = asyncio.get_running_loop().time()
            for name, each in list(self._filters.items()):
                if now - each.used > FILTER_TTL or each.lost:
                    self.remove(name)
            if not self._journal.is_current:
                self._rewrite()

    def add(self, new: Filter) -> str:
        """Store a new filter, and return its name. The caller counts it and adds it to its feed."""
        self._require_ownership()
        name = f"0x{token_hex(16)}"
        self._filters[name] = new
        self._save(_record_of(name, new))
        return name

    def remove(self, name: str) -> None:
        removed = self._filters.pop(name)
        if name not in self._dormant:
            self._follower(removed.pool).feed.remove(removed)
        self._dormant.discard(name)
        removed.lost = True  # for a poll or a replay that is waiting
        removed.take()
        removed.charge.close()
        self._count[removed.client_id] -= 1
        if not self._count[removed.client_id]:
            del self._count[removed.client_id]
        self._save(Removed(name))

    def uninstall(self, name: str, pool: str) -> bool:
        if name not in self._filters or self._filters[name].pool != pool:
            return False
        self.remove(name)
        return True

    def use(self, name: str, pool: str) -> Filter:
        """Find a filter, and keep it from expiring. Raises CallFailed."""
        filter_ = self._find(name, pool)
        self._save_position(name)
        return filter_

    async def poll(
        self,
        name: str,
        pool: str,
        *,
        client: str,
        poll_id: str,
        delivery: Callable[[], Awaitable[object]] | None,
    ) -> list[bytes]:
        """The changes since the last poll, or those of that poll again if it had the same `poll_id`. Raises CallFailed.

        A poll that HAProxy cannot repeat has no id but a `delivery`, which returns once the client has the response."""
        filter_ = self._find(name, pool)
        async with self._polling.setdefault(name, asyncio.Lock()):
            self._find(name, pool)
            if self._is_repeated(name, poll_id):
                filter_.position = Position(filter_.position.before)
                filter_.is_behind = filter_.topic.shows_blocks
            await self._resume(name, filter_)
            block, count = await self._unread(filter_, client)
            self._find(name, pool)  # it may have been lost or handed over meanwhile
            if not count:
                filter_.position = msgspec.structs.replace(filter_.position, block=block)
            else:
                filter_.position = Position(block, poll_id, filter_.position.block)
            if count and delivery is not None:
                self._tasks.start(self._save_after(delivery, name))
            else:
                self._save_position(name)
            return filter_.take(count)

    def _is_repeated(self, name: str, poll_id: str) -> bool:
        """The relay that had the first attempt has died, or a worker that had its batch."""
        if not poll_id or poll_id != self._filters[name].position.poll:
            return False
        return name in self._dormant or bool(_OWN_REQUEST_ID.match(poll_id))

    async def _resume(self, name: str, filter_: Filter) -> None:
        """Filters resume only when they are polled, so that abandoned ones cost no calls to nodes."""
        follower = self._follower(filter_.pool)
        if name in self._dormant:
            self._dormant.remove(name)
            follower.feed.add(filter_)
            self._tasks.start(follower.offers(filter_.topic))
        if not filter_.is_behind:
            return
        key = (filter_.pool, filter_.topic.name)
        if key not in self._replays:
            self._replays[key] = Replay(follower, filter_.topic.name)
        with suppress(TimeoutError):
            async with asyncio.timeout(REPLAY_WAIT):
                await self._replays[key].start(filter_).wait()

    async def _unread(self, filter_: Filter, client: str) -> tuple[str, int]:
        """The number of changes that a poll may return, after the block with which they end."""
        if filter_.is_behind:
            return filter_.position.block, 0
        follower = self._follower(filter_.pool)
        block = await follower.position(filter_.topic.name)
        count = len(filter_.items)
        if count and filter_.topic.shows_blocks:
            await follower.announce_to(client)
        return block, count

    def _find(self, name: str, pool: str) -> Filter:
        self._require_ownership()
        filter_ = self._filters.get(name)
        if filter_ is None or filter_.pool != pool:
            raise CallFailed(NOT_FOUND)
        if filter_.lost:
            self.remove(name)
            raise CallFailed(NOT_FOUND)
        filter_.used = asyncio.get_running_loop().time()
        return filter_

    def _require_ownership(self) -> None:
        if self._is_handed_over:
            raise ConnectionResetError("the next relay has the filters")

    async def _restore(self) -> None:
        records = await self._journal.open()
        now = asyncio.get_running_loop().time()
        for record in records:
            if now - record.used <= FILTER_TTL:
                with suppress(Malformed, ValueError):
                    self._restore_filter(record)
        self._rewrite()

    def _restore_filter(self, record: Created) -> None:
        """Raises Malformed and ValueError."""
        params = msgspec.json.decode(record.params)
        topic = parse_topic(params)
        charge = self._new_charge(record.client_id)
        if not charge.try_resize(memory_of(params) + len(record.params)):
            return
        self._filters[record.name] = Filter(
            pool=record.pool,
            client_id=record.client_id,
            topic=topic,
            params=record.params.encode(),
            used=record.used,
            charge=charge,
            position=record.position,
            is_behind=topic.shows_blocks,
        )
        self._dormant.add(record.name)
        self._count[record.client_id] += 1

    async def _save_after(self, delivery: Callable[[], Awaitable[object]], name: str) -> None:
        await delivery()
        self._save_position(name)

    def _save_position(self, name: str) -> None:
        if (filter_ := self._filters.get(name)) is not None:
            self._save(Polled(name, filter_.used, filter_.position))

    def _save(self, record: Polled | Removed) -> None:
        self._journal.append(record)
        if self._journal.is_full:
            self._rewrite()

    def _rewrite(self) -> None:
        self._journal.rewrite(_record_of(name, each) for name, each in self._filters.items())


def _record_of(name: str, filter_: Filter) -> Created:
    return Created(
        name, filter_.used, filter_.position, filter_.pool, filter_.client_id, filter_.params.decode()
    )
