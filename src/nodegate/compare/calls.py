"""Chooses the blocks to ask about, and makes calls from a kind's reads and the inputs of those blocks. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Any, NamedTuple

from nodegate.base.text.placeholders import NULL, Inputs, fill, placeholders_in
from nodegate.kinds.reads import Params, Reads
from nodegate.policy.simplest import is_cheap_read, simplest_params, simplest_path
from nodegate.policy.values import Policy


class Call(NamedTuple):
    """One call. Its arguments are kept as JSON, so that it can be a key."""

    method: str
    arguments: str

    @property
    def params(self) -> Any:
        return json.loads(self.arguments)

    @property
    def is_get(self) -> bool:
        return self.arguments.startswith('"')


def heights_to_try(head: int, limits: Iterable[int]) -> list[int]:
    """A new block, the first one, and one from each range between the `limits` at which nodes' histories begin. Of
    blocks with about the same age, one is enough."""
    bounds = sorted({0, head, *(each for each in limits if each < head)})
    by_age = {(head - (low + high) // 2).bit_length(): (low + high) // 2 for low, high in pairwise(bounds)}
    return sorted({max(0, head - 2), min(1, head), *by_age.values()}, reverse=True)


def at_height(height: int) -> dict[str, Any]:
    """The inputs that need no call."""
    return {"height": height, "next": height + 1}


def found(value: Any, path: str) -> Any:
    """The value at a path, in which a list stands for its last item that has the rest of the path; None if there is
    none. The last one is taken because a block begins with the chain's own transactions."""
    if isinstance(value, list):
        return next(filter(None, (found(each, path) for each in reversed(value))), None)
    if not path:
        return value
    name, _, rest = path.partition(".")
    return found(value.get(name), rest) if isinstance(value, dict) else None


def call_with(method: str, template: Params, inputs: Inputs) -> Call | None:
    """Fill in a call's inputs. None if one is missing, or a node has returned it in a wrong form."""
    if any(each.strip("{}").partition(":")[0] not in inputs for each in placeholders_in(template) - {NULL}):
        return None
    with suppress(ValueError, TypeError):
        return Call(method, json.dumps(fill(template, inputs), separators=(",", ":")))
    return None


def calls_of(reads: Reads, policy: Policy, samples: Iterable[Inputs]) -> list[Call]:
    """Each read with the inputs of each sample, without repetitions."""
    templates = list(_templates(reads, policy))
    calls = (call_with(method, template, inputs) for inputs in samples for method, template in templates)
    return list(dict.fromkeys(filter(None, calls)))


def _templates(reads: Reads, policy: Policy) -> Iterator[tuple[str, Params]]:
    """The listed reads, and for a kind file or an operator's own methods, those that the policy describes."""
    yield from ((method, each) for method, listed in reads.reads.items() for each in listed)
    variants = {rules.variant for rules in policy.methods.values()}
    for method, rules in policy.methods.items():
        if method in reads.reads or method in variants or not is_cheap_read(rules):
            continue
        if policy.form != "rest":
            yield method, simplest_params(rules)
        elif "get" in map(str.lower, rules.http):
            yield method, simplest_path(rules)
    if (block := policy.chain.block_request) and block.method not in reads.reads:
        yield block.method, block.model_dump(mode="json")["params"]
