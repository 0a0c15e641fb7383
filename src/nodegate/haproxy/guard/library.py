"""Python bindings for the native guard. Calls release the GIL, so threads validate in parallel."""

from __future__ import annotations

import ctypes
import mmap
import platform
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from pathlib import Path

from nodegate.haproxy.contract.decision import BatchCall, Decision, parse_batch
from nodegate.model import Heights, Retention
from nodegate.model.call_stats import CallOutcome
from nodegate.model.node_errors import Classification, ErrorClass

FILE = Path(__file__).with_name(f"libguard-{platform.machine()}.so")
"""The guard's shared library for this architecture, which `scripts/build_guard.py` builds."""

MAX_DECISION_BYTES = 16_384

MAX_BATCH_DECISION_BYTES = 1000 * 4096

_HASH_CHARS = 66


class GuardUnavailable(Exception):
    """The library is missing, or built for another architecture."""


class InvalidPolicy(Exception):
    """The guard cannot load a compiled policy, because it is malformed or incomplete."""


class _Slice(ctypes.Structure):
    _fields_ = (("start", ctypes.c_char_p), ("length", ctypes.c_size_t))


class _Past(ctypes.Structure):
    _fields_ = (("old", ctypes.c_int64), ("first", ctypes.c_int64))


class _Heights(ctypes.Structure):
    _fields_ = (
        ("head", ctypes.c_int64),
        ("state", _Past),
        ("blocks", _Past),
        ("receipts", _Past),
        ("final", ctypes.c_int64),
        ("cacheable", ctypes.c_int64),
        ("is_contested", ctypes.c_bool),
    )


class _Request(ctypes.Structure):
    _fields_ = (
        ("verb", _Slice),
        ("target", _Slice),
        ("headers", _Slice),
        ("body", _Slice),
        ("size", ctypes.c_int64),
        ("peer", _Slice),
        ("heights", _Heights),
    )


class _Classification(ctypes.Structure):
    _fields_ = (
        ("outcome", ctypes.c_char_p),
        ("error_class", ctypes.c_char_p),
        ("entry", ctypes.c_int64),
        ("limit", ctypes.c_int64),
        ("suggested_blocks", ctypes.c_int64),
        ("is_throttling", ctypes.c_bool),
    )


@cache
def content() -> bytes:
    """The bytes of the library file. Raises GuardUnavailable."""
    try:
        return FILE.read_bytes()
    except OSError as error:
        raise GuardUnavailable(f"the guard is missing: {error.strerror}; install nodegate again") from error


@cache
def load() -> ctypes.CDLL:
    """Load the guard's shared library, once per process. Raises GuardUnavailable."""
    try:
        return ctypes.CDLL(str(FILE))
    except OSError as error:
        raise GuardUnavailable(f"the guard cannot be loaded: {error}; install nodegate again") from error


@cache
def _library() -> ctypes.CDLL:
    library = load()
    library.guard_load.restype = ctypes.c_void_p
    library.guard_load.argtypes = [_Slice, _Slice]
    library.guard_free.restype = None
    library.guard_free.argtypes = [ctypes.c_void_p]
    for function in (library.guard_validate, library.guard_body, library.guard_calls):
        function.restype = ctypes.c_size_t
        function.argtypes = [ctypes.c_void_p, ctypes.POINTER(_Request), ctypes.c_char_p, ctypes.c_size_t]
    library.guard_classify.restype = None
    library.guard_classify.argtypes = [
        ctypes.c_void_p,
        _Slice,
        ctypes.c_int64,
        _Slice,
        ctypes.POINTER(_Classification),
    ]
    library.guard_may_lack.restype = library.guard_is_miss.restype = ctypes.c_bool
    library.guard_may_lack.argtypes = [ctypes.c_void_p, _Slice]
    library.guard_is_miss.argtypes = [ctypes.c_void_p, _Slice, _Slice]
    library.guard_transaction.restype = ctypes.c_size_t
    library.guard_transaction.argtypes = [ctypes.c_void_p, _Slice, _Slice, ctypes.c_char_p]
    library.guard_classify_status.restype = ctypes.c_char_p
    library.guard_classify_status.argtypes = [ctypes.c_int64]
    library.guard_refresh_keys.restype = None
    library.guard_refresh_keys.argtypes = [ctypes.c_char_p]
    library.guard_key_refusal.restype = ctypes.c_size_t
    library.guard_key_refusal.argtypes = [ctypes.c_void_p, _Slice, _Slice, _Slice, ctypes.c_char_p]
    return library


def refresh_keys(file: Path) -> None:
    """Load the API keys that `nodegate keys` manages, if `file` has changed. They apply to every `Guard` in this
    process. Raises GuardUnavailable."""
    _library().guard_refresh_keys(bytes(file))


def key_refusal(secret: str, pool: str, origin: str, guard: Guard | None = None) -> str:
    """Check an API key for a pool and an origin, and return why it is refused, such as `key-expired`, or "" if it is
    allowed. The key may be managed by `nodegate keys`, or declared in the policy of `guard`. Raises
    GuardUnavailable."""
    policy = None if guard is None else guard._policy
    rule = ctypes.create_string_buffer(32)
    strings = (_slice(text.encode(errors="replace")) for text in (secret, pool, origin))
    length = _library().guard_key_refusal(policy, *strings, rule)
    return rule.raw[:length].decode()


def classify_status(status: int) -> CallOutcome:
    """Classify a node's response to a REST call by its HTTP status, exactly as the guard does inside HAProxy. Raises
    GuardUnavailable."""
    return CallOutcome(_library().guard_classify_status(status).decode())


