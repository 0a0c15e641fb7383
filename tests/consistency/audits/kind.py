"""What the checker for audits needs to know about a kind of node."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from random import Random
from typing import Any, ClassVar, Protocol

from consistency.workload import Pool, Run


@dataclass(frozen=True, slots=True)
class Request:
    """A GET request unless it has a `body`."""

    body: Any = None
    path: str = "/"
    headers: Mapping[str, str] = field(default_factory=dict)


Caller = Callable[[Random], Request]
Edit = Callable[[Any, Any], Any]
"""Changes a result, given the call. In JSON-RPC, an error is the result None, and stays unless that is changed."""


def rpc(method: str, *params: object, id: object = 1) -> Request:
    return Request({"jsonrpc": "2.0", "id": id, "method": method, "params": params})


def batch(*requests: Request) -> Request:
    return Request([{**each.body, "id": number} for number, each in enumerate(requests)])


def rewritten(value: Any, change: Callable[[dict[str, Any]], dict[str, Any]]) -> Any:
    """The value with each of its objects changed, from the inside out."""
    if isinstance(value, list):
        return [rewritten(each, change) for each in value]
    if isinstance(value, dict):
        return change({name: rewritten(each, change) for name, each in value.items()})
    return value


class AuditedKind(Protocol):
    """`software` has the name of each node's software, by the node's name."""

    honest_software: ClassVar[Sequence[str]]
    """The first has all data, and is the liar's."""
    forgeries: ClassVar[Sequence[str]]
    searches: ClassVar[Sequence[str]]
    """The names of methods that are a `Caller`: of calls whose result any own node can check, and of calls in which
    honest nodes differ."""
    anchors: ClassVar[Sequence[str]]
    heights: ClassVar[Sequence[str]]
    """The fields that name an item's block or content, and those with its block's number or its version."""

    def __init__(self, run: Run, software: Mapping[str, str]) -> None: ...

    def nodes(self) -> AbstractAsyncContextManager[Pool]: ...

    def background(self) -> Sequence[Coroutine[object, object, None]]:
        """The chain's events, which go on until they are cancelled."""

    def habits(self, node: str) -> Edit: ...

    def forge(self, call: Any, result: Any) -> Any:
        """A result that `is_forged`, or the same one."""
