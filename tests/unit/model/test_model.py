"""The values: frozen, without hidden state, and in the order that the rest relies on."""

from __future__ import annotations

import dataclasses
import inspect
from typing import Any, cast

import pytest

from nodegate import model
from nodegate.model import (
    ChangeKind,
    Instant,
    Intent,
    Inventory,
    Node,
    Provider,
    Seconds,
    Status,
    probe_interval,
)

VALUES = [value for _, value in inspect.getmembers(model, dataclasses.is_dataclass)]


def test_there_are_values_to_check() -> None:
    assert len(VALUES) > 10


@pytest.mark.parametrize("value", VALUES, ids=lambda value: value.__name__)
def test_every_value_is_frozen_and_keyword_only_and_takes_no_other_attributes(value: type) -> None:
    parameters = cast(Any, value).__dataclass_params__
    assert parameters.frozen
    assert all(field.kw_only for field in dataclasses.fields(value))
    assert "__slots__" in vars(value)


@pytest.mark.parametrize("value", VALUES, ids=lambda value: value.__name__)
def test_every_value_type_has_a_docstring(value: type) -> None:
    assert value.__doc__
    assert not value.__doc__.startswith(f"{value.__name__}(")


def test_a_value_cannot_be_changed() -> None:
    node = Node(id="n1", url="http://h:1", kind="iri")
    with pytest.raises(dataclasses.FrozenInstanceError):
        cast(Any, node).weight = 1


def test_values_with_equal_parts_are_equal() -> None:
    one, other = (
        Inventory(
            nodes=(Node(id="n1", url="http://h:1", kind="iri", options={"a": 1}),),
            index=1,
            read_at=Instant(0),
        )
        for _ in range(2)
    )
    assert one == other


def test_no_two_nodes_share_their_options() -> None:
    first, second = (Node(id=name, url="http://h:1", kind="iri") for name in "ab")
    assert first.options is not second.options


def test_enum_values_are_spelt_as_in_the_api_and_the_registry() -> None:
    assert [intent.value for intent in Intent] == ["serve", "drain", "remove"]
    assert [status.value for status in Status] == ["up", "degraded", "down", "unknown"]


def test_a_plan_adds_before_it_deletes_and_reloads_before_all_else() -> None:
    order = list(ChangeKind)
    assert order[0] is ChangeKind.RELOAD
    assert order.index(ChangeKind.ADD) < order.index(ChangeKind.SET_STATE) < order.index(ChangeKind.DELETE)


@pytest.mark.parametrize(
    ("grants", "seconds"),
    [
        ({}, 2),
        ({"requests_per_second": 5}, 2),
        ({"price": 1}, 60),
        ({"requests_per_day": 864_000}, 11.8),
        ({"requests_per_month": 31 * 86_400}, 118),
        ({"requests_per_day": 864_000, "requests_per_month": 31 * 86_400}, 118),
        ({"requests_per_day": 1}, 6 * 3600),
    ],
)
def test_probes_take_a_small_part_of_the_smallest_quota(grants: dict[str, Any], seconds: float) -> None:
    assert probe_interval(Provider(**grants), Seconds(2.0)) == pytest.approx(seconds, rel=0.01)


def test_a_failed_probe_keeps_the_nodes_last_round_trip() -> None:
    measured = model.Observation(
        node_id="n", at=Instant(0), duration=Seconds(1), outcome=model.Reading(), round_trip=Seconds(0.3)
    )
    failure = model.Failure(kind=model.FailureKind.TIMEOUT, text="no response")
    failed = dataclasses.replace(measured, outcome=failure, round_trip=None)
    assert failed.after(failed.after(measured)).round_trip == 0.3
