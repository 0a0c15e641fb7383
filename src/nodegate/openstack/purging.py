"""Purge execution: deletes layer by layer, in parallel within a layer, with retries."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any

from nodegate.openstack.purgeplan import Key, Kind, PurgePlan, Resource, with_dependencies

if TYPE_CHECKING:
    from openstack.connection import Connection

MAX_ATTEMPTS = 4
"""Attempts per deletion when the server fails or is busy."""
INITIAL_BACKOFF = 0.5
"""Seconds before the first retry; doubles each time."""

SPECIAL_DELETES: dict[Kind, Callable[[Any, Resource], None]] = {
    Kind.PORT_FORWARDING: lambda network, each: network.delete_port_forwarding(
        each.id, each.worker, ignore_missing=False
    ),
    Kind.FLOATING_IP: lambda network, each: network.delete_ip(each.id, ignore_missing=False),
    Kind.ROUTE: lambda network, each: network.update_router(each.id, routes=[]),
    Kind.ROUTER_INTERFACE: lambda network, each: network.remove_interface_from_router(
        each.worker, port_id=each.id
    ),
}
"""The delete functions for the resource kinds that have no regular `delete_<kind>` method in openstacksdk."""


class Deletion(StrEnum):
    DELETED = "deleted"
    GONE = "gone"  # already deleted by someone else
    STAYED = "stayed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The outcome for one resource, with the server's reason if it was not deleted."""

    resource: Resource
    outcome: Deletion
    why: str = ""


Progress = Callable[[Result], None]


def purge(
    connection: Connection, plan: PurgePlan, *, workers: int, progress: Progress, stop: Callable[[], bool]
) -> tuple[Result, ...]:
    """Execute the plan with `workers` concurrent deletions, calling `progress` for each resource once it is gone.

    Failed deletions are retried in further passes over the plan, until a pass deletes nothing. While a resource cannot
    be deleted, the resources that it depends on are left alone. Once `stop()` is true, no further deletion begins."""
    cascaded = _cascades(plan)
    carried = {each.key for group in cascaded.values() for each in group}
    results: dict[Key, Result] = {}
    failures: dict[Key, str] = {}  # error messages of the current round, by resource

    def note(result: Result) -> None:
        """Record a result; a failed deletion may still succeed in the next round."""
        failed = result.outcome is Deletion.STAYED
        results[result.resource.key] = result
        for each in cascaded.get(result.resource.key, ()):
            why = f"{result.resource.label} was not deleted" if failed else ""
            results[each.key] = Result(resource=each, outcome=result.outcome, why=why)
        if failed:
            failures[result.resource.key] = result.why
        else:
            for each in (result.resource, *cascaded.get(result.resource.key, ())):
                progress(results[each.key])

    planned = {each.key: each for each in plan.to_delete}
    left = planned.keys() - carried
    with ThreadPoolExecutor(workers) as pool:
        while left:
            failures.clear()
            for layer in plan.layers:
                delete = partial(_delete_chain, connection, with_dependencies(planned, failures), stop)
                for found in pool.map(delete, _chains(each for each in layer if each.key in left)):
                    for result in found:
                        note(result)
            before = left
            left = {key for key in left if results[key].outcome is Deletion.STAYED}
            if stop() or left == before:
                break
    return tuple(results[each.key] for each in plan.to_delete)


def _cascades(plan: PurgePlan) -> dict[Key, list[Resource]]:
    """Resources that are deleted along with their parent, by parent."""
    planned = {each.key for each in plan.to_delete}
    cascaded = dict[Key, list[Resource]]()
    for each in plan.to_delete:
        if each.cascades and each.part_of in planned and each.part_of is not None:
            cascaded.setdefault(each.part_of, []).append(each)
    return cascaded


def _chains(resources: Iterable[Resource]) -> list[list[Resource]]:
    """Split resources into lists that are deleted in parallel. Those with the same `worker` share one list."""
    ordered = sorted(resources, key=lambda each: (each.worker or each.id, each.kind))
    return [list(group) for _, group in groupby(ordered, key=lambda each: each.worker or each.id)]


def _delete_chain(
    connection: Connection, needed: Mapping[Key, str], stop: Callable[[], bool], chain: Iterable[Resource]
) -> list[Result]:
    results = []
    for each in chain:
        if each.key in needed and not stop():
            results.append(Result(resource=each, outcome=Deletion.STAYED, why=needed[each.key]))
        else:
            results.append(_delete(connection, each, stop))
    return results


def _send_delete(network: Any, resource: Resource) -> None:
    if (special := SPECIAL_DELETES.get(resource.kind)) is not None:
        special(network, resource)
    else:
        getattr(network, f"delete_{resource.kind.value.replace('-', '_')}")(resource.id, ignore_missing=False)


def _delete(connection: Connection, resource: Resource, stop: Callable[[], bool]) -> Result:
    from keystoneauth1 import exceptions as auth
    from openstack import exceptions

    final = (exceptions.ConflictException, exceptions.ForbiddenException, exceptions.BadRequestException)
    delay = INITIAL_BACKOFF
    for attempt in range(1, MAX_ATTEMPTS + 1):
        if stop():
            return Result(resource=resource, outcome=Deletion.STAYED, why="stopped before its turn")
        try:
            _send_delete(connection.network, resource)
        except exceptions.NotFoundException:
            return Result(resource=resource, outcome=Deletion.GONE)
        except (exceptions.SDKException, auth.ClientException) as error:
            if isinstance(error, final) or attempt == MAX_ATTEMPTS:
                return Result(resource=resource, outcome=Deletion.STAYED, why=_message(error))
        else:
            return Result(resource=resource, outcome=Deletion.DELETED)
        time.sleep(delay)
        delay *= 2
    raise AssertionError("the last try has returned")


def _message(error: Exception) -> str:
    return str(getattr(error, "details", None) or error).strip()
