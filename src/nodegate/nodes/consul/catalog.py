"""Parses Consul's catalogue responses into the types of `nodegate.nodes.catalog`. Pure.

A response that Consul 1.x would not send raises Malformed; it is never treated as empty. `attach_checks` returns the
same object as last time for an unchanged instance, so callers can cache what they derive from it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from operator import itemgetter
from typing import Any

from nodegate.base.memo import Memo
from nodegate.errors import Malformed
from nodegate.nodes.catalog import CatalogKey, Check, Instance


def parse_service_names(value: Any) -> dict[str, tuple[str, ...]]:
    """`/v1/catalog/services`: all services and the union of their instances' tags."""
    with _parsing("list of services"):
        return {str(name): tuple(map(str, tags or ())) for name, tags in value.items()}


def parse_checks(value: Any) -> dict[CatalogKey, Check]:
    """`/v1/health/state/any`: all checks."""
    with _parsing("list of checks"):
        return {(str(one["Node"]), one["CheckID"]): _parse_check(one) for one in _list(value)}


def _parse_check(item: Mapping[str, Any]) -> Check:
    for field in ("CheckID", "Name", "Status", "ServiceID", "ServiceName"):
        if not isinstance(item[field], str):
            raise TypeError(f"{field} is {item[field]!r}")
    return Check(
        id=item["CheckID"],
        name=item["Name"],
        status=item["Status"],
        service_id=item["ServiceID"],
        service=item["ServiceName"],
        output=item.get("Output") or "",
        kind=item.get("Type") or "",
    )


def parse_service_instances(value: Any) -> tuple[Instance, ...]:
    """`/v1/catalog/service/NAME`: the instances, without checks."""
    with _parsing("service"):
        return tuple(map(_parse_service_entry, _list(value)))


def parse_node_instances(value: Any) -> tuple[Instance, ...]:
    """`/v1/catalog/node/NAME`: all instances on one Consul node, without checks; none for a node that is gone."""
    if value is None:
        return ()
    with _parsing("node"):
        return tuple(
            _parse_instance(value["Node"], service) for service in (value["Services"] or {}).values()
        )


def _parse_service_entry(item: Mapping[str, Any]) -> Instance:
    """Parse one entry of `/v1/catalog/service/NAME`. It is flat: the service's fields have the prefix `Service`, and
    the Consul node's fields have none."""
    service = {key.removeprefix("Service"): value for key, value in item.items() if key.startswith("Service")}
    return _parse_instance(item, {**service, "Service": service["Name"]})


def _parse_instance(node: Mapping[str, Any], item: Mapping[str, Any]) -> Instance:
    return Instance(
        service=str(item["Service"]),
        id=str(item["ID"]),
        node=str(node["Node"]),
        address=str(item["Address"] or node["Address"]),
        port=int(item["Port"] or 0),
        tags=tuple(map(str, item["Tags"] or ())),
        meta={str(key): str(value) for key, value in (item["Meta"] or {}).items()},
        weights_passing=int((item.get("Weights") or {}).get("Passing", 1)),
        datacenter=str(node.get("Datacenter") or ""),
    )


def _list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise TypeError(f"a list is expected, not {type(value).__name__}")
    return value


@contextmanager
def _parsing(what: str) -> Iterator[None]:
    try:
        yield
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Malformed(f"Consul's {what} is malformed: {error!r}") from error


ServiceFilter = Callable[[str], bool]


def attach_checks(
    bare: Mapping[CatalogKey, Instance], checks: Mapping[CatalogKey, Check], memo: Memo[CatalogKey, Instance]
) -> dict[CatalogKey, Instance]:
    """Return the `bare` service instances with their own checks and their Consul node's checks filled in. `memo` lets
    an unchanged instance keep its object from the previous call."""
    by_instance = defaultdict[CatalogKey, list[Check]](list)
    by_node = defaultdict[str, list[Check]](list)
    for (node, _), check in sorted(checks.items(), key=itemgetter(0)):
        if check.service_id:
            by_instance[node, check.service_id].append(check)
        else:
            by_node[node].append(check)
    on_node = {node: tuple(found) for node, found in by_node.items()}
    return memo.renew(
        {key: (one, tuple(by_instance.get(key, ())), on_node.get(key[0], ())) for key, one in bare.items()},
        lambda instance, mine, shared: replace(instance, checks=mine, node_checks=shared),
    )


def changed_services(
    names: Mapping[str, tuple[str, ...]],
    known_names: Mapping[str, tuple[str, ...]],
    checks: Mapping[CatalogKey, Check],
    bare: Mapping[CatalogKey, Instance],
    wanted: ServiceFilter,
) -> set[str]:
    """Return the names of the Consul services that must be fetched again.

    A service has changed if its tags in `names` differ from those in `known_names`, or if only one of the two has it.
    It has also changed if `checks` refer to an instance that is not among the known ones in `bare`, or if one of its
    known instances has lost all its checks.
    """
    changed = {name for name in names.keys() | known_names.keys() if names.get(name) != known_names.get(name)}
    checked = set()
    for (node, _), check in checks.items():
        if check.service_id:
            key = (node, check.service_id)
            checked.add(key)
            if key not in bare and wanted(check.service):
                changed.add(check.service)
    changed |= {instance.service for key, instance in bare.items() if instance.checks and key not in checked}
    return changed
