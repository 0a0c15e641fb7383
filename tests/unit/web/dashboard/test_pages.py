"""What the pages show of a gateway to which much has happened, see `open_pages`."""

from __future__ import annotations

import fcntl
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

SEARCHES = (
    "good",
    "n00",
    "getTips",
    "addNeighbors",
    "attachToTangle",
    "198.51.100.1",
    "198.51.100.2",
    "told",
    "nobody",
)
PATHS = (
    "/", "/?problems=all", "/alerts", "/nodes", "/nodes?nodes=n00", "/nodes?status=drain", "/nodes?nodes-sort=-id", "/clients", "/policy", "/plan", "/events",
    "/cache", "/cluster", "/registrations", "/add", "/nodes/good", "/nodes/bad", "/nodes/drained", "/nodes/none",
    *(f"/search?q={text}" for text in SEARCHES),
)  # fmt: skip
Pages = dict[str, Any]


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Pages:
    """By role and path: the texts, links and rows of the tables. The workers of a run open the pages only once."""
    own = tmp_path_factory.getbasetemp()
    with ((own if worker_id == "master" else own.parent) / "pages.json").open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        if not (text := file.read()):
            file.write(text := open_pages(tmp_path_factory.mktemp("pages")))
    return json.loads(text)


def open_pages(place: Path) -> str:
    done = subprocess.run(
        [sys.executable, str(Path(__file__).with_name("open_pages.py")), str(place), *PATHS],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
        cwd=place,
    )
    assert done.returncode == 0, done.stderr
    assert "rror" not in done.stderr
    return done.stdout.splitlines()[-1]


def cells(page: Any, table: str, *names: str) -> list[list[Any]]:
    return [[row.get(name) for name in names] for row in page["rows"][table]]


def test_a_suspended_node_shows_its_owner_and_both_responses(pages: Pages) -> None:
    page = json.dumps(pages["viewer /nodes/drained"])
    assert "192.0.2.4 (suspended)" in page
    assert "its response        <b>false" in page
    assert "witness's response  correct" in page


def test_only_operators_can_change_something(pages: Pages) -> None:
    changing = {
        "Add a node",
        "Ban a client",
        "Ban 10 min",
        "Lift the ban",
        "Drain",
        "Serve",
        "Change",
        "Apply",
        "Probe",
        "Allow it",
    }
    offered = {path: sorted(changing & set(pages[f"operator {path}"]["texts"])) for path in PATHS}
    assert {path: words for path, words in offered.items() if words} == {
        "/nodes": ["Add a node"],
        "/nodes?nodes=n00": ["Add a node"],
        "/nodes?status=drain": ["Add a node"],
        "/nodes?nodes-sort=-id": ["Add a node"],
        "/clients": ["Ban a client"],
        "/policy": ["Apply"],
        "/add": ["Add a node", "Probe"],
        "/nodes/good": ["Change", "Drain"],
        "/nodes/bad": ["Change", "Drain"],
        "/nodes/drained": ["Change", "Serve"],
        "/search?q=good": ["Change"],
        "/search?q=attachToTangle": ["Allow it"],
        "/search?q=198.51.100.1": ["Ban 10 min"],
        "/search?q=198.51.100.2": ["Lift the ban"],
    }
    with_buttons = {table for path in PATHS for table in pages[f"operator {path}"]["buttons"]}
    assert with_buttons == {
        "Nodes",
        "Clients",
        "Bans",
        "Alerts",
        "Neighbours",
        "Silences",
        "Methods",
        "Waiting registrations",
        "Registrations",
    }
    for place, seen in pages.items():
        if place.startswith("operator"):
            continue
        assert seen["buttons"] == []
        assert changing & set(seen["texts"]) <= {"Add a node"}


def test_a_banned_client_can_only_be_unbanned_and_a_key_cannot_be_banned(pages: Pages) -> None:
    page = pages["operator /clients"]
    assert cells(page, "Clients", "client", "client_under", "told", "open", "act") == [
        ["198.51.100.2", "iri, banned until 2023-11-14 22:23:20", "no such method", "", None],
        ["key:wallet", "iri", "", "", None],
        ["198.51.100.1", "iri", "", "WebSockets 2", "Ban 10 min"],
    ]
    assert cells(page, "Bans", "client", "act") == [["198.51.100.2", "Lift"]]
    assert "Open now: WebSockets 2." in page["texts"]


