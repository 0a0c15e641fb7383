"""Retries the individual calls of a batch that have failed, so that they fail over like single calls.

HAProxy checks only the beginning of a response, and retries a batch as a whole. So the relay sends the calls again
whose responses still lack something, and puts the new responses in their places.

For example, an indexer asks for the receipts of 40 blocks, and its node returns `null` for the 30th. HAProxy has seen
only the first five. That call is sent again, fails over like any single call, and its receipts replace the `null`."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from typing import NamedTuple

from msgspec.structs import replace
from multidict import CIMultiDict

from nodegate.haproxy.contract.attempts import Attempt
from nodegate.haproxy.contract.decision import ANY_BLOCK, PENDING_BLOCK, AllowedCall, Decision
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE
from nodegate.haproxy.contract.headers import RULE, SOURCE
from nodegate.haproxy.contract.limits import INSPECTED_BYTES, MAX_BUFFERED_BODY_BYTES, MAX_PART_CALLS
from nodegate.haproxy.guard.library import Guard
from nodegate.model.call_stats import RetryReason
from nodegate.relay.http.produced import Produced
from nodegate.relay.jsonrpc import batch_ids, call_texts, id_key, json_field
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import (
    CHUNK_BYTES,
    HttpResponse,
    hold_back,
    plain_chunks,
    without_framing,
)
from nodegate.relay.requests.messages.responses import Responses
from nodegate.relay.requests.messages.scanner import is_array, response_spans

MAX_LACKING_BYTES = 16_384
"""The longest response to one call that is checked for errors and missing data. A longer one is passed on unchecked,
because errors and empty results are short."""

MAX_WAITING_BYTES = 4 * CHUNK_BYTES
"""The bytes of a batch's response that the relay reads past a failed call before retrying it. Other failed calls found
in them can then share one retry request."""

MAX_TOGETHER = 50
"""The most calls that are repeated in one batch. It is small enough for HAProxy to check all their responses."""

MAX_CONCURRENT = 8
"""The most concurrent requests with which the relay retries the failed calls of one batch."""

_MARGIN_BYTES = 1024
"""HAProxy searches only the beginning of a response for errors. The relay checks this many bytes at the end of that
part again, because an error there may have been cut off."""

_ABOUT_NO_CALL = frozenset({RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID, RetryReason.OLDER})
"""The reasons for a retry that concern the batch as a whole, and not one of its calls."""

_NO_RESPONSE_STATUSES = frozenset(
    {HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT}
)

Send = Callable[[Sequence[bytes], RetryReason | None], Awaitable[HttpResponse | None]]
"""Sends some calls of a batch again, at no charge. Returns None if there is no response, or no time is left.

The second argument is the kind of error that the batch's node has returned for them, if any. If it is given, the calls
go to another node."""


def has_retried_calls(attempts: Sequence[Attempt]) -> bool:
    """Whether the batch was retried on another node because one of its calls had failed.

    The last node may then lack results that an earlier node had."""
    return any(each.reason not in _ABOUT_NO_CALL for each in attempts)


def checked_bytes(body: bytes, allowed: AllowedCall, attempts: Sequence[Attempt]) -> int:
    """Return the number of leading bytes of a batch's response that the relay need not search for failed calls, because
    HAProxy has already done so."""
    has_seen_request = len(body) <= MAX_BUFFERED_BODY_BYTES and allowed.batch_size <= MAX_PART_CALLS
    # Search the batch's whole response for failed calls if HAProxy could not retry the batch, because the batch is too
    # large or reads pending state. Do the same if one failed call has already moved the batch to another node, where
    # other calls may have failed.
    if not has_seen_request or allowed.newest_block == PENDING_BLOCK or has_retried_calls(attempts):
        return 0
    return INSPECTED_BYTES - _MARGIN_BYTES


def decision_for_part(decision: Decision, count: int) -> Decision:
    """Adapt the guard's decision on a batch for a retry of `count` of its calls. The retry costs nothing, bypasses the
    head cache, and may leave the client's sticky node even if it reads pending state."""
    allowed = decision.allowed
    assert allowed is not None
    newest = ANY_BLOCK if allowed.newest_block == PENDING_BLOCK else allowed.newest_block
    # Declare a batch of at least 2, even if only one call is retried. The guard's decision names just one method for
    # the whole batch, and with a size of 1, HAProxy would assume that the retried call has that method.
    allowed = replace(allowed, batch_size=max(2, count), newest_block=newest)
    return replace(decision, allowed=allowed).uncached().without_cost().as_already_counted()


