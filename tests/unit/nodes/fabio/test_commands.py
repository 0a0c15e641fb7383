"""Routes in the form of Fabio's API."""

from __future__ import annotations

from nodegate.nodes.fabio.commands import commands, rows
from nodegate.nodes.fabio.nodes import convert_instances
from nodegate.settings.fabio import FabioSettings
from support.dataplane.fabio_rig import instance

FOUND = convert_instances(
    [
        instance("web", "urlprefix-a.com/x weight=0.25 strip=/x", 'say "hi"', "blue", number=1, port=81),
        instance("web", "urlprefix-a.com/x proto=https", number=2, port=82),
        instance("any", "urlprefix-/", number=1, port=83, address="::1"),
    ],
    FabioSettings(),
)


def test_rows_stand_in_fabios_order_with_shares_of_those_who_serve() -> None:
    listed = rows(FOUND.routes)
    assert [(row.src, row.dst, row.weight) for row in listed] == [
        ("/", "http://[::1]:83/", 1.0),
        ("a.com/x", "https://127.0.0.1:82", 0.75),
        ("a.com/x", "http://127.0.0.1:81/", 0.25),
    ]
    assert (listed[2].opts, listed[2].tags, listed[2].cmd) == ("strip=/x", ['say "hi"', "blue"], "route add")
    assert "tags" not in listed[0].model_dump(exclude_none=True)
    alone = rows(FOUND.routes, excluded=["web-1"])
    assert (alone[1].dst, alone[1].weight) == ("https://127.0.0.1:82", 1.0)


def test_commands_say_what_was_registered() -> None:
    assert commands(FOUND.routes).splitlines() == [
        "route add web a.com/x https://127.0.0.1:82",
        'route add web a.com/x http://127.0.0.1:81/ weight 0.2500 tags "say \'hi\',blue" opts "strip=/x"',
        "route add any / http://[::1]:83/",
    ]
    assert commands(()) == "\n"


def test_a_redirect_is_listed_by_where_it_leads() -> None:
    found = convert_instances(
        [instance("web", "urlprefix-a.com/ redirect=301,https://b.com$path strip=/x flag")], FabioSettings()
    )
    (row,) = rows(found.routes)
    assert (row.dst, row.opts) == ("https://b.com$path", "flag= redirect=301 strip=/x")


def test_a_node_that_gets_no_requests_is_a_row_and_no_command() -> None:
    tags = ("urlprefix-/ weight=1", "urlprefix-/")
    found = convert_instances(
        [instance("web", tag, number=number) for number, tag in enumerate(tags)], FabioSettings()
    )
    assert sorted(row.weight for row in rows(found.routes)) == [0.0, 1.0]
    assert commands(found.routes).count("route add") == 1
