from __future__ import annotations

from nodegate.haproxy.protocol.silence import NodeActivity, parse_activity, silent_nodes

COLUMNS = "pxname svname scur stot type cookie hrsp_1xx hrsp_2xx hrsp_3xx hrsp_4xx hrsp_5xx hrsp_other last"


def stat(*rows: str) -> str:
    return "\n".join(["# " + ",".join(COLUMNS.split()), *(",".join(row.split()) for row in rows)]) + "\n"


def test_the_work_of_a_node_is_that_of_all_its_servers_but_for_websockets() -> None:
    reply = stat(
        "pool_main n.example:80 2 10 2 plain//a 0 5 0 1 1 0 -",
        "pool_main:heavy n.example:80 1 3 2 plain//a 0 2 0 0 0 0 -",
        "pool_main:upgrade n.example:80 7 7 2 plain//a 7 0 0 0 0 0 -",
        "pool_main b 0 1 2 plain 0 1 0 0 0 0 -",
        "registration page 1 1 2 - 0 0 0 0 0 0 -",
    )
    assert parse_activity(reply) == {
        "a": NodeActivity(requests=13, responses=9, in_flight=3),
        "b": NodeActivity(requests=1, responses=1),
    }


def test_only_a_node_that_had_requests_all_the_time_and_answered_none_is_silent() -> None:
    before = {
        "hangs": NodeActivity(requests=5, responses=4, in_flight=1),
        "answers": NodeActivity(requests=5, responses=4, in_flight=1),
        "idle": NodeActivity(requests=5, responses=5),
        "just-asked": NodeActivity(requests=5, responses=5),
    }
    now = {
        "hangs": NodeActivity(requests=9, responses=4, in_flight=5),
        "answers": NodeActivity(requests=9, responses=5, in_flight=4),
        "idle": NodeActivity(requests=5, responses=5),
        "just-asked": NodeActivity(requests=6, responses=5, in_flight=1),
        "new": NodeActivity(requests=1, in_flight=1),
    }
    assert silent_nodes(before, now, {}) == ["hangs"]


def test_one_long_call_is_looked_into_once_and_again_when_more_requests_wait() -> None:
    one = NodeActivity(requests=5, responses=4, in_flight=1)
    more = NodeActivity(requests=6, responses=4, in_flight=2)
    assert silent_nodes({"a": one}, {"a": one}, {}) == ["a"]
    assert silent_nodes({"a": one}, {"a": one}, {"a": 5}) == []
    assert silent_nodes({"a": one}, {"a": more}, {"a": 5}) == []
    assert silent_nodes({"a": more}, {"a": more}, {"a": 5}) == ["a"]
