"""Performs a kind file's reads on one node, and sends each distinct request only once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from nodegate.base.text.placeholders import fill, fill_url
from nodegate.errors import Malformed
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.fields import explain, parse, parse_truncated
from nodegate.kinds.files.schema import ProbeTable, Step
from nodegate.kinds.files.values import ARGUMENT, VALUE_TYPES, value_at
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.model import Answer, Question

_CREDENTIALS_HINT = "the node needs valid credentials, as in http://USER:PASSWORD@HOST:PORT"


class Wanted(NamedTuple):
    """A value to read from a node. `key` names its entry in the kind file's `[probe]` table, and `height` fills the
    height placeholders in that entry's request."""

    key: str
    height: int = 0


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of reading one value from a node: the `value`, or None and an `error`. `is_path_error` means that the
    node returned a result, but without a valid value at the path that the kind file names."""

    value: Any = None
    error: str = ""
    is_path_error: bool = False
    warning: str = ""


class Reader:
    """Reads values from a node during one probe, as a kind file's `[probe]` table describes.

    `reuse_keys` maps an entry of that table to a cache key. While the key stays the same, a recent response may stand
    in for a new request.
    """

    def __init__(self, probe: ProbeTable) -> None:
        self._version = probe.jsonrpc
        self._reads = probe.reads
        self.reuse_keys: Mapping[str, str] = {}
        self._results: dict[tuple[str, bytes], Outcome] = {}

    def read(self, wanted: Sequence[Wanted]) -> Conversation[dict[Wanted, Outcome]]:
        """Read the `wanted` values from the node. Their requests are sent together. The follow-up requests (`then`),
        which need a first result, are sent together afterwards."""
        outcomes = yield from self._take({each: self._reads[each.key] for each in wanted}, {})
        second_steps = {
            each: step for each in wanted if (step := self._reads[each.key].then) and not outcomes[each].error
        }
        return outcomes | (yield from self._take(second_steps, outcomes))

    def _take(
        self, steps: Mapping[Wanted, Step], previous: Mapping[Wanted, Outcome]
    ) -> Conversation[dict[Wanted, Outcome]]:
        identities = {}
        unsent: dict[tuple[str, bytes], tuple[Step, Question]] = {}
        for each, step in steps.items():
            request = request_of(step, self._version, each.height, previous.get(each, Outcome()).value)
            identities[each] = identity = (request.path, request.body)
            is_optional = self._reads[each.key].optional
            if identity not in self._results and (identity not in unsent or not is_optional):
                unsent[identity] = (step, replace(request, optional=is_optional))
        for identity, (step, request) in unsent.items():
            key, *others = (each.key for each in steps if identities[each] == identity)
            if key in self.reuse_keys and not others:
                unsent[identity] = (step, replace(request, reuse_key=self.reuse_keys[key]))
        if unsent:
            responses = yield tuple(request for _, request in unsent.values())
            for (identity, (step, _)), response in zip(unsent.items(), responses, strict=True):
                self._results[identity] = result_of(step, response)
        return {
            each: self._extract(each.key, step, self._results[identities[each]])
            for each, step in steps.items()
        }

    def _extract(self, key: str, step: Step, result: Outcome) -> Outcome:
        if result.error:
            return result
        read = self._reads[key]
        is_last_step = step is (read.then or read)
        value_type = VALUE_TYPES[key] if is_last_step else ARGUMENT
        try:
            return Outcome(value_at(result.value, step.path, value_type))
        except Malformed as error:
            return Outcome(error=f"{step.name}: {error}", is_path_error=result.value is not None)


def request_of(step: Step, version: str, height: int, previous: Any) -> Question:
    """Build the HTTP request that a kind file describes in `step`. `height` and `previous`, the preceding request's
    value, fill its placeholders. `version` is the JSON-RPC version."""
    inputs = {"height": height, "previous": previous}
    if step.get is None:
        return single(Call(method=step.name, params=fill(step.params, inputs), version=version))
    path = fill_url(step.get, inputs)
    headers = {"Accept": "application/json"}
    return Question(method="GET", path=path, headers=headers, partial=True, parallel=True)


def result_of(step: Step, response: Answer) -> Outcome:
    """The result of a call, or the body of the response to a GET."""
    if response.status == 0:
        return Outcome(error=f"{step.name}: no response")
    if response.status == 401:
        return Outcome(error=f"{explain(response)}: {_CREDENTIALS_HINT}")
    if step.get is None:
        reply = parse_single(Call(method=step.name), response)
        if reply.error is None:
            return Outcome(reply.result)
        return Outcome(error=f"{step.name}: {reply.error}")
    if not 200 <= response.status < 300:
        return Outcome(error=f"{step.name}: {explain(response)}")
    try:
        if response.partial:
            return Outcome(parse_truncated(response.body))
        return Outcome(parse(response.body))
    except Malformed as error:
        return Outcome(error=f"{step.name}: {error}")
