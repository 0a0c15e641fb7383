"""The native library's response cache, called as HAProxy's rules call it."""

from __future__ import annotations

import ctypes
import itertools
import json
from collections.abc import Sequence
from functools import cache, lru_cache
from typing import Any, NamedTuple

from nodegate.haproxy.guard.library import FILE
from nodegate.policy.compiler.program import guard_entries
from nodegate.policy.values import Policy

LONGEST = 40_000
_POOLS = itertools.count()


class _Text(ctypes.Structure):
    _fields_ = (("start", ctypes.c_char_p), ("length", ctypes.c_size_t))


class _Seen(ctypes.Structure):
    _fields_ = (
        ("generation", ctypes.c_uint64),
        ("reached", ctypes.c_uint64),
        ("lead", ctypes.c_uint64),
        ("block", ctypes.c_int64),
        ("level", ctypes.c_bool),
        ("affine", ctypes.c_bool),
        ("paid", ctypes.c_bool),
    )


class _Epoch(ctypes.Structure):
    _fields_ = (
        ("number", ctypes.c_uint64),
        ("first_height", ctypes.c_uint64),
        ("until", ctypes.c_int64),
        ("allows_changing", ctypes.c_bool),
    )


@cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL(str(FILE))
    policy = ctypes.c_void_p
    now = ctypes.c_int64
    out = ctypes.c_char_p
    functions: dict[str, tuple[Any, Sequence[Any]]] = {
        "guard_load": (policy, (_Text, _Text)),
        "guard_panics": (ctypes.c_uint64, ()),
        "cache_lookup": (ctypes.c_size_t, (policy, _Text, _Text, now, out, ctypes.c_size_t)),
        "cache_split": (
            ctypes.c_size_t,
            (policy, _Text, _Text, ctypes.c_bool, now, out, ctypes.c_size_t),
        ),
        "cache_poll": (ctypes.c_size_t, (policy, _Text, ctypes.c_bool, now, out, ctypes.c_size_t)),
        "cache_store": (None, (policy, _Text, _Text, ctypes.c_bool, _Text, _Text, _Text, now)),
        "cache_end": (None, (_Text, ctypes.c_bool)),
        "cache_add_writer": (None, (_Text, _Text, now)),
        "cache_update_pool": (None, (_Text, ctypes.POINTER(_Seen), now)),
        "cache_announce": (None, (_Text, ctypes.c_uint64, _Text, _Text, now)),
        "cache_set_trust": (None, (_Text, ctypes.c_uint64, _Text, now)),
        "cache_set_epoch": (None, (_Text, ctypes.POINTER(_Epoch))),
        "routing_report": (ctypes.c_bool, (_Text, _Text, _Text, ctypes.c_uint64, now)),
        "cache_read": (ctypes.c_size_t, (ctypes.c_uint64, now, out, ctypes.c_size_t)),
        "routing_update": (ctypes.c_bool, (_Text, _Text, now)),
        "cache_purge": (ctypes.c_size_t, (_Text, _Text, out, ctypes.c_size_t)),
    }
    for name, (result, arguments) in functions.items():
        function = getattr(library, name)
        function.restype = result
        function.argtypes = arguments
    return library


def _text(text: bytes | str) -> _Text:
    data = text if isinstance(text, bytes) else text.encode()
    return _Text(data, len(data))


@lru_cache(maxsize=16)
def _program(policy: Policy) -> str:
    entries = guard_entries(policy)
    version, count = entries[policy.kind].split()
    return "\n".join(entries[f"{policy.kind}/{version}/{number}"] for number in range(int(count)))


class Lookup(NamedTuple):
    """The result of a cache lookup: its outcome (`word`), and the response of a hit or the state for the next step."""

    word: str
    text: bytes
    line: bytes

    @property
    def json(self) -> Any:
        """The cached response."""
        return json.loads(self.text)

    @property
    def fills(self) -> bool:
        """Whether this miss takes the fill route."""
        return self.line.split(b"|")[3] == b"fill"

    @property
    def head(self) -> int:
        """The head that the response to this miss must be valid for."""
        return int(self.line.split(b"|")[7], 16)