def test_a_long_table_begins_with_the_worst_rows_and_follows_the_urls_query(pages: Pages) -> None:
    first, asked, drained = (pages[f"viewer /nodes{query}"] for query in ("", "?nodes=n00", "?status=drain"))
    assert cells(first, "Nodes", "id", "id_under", "height_text", "height_text_under", "height_text_old")[
        0
    ] == ["bad", "refused", "1,200,000", "10 min ago", True]
    assert "123 nodes, page 1 of 5" in first["texts"]
    assert first["disabled"] == ["Previous page of Nodes"]
    assert [row["id"] for row in asked["rows"]["Nodes"]] == [f"n{number:03}" for number in range(10)]
    assert asked["disabled"] == []
    assert cells(drained, "Nodes", "id", "state") == [["drained", "draining"]]
    assert pages["viewer /nodes?nodes-sort=-id"]["rows"]["Nodes"][0]["id"] == "n119"


def test_the_overview_leads_from_each_problem_to_where_it_can_be_ended(pages: Pages) -> None:
    page = pages["viewer /"]
    assert page["links"]["bad is down: refused"] == "/ui/nodes/bad"
    assert page["links"]["bad is down"] == "/ui/nodes/bad"  # the event
    assert pages["viewer /?problems=all"]["links"]["1 withheld: reload: panic: 2 of 3 are out"] == "/ui/plan"
    words = [
        "main",
        "iri · 1 of 123 nodes serving · cache hit rate 75%",
        "1 down",
        "120 unknown",
        "1 draining",
        "1 up",
    ]
    assert page["texts"][page["texts"].index("main") :][: len(words)] == words
    assert not {"No nodes yet", "No events yet.", "0 degraded"} & set(page["texts"])
    assert {"1 alert", "1 pending"} <= set(page["texts"]), "informational alerts are not counted"


def test_the_overview_lists_the_most_urgent_nodes_of_a_large_pool_and_links_to_the_others(
    pages: Pages,
) -> None:
    page = pages["viewer /"]
    rows = cells(page, "Nodes of pool main", "id", "state")
    assert rows == [["bad", "down"], *([f"n{number:03}", "unknown"] for number in range(7))]
    assert page["links"]["Show all 123 nodes of main"] == "/ui/nodes?nodes=main"
    assert page["texts"][page["texts"].index("Cache hit rate") :][1:3] == ["75%", "3 calls saved"]
    tile = page["texts"][page["texts"].index("Successful retries") :]
    assert tile[1:3] == ["1,201", "mostly after a node lagged"]


def test_the_overview_limits_pools_and_problems_and_begins_with_the_worst(pages: Pages) -> None:
    page = pages["viewer /"]
    whole = pages["viewer /?problems=all"]
    assert list(page["rows"]) == [f"Nodes of pool {name}" for name in ("main", "p0", "p1", "p2", "p3", "p4")]
    assert "Show the nodes of all 9 pools" in page["links"]
    assert page["texts"][page["texts"].index("critical") + 1] == "bad is down: refused"
    assert page["texts"].index("critical") < page["texts"].index("warning")
    count = whole["texts"].count("warning") + 1
    assert page["texts"].count("warning") + 1 == 4 < count
    assert page["links"][f"Show all {count} problems"] == "/ui/?problems=all"


def test_a_nodes_list_of_errors_says_which_errors_it_has(pages: Pages) -> None:
    assert "Latest HTTP errors sent to clients" in pages["viewer /nodes/bad"]["texts"]


def test_no_page_lists_an_alert_beside_its_event(pages: Pages) -> None:
    assert [text for text in pages["viewer /"]["texts"] if text.endswith("bad is down")] == ["bad is down"]
    merged = ["critical", "bad is down", "triggered the alert node-down"]
    assert cells(pages["viewer /nodes/bad"], "Events of the node", "severity", "text", "text_under") == [
        merged
    ]
    assert cells(pages["viewer /events"], "Events", "severity", "text", "text_under")[1:] == [merged]


def test_an_alert_can_be_silenced_once_and_a_silence_ended_where_it_was_made(pages: Pages) -> None:
    page = pages["operator /alerts"]
    assert cells(page, "Alerts", "about", "severity_under", "act") == [
        ["bad", "", "Silence"],
        ["good", "silenced until 2023-11-14 23:13:20", None],
        ["198.51.100.2", "", "Silence"],
    ]
    assert cells(page, "Silences", "reason", "act") == [["known", "End"], ["known; created on east", None]]
    assert "Not shown: 1 alert with the same cause as one of these." in page["texts"]
    assert any(text.startswith("No notification channel") for text in page["texts"])


