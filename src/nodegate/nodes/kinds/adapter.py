"""Base class of the built-in adapters.

An adapter is stateless: it is called repeatedly with all responses so far (`nodegate.common.ports.Adapter`). A built-in
kind writes its conversation with a node as a generator, which is replayed from the start on each call."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from typing import TypeVar, cast

from nodegate.common.errors import Malformed
from nodegate.common.model import FEATURES_OPTION, Answer, Node, Question, Reading, Scalar, Seconds

Result = TypeVar("Result")
Answers = tuple[Answer, ...]
Questions = tuple[Question, ...]
Conversation = Generator[Questions, Answers, Result]
"""Yields the next requests and receives one response for each. Raises Malformed for an invalid response."""

NO_RESPONSE = Answer(status=0, body=b"", duration=Seconds(0.0))
"""Placeholder for a missing response."""

TIMED_OUT = Answer(status=0, body=b"", duration=Seconds(0.0), timed_out=True)
"""Placeholder for a response that did not come in time. It proves nothing about the node."""

MAX_REPEATS = 5
"""The most probes that repeat a call after it has timed out. The call then waits for its regular interval, because it
may be expensive."""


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
    """A node's reading, and learned options that save requests in later probes (`nodegate.common.ports.Learner`)."""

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
    """The inputs and the result of the last complete replay. A probe ends by calling `ask`, `read` and `learned`, which
    would otherwise each parse the same responses."""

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
        """The next requests; none if a response is malformed."""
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
        """See `nodegate.common.ports.Learner`."""
        return self._result(node, answers).learned

    def _result(self, node: Node, answers: Answers) -> ProbeResult:
        if not answers:
            raise Malformed("no response")
        while not isinstance(pending := self._replay(node, answers), ProbeResult):
            answers += (NO_RESPONSE,) * len(pending)
        return pending

    def _replay(self, node: Node, answers: Answers) -> ProbeResult | Questions:
        """Replay the conversation: return the requests that are still pending, or the result."""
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