class ResponseCache:
    """One pool's cache under a policy, with its own clock (ms)."""

    def __init__(self, policy: Policy) -> None:
        self.now = 1_000_000
        self.pool = f"pool{next(_POOLS)}"
        self._policy = _library().guard_load(_text(self.pool), _text(_program(policy)))
        assert self._policy

    def see(
        self,
        reached: int,
        *,
        generation: int = 1,
        level: bool = True,
        affine: bool = False,
        block: int = 0,
        paid: bool = False,
    ) -> None:
        """Set the pool's state as the daemon does: the height that nodes have reached, and how long a block lasts (ms)."""
        seen = _Seen(generation, reached, 600, block, level, affine, paid)
        _library().cache_update_pool(_text(self.pool), ctypes.byref(seen), self.now)

    def enter_epoch(self, number: int, first_height: int, *, lasts: int, changing: bool = False) -> None:
        """Set the pool's epoch, which may end in `lasts` ms."""
        epoch = _Epoch(number, first_height, self.now + lasts, changing)
        _library().cache_set_epoch(_text(self.pool), ctypes.byref(epoch))

    def report(self, height: int, node: str = "1") -> None:
        """A response shows that `node` has this block."""
        assert _library().routing_report(
            _text(self.pool), _text(node), _text(f"node-{node}"), height, self.now
        )

    def announce(self, height: int, node: str = "1") -> None:
        """Announce a block that `node` has to subscribers."""
        _library().cache_announce(_text(self.pool), height, _text(node), _text(f"node-{node}"), self.now)

    def trust(self, *, chain: int = 0, distrusted: str = "") -> None:
        """Set the pool's chain id, and the server ids of the nodes whose responses must not be cached."""
        _library().cache_set_trust(_text(self.pool), chain, _text(distrusted), self.now)

    def probe(self, *heights: int) -> None:
        """Report the heights of the nodes 1, 2 and so on."""
        nodes = (f"{number},{height},1,node-{number}" for number, height in enumerate(heights, 1))
        report = "|".join((f"{max(heights)},12000,{min(heights)},{min(heights)},1", *nodes))
        assert _library().routing_update(_text(self.pool), _text(report), self.now)

    def read(self, hit: Lookup, capacity: int = LONGEST) -> bytes:
        """The body of a hit as its client gets it, read in chunks of at most `capacity` bytes."""
        if not hit.text.startswith(b"@"):
            return hit.text
        delivery = int(hit.text[1:].partition(b"|")[0])
        out = ctypes.create_string_buffer(capacity)
        body = bytearray()
        while length := _library().cache_read(delivery, self.now, out, capacity):
            body += out.raw[:length]
        return bytes(body)

    def ask(
        self,
        body: bytes,
        *,
        near: str = "0",
        client: str = "192.0.2.1",
        method: str = "",
        path: str = "/",
        headers: bytes = b"",
    ) -> Lookup:
        """Look a request up."""
        asker = "|".join((near, client, self.pool, method, path, "")).encode() + headers
        out = ctypes.create_string_buffer(LONGEST)
        length = _library().cache_lookup(self._policy, _text(asker), _text(body), self.now, out, LONGEST)
        return _parse_lookup(out.raw[:length])

    def divide(self, body: bytes, *, mixed: bool, client: str = "192.0.2.1", headers: bytes = b"") -> str:
        """Which calls of a batch are cached, if the batch should be split to serve them."""
        asker = f"0|{client}|{self.pool}||/|".encode() + headers
        out = ctypes.create_string_buffer(LONGEST)
        length = _library().cache_split(
            self._policy, _text(asker), _text(body), mixed, self.now, out, LONGEST
        )
        return out.raw[:length].decode()

    def write(self, client: str = "192.0.2.1") -> None:
        """The client sends a transaction."""
        _library().cache_add_writer(_text(self.pool), _text(client), self.now)

    def again(self, lookup: Lookup, *, gone: bool = False) -> Lookup:
        """Poll a request that waits for an identical one in flight."""
        out = ctypes.create_string_buffer(LONGEST)
        length = _library().cache_poll(self._policy, _text(lookup.line), gone, self.now, out, LONGEST)
        return _parse_lookup(out.raw[:length])

    def keep(
        self, lookup: Lookup, answer: bytes, *, node: str = "1", headers: bytes = b"", filled: bool = False
    ) -> None:
        """A node has responded; `filled`: on the fill route."""
        _library().cache_store(
            self._policy,
            _text(node),
            _text(f"node-{node}"),
            filled,
            _text(lookup.line),
            _text(headers),
            _text(answer),
            self.now,
        )

    def end(self, lookup: Lookup, *, left: bool = False) -> None:
        """End a miss without a cacheable response."""
        _library().cache_end(_text(lookup.line), left)

    def forget(self, method: str = "", text: str = "") -> int:
        """Purge entries, and return their number."""
        out = ctypes.create_string_buffer(LONGEST)
        length = _library().cache_purge(_text(method), _text(text), out, LONGEST)
        return int(out.raw[:length])


def faults() -> int:
    """How often the library has failed."""
    count: int = _library().guard_panics()
    return count


def _parse_lookup(line: bytes) -> Lookup:
    word, _, text = line.partition(b"|")
    return Lookup(word.decode().rstrip("-"), text, line)
