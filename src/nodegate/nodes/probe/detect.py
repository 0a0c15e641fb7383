"""Kind detection: probes an address as every kind concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from nodegate.errors import Unavailable
from nodegate.kinds import adapter_of
from nodegate.kinds.detect import as_failure, candidates, detection_failure, is_node, is_page
from nodegate.kinds.url_hints import likely_mistake
from nodegate.model import Answer, Failure, FailureKind, Node, Observation, Question, Seconds
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.once import failed_observation, probe_once
from nodegate.nodes.probe.target import Target
from nodegate.ports import Clock
from nodegate.settings.sections import ProbeSettings

MAX_SAMPLED_NODES = 3
"""Maximum number of nodes that are probed to detect their common kind."""
DETECTION_TIMEOUT = Seconds(3.0)


async def kind_of(urls: Sequence[str], clock: Clock) -> str | None:
    """Detect the kind of the nodes at `urls` by probing the first few; None if none of those responds as a node. The
    kind `http` is never returned: it has no firewall policy, so an operator must choose it explicitly."""

    async def ask(url: str) -> str | None:
        try:
            node, found = await detect(candidates(url), ProbeSettings(timeout=DETECTION_TIMEOUT), clock)
        except (Unavailable, ValueError):
            return None
        if not is_node(found.outcome):
            return None
        return node.kind

    return next(filter(None, await asyncio.gather(*map(ask, urls[:MAX_SAMPLED_NODES]))), None)


async def detect(nodes: Sequence[Node], settings: ProbeSettings, clock: Clock) -> tuple[Node, Observation]:
    """Detect a node's kind. `nodes` are guesses: the same address with different kinds. Return the first guess that
    responds as its kind should, and the result of its probe.

    The kind `http` is chosen only if no blockchain kind matches. If nothing matches, the returned node has an empty
    kind, and the observation's failure explains why. `settings.timeout` covers all requests. Raises Unavailable if this
    machine cannot probe.
    """
    started = clock.now()
    deadline = Deadline.within(settings.timeout)

    async def probe(node: Node) -> tuple[Node, Observation]:
        try:
            return node, await probe_once(adapter_of(node.kind), node, settings, clock, exchanger=exchanger)
        except Unavailable:
            raise
        except Exception as error:
            # A plug-in kind may crash on a response from software that it does not know.
            return node, failed_observation(node, clock, started, f"{type(error).__name__}: {error}")

    async with Exchanger(max_bytes=settings.max_bytes) as exchanger:
        probes = [asyncio.create_task(probe(node)) for node in nodes]
        try:
            results: list[tuple[Node, Observation]] = []
            for task in probes:
                results.append(await task)
                if is_node(results[-1][1].outcome):
                    return results[-1]
        finally:
            cancelled = [task for task in probes if task.cancel()]
            await asyncio.gather(*cancelled, return_exceptions=True)
        for node, observation in results:
            if observation.reading and observation.reading.expected:
                page = (await exchanger.send(Target.of(node), Question(method="GET"), deadline)).outcome
                if not isinstance(page, Answer) or not is_page(page.body):
                    return node, observation
                failure = Failure(
                    kind=FailureKind.MALFORMED, text="it responds with a web page, not as a node"
                )
                break
        else:
            failure = detection_failure((node.kind, observation.outcome) for node, observation in results)
            mistake = likely_mistake([(node, as_failure(each.outcome)) for node, each in results])
            if mistake is not None and failure.kind is not FailureKind.REDIRECT:
                failure = replace(failure, text=mistake)
    node, observation = results[0]
    return replace(node, kind=""), replace(
        observation, outcome=failure, duration=Seconds(clock.now() - started), latency=None
    )
