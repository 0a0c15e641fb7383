"""Base class of the built-in adapters.

An adapter is stateless: it is called repeatedly with all responses so far (`nodegate.ports.Adapter`). A built-in
kind writes its conversation with a node as a generator, which is replayed from the start on each call."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from typing import TypeVar, cast

from nodegate.errors import Malformed
from nodegate.model import FEATURES_OPTION, Answer, Node, Question, Reading, Scalar, Seconds

Result = TypeVar("Result")
Answers = tuple[Answer, ...]
Questions = tuple[Question, ...]
Conversation = Generator[Questions, Answers, Result]
"""A generator that talks to one node without doing any I/O itself. It yields a tuple of requests, is sent one response
for each, and finally returns a result. It raises Malformed for an invalid response."""

NO_RESPONSE = Answer(status=0, body=b"", duration=Seconds(0.0))
"""Placeholder for a missing response."""

TIMED_OUT = Answer(status=0, body=b"", duration=Seconds(0.0), timed_out=True)
"""Placeholder for a response that did not come in time. It proves nothing about the node."""

MAX_REPEATS = 5
"""The number of times that a timed-out call is retried in the following probes. After that, the call is sent only when
it is next due, because it may be expensive for the node."""


def noting_timeouts(conversation: Conversation[Result]) -> Conversation[tuple[Result, bool]]:
    """The result of a conversation, and whether any of its requests has timed out."""
    has_timed_out = False
    try:
        requests = next(conversation)
        while True:
            responses = yield requests
            has_timed_out |= any(each.timed_out for each in responses)
            requests = conversation.send(responses)
    except StopIteration as stop:
        return stop.value, has_timed_out


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The outcome of a successful probe. `reading` is the state that the node has reported. `learned` has node options
    that the probe has discovered, which let later probes skip requests."""

    reading: Reading
    learned: Mapping[str, Scalar] = field(default_factory=dict)


OptionValidator = Callable[[Scalar], str | None]
"""Validator of an option: returns the error message, or None for a valid value."""


def must_be(expected: str, is_valid: Callable[[Scalar], object]) -> OptionValidator:
    """Build a validator; `expected` describes valid values, such as "a path like /health"."""
    return lambda value: None if is_valid(value) else f"write {expected}, not {value!r}"


_FEATURES = re.compile(r"[\w/-]+(, ?[\w/-]+)*", re.ASCII)

boolean = must_be("true or false", lambda value: isinstance(value, bool))
whole_number = must_be("a whole number of at least 1", lambda value: type(value) is int and value >= 1)


def is_on(node: Node, name: str, *, default: bool) -> bool:
    """The boolean option `name`; any other value counts as `default`."""
    value = node.options.get(name, default)
    return value if isinstance(value, bool) else default


class KindAdapter:
    """An adapter defined by its `conversation` with a node and a table of option validators."""

    _options: Mapping[str, OptionValidator] = {}
    _finished: tuple[Node, Answers, ProbeResult] | None = None
    """Caches the node, the responses and the result of the last finished probe. The prober ends by calling `ask`,
    `read` and `learned`, which would otherwise each parse the same responses."""

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        raise NotImplementedError

    def faults(self, node: Node) -> tuple[str, ...]:
        """One sentence for each unknown or invalid option of `node`, sorted by name."""
        errors = []
        table = self._options
        for name, value in sorted(node.options.items()):
            if name == FEATURES_OPTION:  # all kinds have this option
                if not isinstance(value, str) or not _FEATURES.fullmatch(value):
                    errors.append(f"{name}: must be names with commas between them, such as private,blobs")
            elif name not in table:
                known = f"known are {', '.join(sorted(table))}" if table else "there are none"
                errors.append(f"{name}: kind {node.kind} has no such option; {known}")
            elif (error := table[name](value)) is not None:
                errors.append(f"{name}: {error}")
        return tuple(errors)

    def ask(self, node: Node, answers: Answers) -> Questions:
        """Return the requests to send next in a probe, given all responses so far. Return none if the probe is
        finished, or a response is malformed."""
        try:
            pending = self._replay(node, answers)
        except Malformed:
            return ()
        if isinstance(pending, ProbeResult):
            return ()
        return pending

    def read(self, node: Node, answers: Answers) -> Reading:
        return self._result(node, answers).reading

    def learned(self, node: Node, answers: Answers) -> Mapping[str, Scalar]:
        """Return the node options that a probe has discovered from these responses. They let later probes skip
        requests."""
        return self._result(node, answers).learned

    def _result(self, node: Node, answers: Answers) -> ProbeResult:
        if not answers:
            raise Malformed("no response")
        while not isinstance(pending := self._replay(node, answers), ProbeResult):
            answers += (NO_RESPONSE,) * len(pending)
        return pending

    def _replay(self, node: Node, answers: Answers) -> ProbeResult | Questions:
        """Run the probe's generator from the start, feeding it the responses received so far. Return its result if it
        finishes, and otherwise the requests that still need a response."""
        finished = self._finished
        if finished is not None and finished[0] is node and finished[1] is answers:
            return finished[2]
        conversation = self.conversation(node)
        end = 0
        try:
            requests = next(conversation)
            while (end := end + len(requests)) <= len(answers):
                requests = conversation.send(answers[end - len(requests) : end])
        except StopIteration as stop:
            result = cast(ProbeResult, stop.value)
            self._finished = (node, answers, result)
            return result
        return requests[len(answers) - end :]