def test_a_registration_is_decided_ended_or_over(pages: Pages) -> None:
    page = pages["operator /registrations"]
    columns = ("email", "act")
    assert cells(page, "Waiting registrations", *columns) == [["waiting@example.org", "Review"]]
    assert cells(page, "Registrations", *columns) == [
        ["active@example.org", "End"],
        ["left@example.org", None],
    ]
    assert "confirm to x@example.org: no" in page["texts"]
    assert "@example.org" not in json.dumps(pages["viewer /registrations"]), "owners are for operators"


def test_the_other_gateways_and_what_is_wrong_with_them_are_shown(pages: Pages) -> None:
    assert cells(pages["viewer /cluster"], "Gateways", "name", "state", "place", "text") == [
        ["east (this one)", "alive", "", ""],
        ["west", "gone", "192.0.2.1:80", "no heartbeat; a different policy of iri is active there"],
    ]


def test_a_policy_has_one_row_for_all_methods_that_it_does_not_list(pages: Pages) -> None:
    page = pages["operator /policy"]
    rows = cells(page, "Methods", "name", "open", "asked", "act")
    assert rows[:2] == [["all others", "closed", "2,000", None], ["getTips", "open", "1,000", "Close"]]
    assert ["addNeighbors", "closed", "0", None] in rows, "what steers a node is not opened by a click"
    assert cells(page, "Refusals by rule", "rule", "count", "reason") == [
        ["method-denied", "4,000", "no such method"]
    ]


def test_the_page_of_a_node_shows_its_traffic_events_and_methods(pages: Pages) -> None:
    good = pages["viewer /nodes/good"]
    bad = pages["viewer /nodes/bad"]
    columns = ("place", "state", "requests", "errors")
    assert cells(good, "Traffic by backend", *columns) == [["192.0.2.1:14265", "ready", "12,345", "6"]]
    assert cells(good, "Traffic by method", "method", "requests") == [["getNodeInfo", 1]]
    assert (good["rows"]["Events of the node"], bad["rows"]["Traffic by backend"]) == ([], [])
    assert cells(bad, "Events of the node", "text") == [["bad is down"]]
    assert "1,200,000, 10 min ago" in bad["texts"]
    assert any(text.startswith("There is no such node") for text in pages["viewer /nodes/none"]["texts"])


def test_a_search_finds_nodes_methods_clients_and_requests(pages: Pages) -> None:
    found = {text: set(pages[f"operator /search?q={text}"]["texts"]) for text in SEARCHES}
    assert {text for text in SEARCHES if "Nothing found" in found[text]} == {"nobody"}
    assert {text for text in SEARCHES if f"Latest errors of {text}" in found[text]} == {
        *SEARCHES[:1],
        *SEARCHES[2:7],
    }
    assert {"n000", "n009"} <= found["n00"]
    assert ("open" in found["getTips"], "closed" in found["addNeighbors"]) == (True, True)
    assert {"not banned", "0 of 1"} <= found["198.51.100.1"]
    assert {"banned", "by the operator until 2023-11-14 22:23:20"} <= found["198.51.100.2"]
    assert {"Outcome of this request", "refused", "All errors of 198.51.100.2"} <= found["told"]


def test_a_node_has_its_height_beside_that_of_its_pool_and_a_chart_of_one_line_has_no_legend(
    pages: Pages,
) -> None:
    charts = pages["viewer /nodes/good"]["charts"]
    height = charts["Height of the node, last hour"]
    latency = next(reversed(charts.values()))
    assert [(line["name"], line["data"][-1][1]) for line in height["series"]] == [
        ("pool", 1_234_657),
        ("this node", 1_234_567),
    ]
    assert (height["yAxis"]["min"], height["legend"], latency["legend"]) == (
        None,
        True,
        False,
    )
    fleet = pages["viewer /"]["charts"]["Nodes by status, last hour"]
    assert {line["name"]: line["data"][-1][1] for line in fleet["series"]} == {
        "up": 2,
        "degraded": 0,
        "down": 1,
        "unknown": 120,
    }
    assert fleet["yAxis"]["min"] == 0