class Guard:
    """A loaded policy that validates requests. Thread-safe."""

    def __init__(self, name: str, parts: Iterable[str]) -> None:
        """Load a compiled policy into the guard. `parts` are the policy's lines of JSON, in order. Raises
        InvalidPolicy, GuardUnavailable."""
        self._policy: int | None = None
        self._library = _library()
        self._policy = self._library.guard_load(_slice(name.encode()), _slice("\n".join(parts).encode()))
        if self._policy is None:
            raise InvalidPolicy(f"the policy {name} is incomplete")

    def __del__(self) -> None:
        if self._policy is not None:
            self._library.guard_free(self._policy)

    def validate(
        self,
        method: str,
        target: bytes,
        headers: Sequence[tuple[str, bytes]],
        body: bytes,
        *,
        heights: Heights | None = None,
        size: int | None = None,
        peer: str = "",
    ) -> Decision:
        """Validate an HTTP request, and return the guard's decision.

        - `size`: the body's size as far as it is known; `body` may be only its beginning.
        - `peer`: the client connection's IP address. Without it, the policy's rules about client networks are
          skipped."""
        request = _request(headers, body, heights, peer)
        request.verb, request.target = _slice(method.encode()), _slice(target)
        request.size = -1 if size is None else size
        return Decision.parse(self._invoke(self._library.guard_validate, request, MAX_DECISION_BYTES))

    def validate_body(self, body: bytes, *, heights: Heights | None = None) -> Decision:
        return Decision.parse(
            self._invoke(self._library.guard_body, _request((), body, heights, ""), MAX_DECISION_BYTES)
        )

    def validate_calls(
        self,
        headers: Sequence[tuple[str, bytes]],
        body: bytes,
        *,
        heights: Heights | None = None,
        peer: str = "",
    ) -> tuple[BatchCall, ...]:
        """Split a body into its calls, and validate each one separately."""
        request = _request(headers, body, heights, peer)
        return parse_batch(self._invoke(self._library.guard_calls, request, MAX_BATCH_DECISION_BYTES), body)

    def classify(self, status: int, body: bytes, method: str = "") -> Classification:
        """Classify a node's JSON-RPC response as a success or as one of the errors that the policy lists, exactly as
        the guard does inside HAProxy.

        - `body`: the response's body. It may be truncated or compressed.
        - `method`: the called method. It matters only for a null result, which is a valid result for some methods and a
          node's failure for others."""
        found = _Classification()
        self._library.guard_classify(
            self._policy, _slice(method.encode()), status, _slice(body), ctypes.byref(found)
        )
        return Classification(
            outcome=CallOutcome(found.outcome.decode()),
            error_class=found.error_class and ErrorClass(found.error_class.decode()),
            entry=_optional(found.entry),
            limit=_optional(found.limit),
            suggested_blocks=_optional(found.suggested_blocks),
            is_throttling=found.is_throttling,
        )

    def may_lack(self, responses: bytes) -> bool:
        """Quickly scan a fragment of a batch's response for signs that the node lacks data: an error, or a result that
        is null, pruned or not yet in a block. If this returns False, the caller need not parse the fragment. It may
        start and end in the middle of a JSON value."""
        return bool(self._library.guard_may_lack(self._policy, _slice(responses)))

    def is_miss(self, method: str, response: bytes) -> bool:
        """True if `method` looks up something like a transaction by its hash, and the response says that it is unknown
        or not yet in a block."""
        return bool(self._library.guard_is_miss(self._policy, _slice(method.encode()), _slice(response)))

    def transaction(self, method: str, body: bytes) -> str | None:
        """Return the hash of the transaction that a call submits, or `-` if the guard cannot compute it. Return None
        unless the policy marks the method as a transaction that is safe to send again after a failure."""
        out = ctypes.create_string_buffer(_HASH_CHARS)
        length = self._library.guard_transaction(self._policy, _slice(method.encode()), _slice(body), out)
        return out.raw[:length].decode() or None

    def _invoke(self, function: Callable[..., int], request: _Request, max_bytes: int) -> str:
        # A mapping is zeroed only where it is used. Zeroing a batch's megabytes would take longer than validating it.
        memory = bytearray(max_bytes) if max_bytes <= MAX_DECISION_BYTES else mmap.mmap(-1, max_bytes)
        out = (ctypes.c_char * max_bytes).from_buffer(memory)
        length = function(self._policy, ctypes.byref(request), out, max_bytes)
        return ctypes.string_at(out, length).decode()


def _request(
    headers: Sequence[tuple[str, bytes]], body: bytes, heights: Heights | None, peer: str
) -> _Request:
    known = heights or Heights()
    block = b"".join(b"%s: %s\r\n" % (name.lower().encode(), value) for name, value in headers) + b"\r\n"
    return _Request(
        headers=_slice(block),
        body=_slice(body),
        peer=_slice(peer.encode()),
        heights=_Heights(
            _height(known.head),
            _past(known.state),
            _past(known.blocks),
            _past(known.receipts),
            _height(known.final),
            _height(known.cacheable),
            known.is_contested,
        ),
    )


def _slice(data: bytes) -> _Slice:
    return _Slice(data, len(data))


def _optional(number: int) -> int | None:
    return None if number < 0 else number


def _height(height: int | None) -> int:
    return -1 if height is None else height


def _past(past: Retention) -> _Past:
    return _Past(past.old, past.first)