class _Lacking(NamedTuple):
    """A call in a batch that should be repeated, because its node has failed at it or has returned an empty
    result such as `null`."""

    id: str
    call: bytes
    """The JSON text of the call."""
    text: bytes
    """The JSON text of the call's failed response. The client gets it if the repeat fails too."""
    fault: RetryReason | None
    """The kind of error that the node has returned for the call; None for an empty result such as `null`."""


@dataclass(eq=False, repr=False)
class BatchCalls:
    """Finds the failed calls in the response to a batch, repeats them, and inserts their new responses.

    - `body`: the batch that was sent.
    - `checked_bytes`: the length of the response's beginning that needs no further check.
    - `one_by_one`: repeat each call alone, because HAProxy has already retried them together."""

    body: bytes
    guard: Guard
    send: Send
    reservation: Reservation
    checked_bytes: int
    one_by_one: bool
    _resources: ExitStack = field(default_factory=ExitStack)

    @property
    def _group_size(self) -> int:
        return 1 if self.one_by_one else MAX_TOGETHER

    async def completed(self, response: HttpResponse) -> HttpResponse:
        """Retry the calls that have failed in a batch's response, and return it with their new responses in place. If
        it has to be rewritten, it is returned uncompressed. Raises OSError."""
        is_whole = response.rest is None
        try:
            if not await self._needs_repeats(response):
                return response
        # A response that cannot be decompressed goes to the client as it is.
        except OSError:
            return response
        self._resources.enter_context(response)
        headers = without_framing(response.headers)
        rest = Produced(self._chunks(response, headers), self._resources.close)
        body = bytearray()
        result = HttpResponse(
            status=response.status, headers=headers, body=body, rest=rest, reservation=self.reservation
        )
        with ExitStack() as on_failure:
            on_failure.enter_context(result)
            await rest.read_into(body, CHUNK_BYTES)
            if is_whole:
                await hold_back(result, self.reservation)
            on_failure.pop_all()
        return result

    async def _needs_repeats(self, response: HttpResponse) -> bool:
        """Whether any call in the response may have failed. If the response is still arriving, that cannot be ruled
        out, so the result is True."""
        is_plain = response.rest is None and "content-encoding" not in response.headers
        # HAProxy has already searched the beginning of the response for failed calls. For most batches, that is all of
        # it.
        if is_plain and len(response.body) <= self.checked_bytes:
            return False
        start = HttpResponse(status=response.status, headers=response.headers, body=response.body)
        if response.status != HTTPStatus.OK or not is_array(await anext(plain_chunks(start), b"")):
            return False
        if response.rest is not None:
            return True
        async for parts in self._parts(response):
            if any(isinstance(each, _Lacking) for each in parts):
                return True
        return False

    async def _parts(self, response: HttpResponse) -> AsyncIterator[list[bytes | _Lacking]]:
        """For each chunk of a batch's response, yield its contents in order: bytes to pass on unchanged, and an object
        in place of each failed call that should be retried. Raises OSError."""
        text = b""
        # The position, within the batch's whole response, of the first byte that is still buffered.
        offset = 0
        # The ids of the calls already marked for a retry. A node cannot cause extra retries by sending duplicate
        # responses.
        repeated: set[str] = set()
        async for chunk in plain_chunks(response, with_end=True):
            text += chunk
            parts: list[bytes | _Lacking] = []
            done = 0
            for start, end in response_spans(text, is_last=not chunk) if self.guard.may_lack(text) else ():
                is_unchecked = offset + end > self.checked_bytes and end - start <= MAX_LACKING_BYTES
                lacking = self._as_lacking(text[start:end]) if is_unchecked else None
                if lacking is not None and lacking.id not in repeated:
                    repeated.add(lacking.id)
                    parts += [text[done:start], lacking]
                    done = end
            # The last bytes may be the start of an error or a miss that continues in the next chunk. They are not
            # passed to the client yet, so that a retry can still replace that whole response.
            passed = max(done, len(text) - MAX_LACKING_BYTES) if chunk else len(text)
            yield [*parts, text[done:passed]]
            offset += passed
            text = text[passed:]

    def _as_lacking(self, text: bytes) -> _Lacking | None:
        ids = batch_ids(b"[%b]" % text) if self.guard.may_lack(text) else None
        if (
            not ids
            or len(ids) > 1
            or len(self._calls) < 2
            or (found := self._calls.get(id_key(str(ids[0], "utf-8")))) is None
        ):
            return None
        own_id, call = found
        method = str(json_field(call, "method"))
        reading = self.guard.classify(HTTPStatus.OK, text, method)
        # A call that a provider has throttled is not repeated, because more calls would only prolong the throttling.
        is_fault = reading.outcome.is_fault and not reading.is_throttling
        if not is_fault and not self.guard.is_miss(method, text):
            return None
        # If the call has returned an error, its retry excludes this node. If it has returned `null`, which may be
        # correct, the retry is routed like a new call, and the usual failover decides whether to ask another node.
        is_error = is_fault and reading.error_class is not None
        return _Lacking(own_id, call, text, RetryReason(reading.outcome) if is_error else None)

    @cached_property
    def _calls(self) -> dict[object, tuple[str, bytes]]:
        """The batch's calls as (id, JSON), by normalised id. Calls that share an id are left out and never retried
        singly, because their responses cannot be distinguished."""
        ids = [str(each, "utf-8") for each in batch_ids(self.body) or ()]
        counts = Counter(map(id_key, ids))
        calls = zip(ids, call_texts(self.body), strict=False)
        return {id_key(each): (each, bytes(text)) for each, text in calls if counts[id_key(each)] == 1}

    async def _chunks(self, response: HttpResponse, headers: CIMultiDict[str]) -> AsyncIterator[bytes]:
        waiting: list[bytes | _Lacking] = []
        size = 0
        async for parts in self._parts(response):
            waiting += parts
            size += sum(len(each.text if isinstance(each, _Lacking) else each) for each in parts)
            has_lacking = any(isinstance(each, _Lacking) for each in waiting)
            if has_lacking:
                # Remove the header that names the responding node, because retried calls may be served by others. The
                # persistent cache would otherwise record the wrong source for their results.
                headers.popall(SOURCE, None)
            if not has_lacking or size >= MAX_WAITING_BYTES:
                async for chunk in self._with_repeats(waiting):
                    yield chunk
                waiting = []
                size = 0
        async for chunk in self._with_repeats(waiting):
            yield chunk

    async def _with_repeats(self, parts: Sequence[bytes | _Lacking]) -> AsyncIterator[bytes]:
        remaining = [each for each in parts if isinstance(each, _Lacking)]
        repeats: dict[str, Responses | None] = {}
        text = bytearray()
        resources = self._resources.enter_context(ExitStack())
        for part in parts:
            if isinstance(part, bytes):
                text += part
                continue
            if part.id not in repeats:
                resources.close()
                repeats = await self._repeat(remaining[: self._group_size * MAX_CONCURRENT], resources)
            del remaining[0]
            if (responses := repeats.pop(part.id)) is None:
                text += part.text
                continue
            yield bytes(text)
            text.clear()
            async for chunk in responses.for_call(part.id):
                yield chunk
        resources.close()
        yield bytes(text)

    async def _repeat(self, calls: Sequence[_Lacking], resources: ExitStack) -> dict[str, Responses | None]:
        """Send a batch's failed calls again, in groups. Return the reader of the new responses for each call id, or
        None if the repeat has failed and the original response stays."""

        async def send(group: Sequence[_Lacking]) -> Responses | None:
            if (response := await self.send([each.call for each in group], group[0].fault)) is None:
                return None
            resources.enter_context(response)
            if not _is_outcome(response):
                return None
            return Responses(response, [each.id for each in group], self.reservation)

        by_fault = (
            [each for each in calls if each.fault is fault] for fault in {each.fault for each in calls}
        )
        size = self._group_size
        groups = [alike[start : start + size] for alike in by_fault for start in range(0, len(alike), size)]
        found = await asyncio.gather(*map(send, groups))
        return {each.id: responses for group, responses in zip(groups, found, strict=True) for each in group}


def _is_outcome(response: HttpResponse) -> bool:
    """Whether the response to a retry of a batch's calls should replace their original responses.

    A node's JSON response does. An error from HAProxy does not, except "no node has the needed block", which the call
    would also get outside a batch."""
    if rule := response.headers.get(RULE):
        return rule == BLOCK_UNAVAILABLE
    return response.status not in _NO_RESPONSE_STATUSES and response.body.lstrip().startswith((b"{", b"["))
