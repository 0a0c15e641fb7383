"""One probe of one node: all requests of its kind, within one deadline."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from nodegate.common.errors import Malformed
from nodegate.common.model import (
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
from nodegate.common.ports import Adapter, Clock, Learner
from nodegate.common.settings import ProbeSettings
from nodegate.common.settings.nodes import KEY
from nodegate.core.planner.upstream import without_key
from nodegate.haproxy.config.providers.quotas import has_enough
from nodegate.nodes.kinds import conventions_of
from nodegate.nodes.kinds.adapter import NO_ANSWER
from nodegate.nodes.kinds.fields import quote
from nodegate.nodes.probe.exchange import REDIRECTS, Deadline, Exchanged, Exchanger
from nodegate.nodes.probe.target import Target

# An adapter that always has one more question would hold its probe until the timeout.
MAX_QUESTIONS = 32

Learn = Callable[[Mapping[str, Scalar]], None]


async def probe_once(
    adapter: Adapter,
    node: Node,
    settings: ProbeSettings,
    clock: Clock,
    *,
    exchanger: Exchanger | None = None,
    target: Target | None = None,
    learn: Learn | None = None,
) -> Observation:
    """Ask one node everything its kind asks, within `settings.timeout` seconds. Whatever the node does
    becomes part of the observation. `learn` is told the options that the adapter would have it asked with
    from now on. Raises Unavailable when this machine cannot ask."""
    if exchanger is None:
        async with Exchanger(max_bytes=settings.max_bytes) as own:
            return await probe_once(adapter, node, settings, clock, exchanger=own, target=target, learn=learn)
    began = clock.now()
    target = target or Target.of(node)
    deadline = Deadline.within(settings.timeout)
    answers: tuple[Answer, ...] = ()
    address: str | None = None
    failure: Failure | None = None
    calls = 0
    while failure is None and len(answers) < MAX_QUESTIONS and (questions := adapter.ask(node, answers)):
        questions = questions[: MAX_QUESTIONS - len(answers)]
        exchanges = await _exchanges(exchanger, target, questions, deadline)
        calls += sum(
            question.calls
            for question, exchanged in zip(questions, exchanges, strict=False)
            if _is_counted(exchanged)
        )
        for question, exchanged in zip(questions, exchanges, strict=False):
            address = exchanged.address or address
            if not isinstance(exchanged.outcome, Failure):
                answers += (_without_key(exchanged.outcome, node),)
            elif question.optional:
                answers += (NO_ANSWER,)
            else:
                failure = exchanged.outcome
                break
    now = clock.now()
    outcome = failure or _read(adapter, node, answers)
    is_sold = node.provider is not None or node.key is not None
    if isinstance(outcome, Failure) and answers and is_sold and has_enough(answers[-1]):
        outcome = replace(outcome, kind=FailureKind.LIMITED)
    if isinstance(outcome, Failure):
        hint = conventions_of(node.kind).closed if outcome.kind is FailureKind.CLOSED else ""
        text = without_key(f"{outcome.text}{hint and '; '}{hint}", node)
        # No data is at stake here, so a key of any length goes.
        outcome = replace(outcome, text=text.replace(node.secret.value or KEY, KEY))
    if learn is not None and isinstance(outcome, Reading) and isinstance(adapter, Learner):
        learn(adapter.learned(node, answers))
    return Observation(
        node_id=node.id,
        at=now,
        duration=Seconds(now - began),
        outcome=outcome,
        latency=answers[0].duration if answers else None,
        address=address,
        calls=calls,
    )


def failed(node: Node, clock: Clock, began: Instant, text: str) -> Observation:
    """What comes of a probe that failed by the node's record or its kind."""
    now, failure = clock.now(), Failure(kind=FailureKind.MALFORMED, text=text)
    return Observation(node_id=node.id, at=now, duration=Seconds(now - began), outcome=failure)


def _without_key(answer: Answer, node: Node) -> Answer:
    """The answer without the node's key, which a provider may repeat. It goes before anything is read: of a text that is
    cut in the middle of the key, the rest would not be found any more."""
    if not node.secret.value:
        return answer
    body = without_key(answer.body.decode(errors="surrogateescape"), node)
    return replace(
        answer,
        body=body.encode(errors="surrogateescape"),
        location=None if answer.location is None else without_key(answer.location, node),
        headers={name: without_key(value, node) for name, value in answer.headers.items()},
    )


def _is_counted(exchanged: Exchanged) -> bool:
    """Whether a provider counts the calls: not those that never reached it, nor those that it refused."""
    outcome = exchanged.outcome
    return exchanged.connected and not (isinstance(outcome, Answer) and has_enough(outcome))


async def _exchanges(
    exchanger: Exchanger, target: Target, questions: Sequence[Question], deadline: Deadline
) -> Sequence[Exchanged]:
    """The exchanges in order: all at the same time where the questions allow it, else one by one up to a failure."""
    if len(questions) > 1 and all(question.parallel for question in questions):
        return await asyncio.gather(*(exchanger.ask(target, question, deadline) for question in questions))
    done: list[Exchanged] = []
    for question in questions:
        done.append(await exchanger.ask(target, question, deadline))
        if isinstance(done[-1].outcome, Failure) and not question.optional:
            break
    return done


def _read(adapter: Adapter, node: Node, answers: tuple[Answer, ...]) -> Reading | Failure:
    """The adapter's reading, or a failure whose kind depends on the last HTTP status."""
    try:
        return adapter.read(node, answers)
    except Malformed as error:
        last = answers[-1] if answers else None
        if last is not None and last.status in REDIRECTS:
            place = f" to {quote(last.location)}" if last.location else ""
            text = f"status {last.status}, a redirect{place}; give the URL that answers itself"
            return Failure(kind=FailureKind.REDIRECT, text=text)
        good = last is None or 200 <= last.status < 300
        return Failure(kind=FailureKind.MALFORMED if good else FailureKind.STATUS, text=str(error))
