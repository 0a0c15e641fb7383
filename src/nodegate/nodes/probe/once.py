"""One probe of one node: all requests of its kind, within one deadline."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from time import perf_counter
from typing import cast

from nodegate.base.net.addresses import has_final_slash, without_final_slash
from nodegate.errors import Malformed
from nodegate.kinds import adapter_of
from nodegate.kinds.adapter import NO_RESPONSE, TIMED_OUT, Conversation, Result
from nodegate.kinds.fields import quote
from nodegate.kinds.probe_errors import is_throttled
from nodegate.model import (
    Answer,
    Failure,
    FailureKind,
    Instant,
    Node,
    Observation,
    Question,
    Reading,
    Scalar,
    Seconds,
)
from nodegate.nodes.probe.exchange import REDIRECTS, Deadline, Exchanger, ExchangeResult
from nodegate.nodes.probe.reuse import ReusableResponses
from nodegate.nodes.probe.target import Target
from nodegate.planner.upstream import without_key
from nodegate.ports import Adapter, Clock, Learner
from nodegate.settings.nodes import KEY
from nodegate.settings.sections import ProbeSettings

# The most requests in one probe. Without a limit, a kind's adapter that keeps asking for more would occupy the probe
# until its timeout.
MAX_REQUESTS = 32
# The number of responses needed to estimate a node's round-trip time. With fewer, all of them might belong to calls
# that are slow to execute.
MIN_TIMED_RESPONSES = 3

Learn = Callable[[Mapping[str, Scalar]], None]


async def with_exact_history(
    first: Observation, node: Node, settings: ProbeSettings, clock: Clock
) -> Observation:
    """Probe the node again to find out more exactly how far back its stored history reaches, and return the `first`
    observation with that result. Probing stops half of `settings.timeout` after the first probe began."""
    reading = first.outcome
    options: dict[str, Scalar] = {}
    end = first.at - first.duration + settings.timeout / 2
    while isinstance(reading, Reading) and reading.may_have_more and (left := end - clock.now()) > 0:
        before = dict(options)
        learner = replace(node, options={**options, **node.options})
        limits = settings.model_copy(update={"timeout": left})
        later = (
            await probe_once(adapter_of(node.kind), learner, limits, clock, learn=options.update)
        ).outcome
        if not isinstance(later, Reading) or later.first_object is None or options == before:
            break
        reading = replace(later, height=reading.height, head_time=reading.head_time)
    return replace(first, outcome=reading)


async def probe_once(
    adapter: Adapter,
    node: Node,
    settings: ProbeSettings,
    clock: Clock,
    *,
    exchanger: Exchanger | None = None,
    target: Target | None = None,
    learn: Learn | None = None,
    reusable: ReusableResponses | None = None,
    grace: float = 0.0,
) -> Observation:
    """Probe one node within `settings.timeout` seconds, plus up to `grace` seconds for connection handshakes that lead
    to a response.

    The node's errors are returned in the observation. Raises Unavailable if this machine cannot probe. `learn` is
    called with any options that the adapter has found out about the node, for use in later probes.

    If the node's path ends in a slash and the server responds there, but not as a node, the path is also tried without
    the slash.
    """
    target = target or Target.of(node)
    if has_final_slash(node.url):  # remove the slash, because adapters use the path as a prefix
        node = replace(node, url=without_final_slash(node.url))
    opened = Exchanger(max_bytes=settings.max_bytes) if exchanger is None else nullcontext(exchanger)
    async with opened as client:
        probe = partial(
            _probe_at,
            adapter=adapter,
            node=node,
            clock=clock,
            exchanger=client,
            deadline=Deadline.within(settings.timeout, grace=grace),
            learn=learn,
            reusable=reusable,
        )
        first = await probe(target)
        if not _asks_with_final_slash(adapter, node, target):
            return first
        if (reading := first.reading) is not None:
            first = replace(first, outcome=replace(reading, final_slash=True))
        is_limited = isinstance(first.outcome, Failure) and first.outcome.kind is FailureKind.LIMITED
        if _is_expected(first) or first.latency is None or is_limited:
            return first
        second = await probe(replace(target, path=target.path.rstrip("/")))
    is_better = _is_expected(second) or (second.reading is not None and reading is None)
    return replace(second if is_better else first, calls=first.calls + second.calls)


def _asks_with_final_slash(adapter: Adapter, node: Node, target: Target) -> bool:
    """True if the node's path ends in a slash and the probe requests exactly that path. False for a REST API: its
    requests go to routes below the path, so the slash makes no difference."""
    return target.path.endswith("/") and any(not request.path for request in adapter.ask(node, ()))


def _is_expected(observation: Observation) -> bool:
    return observation.reading is not None and observation.reading.expected


async def _probe_at(
    target: Target,
    *,
    adapter: Adapter,
    node: Node,
    clock: Clock,
    exchanger: Exchanger,
    deadline: Deadline,
    learn: Learn | None,
    reusable: ReusableResponses | None,
) -> Observation:
    began = clock.now()
    responses: tuple[Answer, ...] = ()
    address: str | None = None
    failure: Failure | None = None
    calls = 0
    while failure is None and len(responses) < MAX_REQUESTS and (requests := adapter.ask(node, responses)):
        requests = requests[: MAX_REQUESTS - len(responses)]
        if _is_too_late(responses, deadline) and all(request.optional for request in requests):
            responses += (TIMED_OUT,) * len(requests)
            continue
        exchanges = await _send_all(exchanger, target, requests, deadline, reusable)
        sent = list(zip(requests, exchanges, strict=False))
        calls += sum(request.calls for request, result in sent if _is_metered(node.kind, result))
        for request, result in sent:
            address = result.address or address
            if not isinstance(result.outcome, Failure):
                responses += (_without_key(result.outcome, node),)
            elif request.optional:
                responses += (_placeholder(result.outcome),)
            else:
                failure = result.outcome
                break
    now = clock.now()
    outcome = failure or _read(adapter, node, responses)
    if (
        isinstance(outcome, Failure)
        and responses
        and node.is_provider
        and is_throttled(node.kind, responses[-1])
    ):
        outcome = replace(outcome, kind=FailureKind.LIMITED)
    if isinstance(outcome, Failure):
        text = without_key(outcome.text, node)
        # Redact the API key however short it is. An accidental match does no harm, because the text is only an error
        # message.
        outcome = replace(outcome, text=text.replace(node.secret.value or KEY, KEY))
    # Test for the `Learner` protocol with `getattr`, because `isinstance` takes as long as parsing a response.
    if learn is not None and isinstance(outcome, Reading) and getattr(adapter, "learned", None):
        learn(cast(Learner, adapter).learned(node, responses))
    return Observation(
        node_id=node.id,
        at=now,
        duration=Seconds(now - began),
        outcome=outcome,
        latency=responses[0].duration if responses else None,
        round_trip=responses[0].round_trip if responses else None,
        address=address,
        calls=calls,
    )


async def converse(
    conversation: Conversation[Result], node: Node, exchanger: Exchanger, target: Target, deadline: Deadline
) -> tuple[Result, int]:
    """Run `conversation`, a generator that yields requests to the node and receives their responses. Return its result,
    and the number of calls that a provider would charge for.

    A failed request gets a placeholder response. Raises Unavailable if this machine cannot probe, and Malformed if the
    generator does not end. The generator's own errors propagate.
    """
    calls = 0
    try:
        requests = next(conversation)
        for _ in range(MAX_REQUESTS):
            results = await _send_all(
                exchanger, target, [replace(each, optional=True) for each in requests], deadline
            )
            responses = []
            for request, result in zip(requests, results, strict=True):
                if _is_metered(node.kind, result):
                    calls += request.calls
                if isinstance(result.outcome, Answer):
                    responses.append(_without_key(result.outcome, node))
                else:
                    responses.append(_placeholder(result.outcome))
            requests = conversation.send(tuple(responses))
    except StopIteration as stop:
        return stop.value, calls
    raise Malformed(f"the conversation has not ended after {MAX_REQUESTS} steps")


def failed_observation(node: Node, clock: Clock, began: Instant, text: str) -> Observation:
    """Build the result of a probe that failed on nodegate's side: the node's configuration is invalid, or its kind's
    adapter has raised an error. `text` is the error message."""
    now = clock.now()
    failure = Failure(kind=FailureKind.MALFORMED, text=text)
    return Observation(node_id=node.id, at=now, duration=Seconds(now - began), outcome=failure)


def _is_too_late(responses: Sequence[Answer], deadline: Deadline) -> bool:
    """True if a further request would miss the deadline, even at the speed of the fastest of the `responses` so far. It
    is better not to send that request, because its timeout would close a reusable connection."""
    durations = [each.duration for each in responses if each.status]
    if len(durations) < MIN_TIMED_RESPONSES:
        return False
    return asyncio.get_running_loop().time() + min(durations) > deadline.at


def _placeholder(failure: Failure) -> Answer:
    return TIMED_OUT if failure.kind is FailureKind.TIMEOUT else NO_RESPONSE


def _without_key(response: Answer, node: Node) -> Answer:
    """Return the response with the node's API key redacted, since a provider may echo it. Call this before parsing: an
    error message may quote only part of the key, which redaction would no longer find."""
    if not node.secret.value:
        return response
    body = without_key(response.body.decode(errors="surrogateescape"), node)
    return replace(
        response,
        body=body.encode(errors="surrogateescape"),
        location=None if response.location is None else without_key(response.location, node),
        headers={name: without_key(value, node) for name, value in response.headers.items()},
    )


def _is_metered(kind: str, result: ExchangeResult) -> bool:
    """True if a provider would charge for the request with this `result`: the request reached the provider and was not
    rate limited."""
    outcome = result.outcome
    return result.connected and not (isinstance(outcome, Answer) and is_throttled(kind, outcome))


async def _send_all(
    exchanger: Exchanger,
    target: Target,
    requests: Sequence[Question],
    deadline: Deadline,
    reusable: ReusableResponses | None = None,
) -> Sequence[ExchangeResult]:
    """Send the `requests` and return their results in order.

    They are sent concurrently if all of them allow it. Otherwise they are sent one by one, stopping at the first
    failure of a request that is not optional.
    """

    async def send(request: Question) -> ExchangeResult:
        if reusable is None or not request.reuse_key:
            return await exchanger.send(target, request, deadline)
        if (known := reusable.get(request)) is not None:
            return ExchangeResult(outcome=known, address=None)
        result = await exchanger.send(target, request, deadline)
        if isinstance(result.outcome, Answer):
            reusable.add(request, result.outcome)
        return result

    started = perf_counter()
    done: list[ExchangeResult] = []
    is_parallel = len(requests) > 1 and all(request.parallel for request in requests)
    if is_parallel:
        done = await asyncio.gather(*map(send, requests))
    else:
        for request in requests:
            done.append(await send(request))
            if isinstance(done[-1].outcome, Failure) and not request.optional:
                break
    durations = [each.outcome.duration for each in done if isinstance(each.outcome, Answer)]
    if len(durations) == len(done):
        responding = max(durations) if is_parallel else sum(durations)
        deadline.excuse(perf_counter() - started - responding)
    return done


def _read(adapter: Adapter, node: Node, responses: tuple[Answer, ...]) -> Reading | Failure:
    """Have the adapter interpret a probe's `responses`. If it cannot, return a Failure, classified by the last
    response's HTTP status."""
    try:
        return adapter.read(node, responses)
    except Malformed as error:
        last = responses[-1] if responses else None
        if last is not None and last.status in REDIRECTS:
            destination = f" to {quote(last.location)}" if last.location else ""
            text = f"status {last.status}, a redirect{destination}; give the final URL"
            return Failure(kind=FailureKind.REDIRECT, text=text)
        if last is None or 200 <= last.status < 300:
            return Failure(kind=FailureKind.MALFORMED, text=str(error))
        return Failure(kind=FailureKind.STATUS, text=str(error))
