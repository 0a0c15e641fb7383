"""Runs a kind's data checks without a daemon."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from nodegate.health.consensus.schedule import Candidate
from nodegate.kinds import adapter_of
from nodegate.kinds.adapter import Conversation, Result
from nodegate.kinds.data_checks import CheckedPool, Link, checks_of
from nodegate.model import Consensus, Instant, Node, PoolView
from nodegate.settings.pools import PoolSettings


@dataclass
class DirectLink:
    """A link whose nodes respond at once. `converse` runs the conversation that a function starts with a node."""

    now: Callable[[], Instant]
    converse: Callable[[str, Callable[[Node], Conversation[Any]]], Any]

    async def ask(self, node_id: str, conversation: Callable[..., Any], *, can_wait: bool = False) -> Any:
        return self.converse(node_id, conversation)

    async def ask_all(self, members: Sequence[Candidate], conversation: Callable[..., Any]) -> dict[str, Any]:
        found = {each.node.id: self.converse(each.node.id, partial(conversation, each)) for each in members}
        return {name: each for name, each in found.items() if each is not None}


def checked_pool(kind: str, link: Link, **settings: Any) -> CheckedPool:
    return CheckedPool(
        link=link,
        view=PoolView(pool="main"),
        criteria=adapter_of(kind).criteria,
        settings=PoolSettings(**settings),
        checks=checks_of(kind)(),
        is_probed=True,
    )


def reconcile(pool: CheckedPool, candidates: Sequence[Candidate], view: PoolView) -> Consensus:
    """Update the pool as the daemon's reconciliation does."""
    pool.view = view
    pool.nodes = [each.node for each in candidates]
    pool.candidates = candidates
    return pool.checks.report(pool, pool.state.consensus(candidates))


def run_due_tests(pool: CheckedPool) -> None:
    for node, run in list(pool.checks.due_tests(pool, ())):
        finding, _ = finish(run())
        pool.checks.findings = {**pool.checks.findings, node.id: finding}


def finish(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """The result of a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the coroutine waits")
