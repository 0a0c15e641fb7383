"""A kind's probe of a node, which is replayed from the start with all responses so far."""

from __future__ import annotations

import pytest

from nodegate.errors import Malformed
from nodegate.kinds.adapter import Conversation, KindAdapter, ProbeResult
from nodegate.model import Answer, Node, Question, Reading, Seconds

NODE = Node(id="n", url="http://192.0.2.1", kind="talker")
FIRST, LEFT, RIGHT = (Question(method="GET", path=path) for path in ("/", "/left", "/right"))


class Talker(KindAdapter):
    kind = "talker"

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        (first,) = yield (FIRST,)
        if first.status != 200:
            raise Malformed("no")
        rest = yield (LEFT, RIGHT)
        return ProbeResult(Reading(height=sum(len(answer.body) for answer in rest)))


def answered(*bodies: bytes, status: int = 200) -> tuple[Answer, ...]:
    return tuple(Answer(status=status, body=body, duration=Seconds(0.1)) for body in bodies)


def test_each_response_leads_to_the_remaining_requests() -> None:
    talker = Talker()
    asked = [talker.ask(NODE, answered(*[b"x"] * count)) for count in range(4)]
    assert asked == [(FIRST,), (LEFT, RIGHT), (RIGHT,), ()]
    assert talker.read(NODE, answered(b"x", b"yy", b"zzz")).height == 5


def test_a_probe_stops_after_an_unreadable_response() -> None:
    refused = answered(b"", status=500)
    assert Talker().ask(NODE, refused) == ()
    with pytest.raises(Malformed, match="no"):
        Talker().read(NODE, refused)


def test_a_missing_response_counts_as_empty_unless_all_are_missing() -> None:
    assert Talker().read(NODE, answered(b"x", b"yy")).height == 2
    with pytest.raises(Malformed, match="no response"):
        Talker().read(NODE, ())
