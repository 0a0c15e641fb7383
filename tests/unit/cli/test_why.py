"""How `nodegate why` prints a request's details; test_clients.py tests where it gets them."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.cli.why import _facts
from nodegate.views.attempts import Attempt
from nodegate.views.why import Explanation, Stretch, Termination

NOTHING = dict.fromkeys(Explanation.model_fields) | dict.fromkeys(
    ("times", "attempts", "batch", "same_trace", "advice"), ()
)
WAIT = (Stretch(name="queue", ms=2), Stretch(name="node", ms=5))


def extra_fields(**known: Any) -> dict[str, object]:
    """The fields that are printed besides the request, its calls and its outcome."""
    facts = _facts(Explanation.model_construct(**NOTHING | known))
    return {
        name.strip(): value for name, value in facts.items() if name not in {"request", "asked", "outcome"}
    }


@pytest.mark.parametrize(
    ("known", "words"),
    [
        ({}, {}),
        ({"total_ms": 7, "times": WAIT}, {"time": "7 ms: queue 2 ms, node 5 ms"}),
        ({"total_ms": 0}, {"time": "0 ms"}),
        ({"times": WAIT}, {"time": "queue 2 ms, node 5 ms"}),
        ({"retries": 0}, {}),
        ({"retries": 2}, {"tries": 3}),
        ({"retries": 1, "attempts": (Attempt(node="a", reason=None, text="one"),)}, {"attempts": "1. one"}),
        ({"node": "a"}, {"node": "a"}),
        ({"node": "a", "alias": "b"}, {"node": "a, to clients b"}),
        ({"batch": ("one",)}, {"in its batch": "one"}),
        ({"batch": ("one",), "websocket": "x"}, {"in its WebSocket": "one"}),
        ({"trace": "ab", "same_trace": ("one",)}, {"trace": "ab", "in its trace": "one"}),
        ({"advice": ("wait",)}, {"what to do": "wait"}),
        ({"termination": Termination.model_construct(code="SH", text="it closed")}, {"ended": "it closed (SH)"}),
    ],
)  # fmt: skip
def test_only_known_fields_are_printed(known: dict[str, Any], words: dict[str, object]) -> None:
    assert extra_fields(**known) == words
