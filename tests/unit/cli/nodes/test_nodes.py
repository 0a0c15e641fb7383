from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any

import pytest

from nodegate.base.text.formats import RETRY_CAUSES
from nodegate.cli.nodes import parse_options
from nodegate.cli.shared.client import AdminClient
from nodegate.errors import BadDocument
from nodegate.model import (
    DeprioritisedReason,
    Intent,
    Provider,
    Seconds,
    ServerState,
    ServerTraffic,
    Source,
    Status,
    Usage,
)
from nodegate.model.call_stats import Rescues, RetryReason
from nodegate.views.calls import failed_attempts
from nodegate.views.models import NodeDetail
from support import until_sync
from support.daemon.daemon_double import Command, DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server

pytestmark = pytest.mark.usefixtures("state")
ROW = [
    "id",
    "url",
    "kind",
    "pool",
    "intent",
    "status",
    "reasons",
    "height",
    "lag",
    "latency_ms",
    "since",
    "source",
]


def after(daemon: DaemonDouble, seen: Callable[[], bool], then: Callable[[], None]) -> threading.Thread:
    """Do `then()` as soon as `seen()` is true, beside the command that waits."""

    def work() -> None:
        until_sync(seen)
        then()
        daemon.refresh()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def test_the_list_shows_each_node_with_its_status_and_the_reasons(daemon: DaemonDouble, command: Command):
    daemon.traffic["a"] = ServerTraffic(requests=1234)
    daemon.add(an_iri("a"), a_verdict("a", height=98765, lag=0, latency=Seconds(0.0123)), a_server("a"))
    daemon.add(
        an_iri("b", intent=Intent.DRAIN), a_verdict("b", Status.DOWN, reasons=("3 of 3 failures: refused",))
    )
    done = command("nodes", "list")
    assert done.code == 0
    head, first, second = done.out.splitlines()
    assert head.split() == [
        "ID",
        "POOL",
        "KIND",
        "STATUS",
        "HEIGHT",
        "LAG",
        "LATENCY",
        "REQUESTS",
        "SINCE",
        "REASONS",
    ]
    assert first.split()[:7] == ["a", "main", "iri", "up", "98,765", "0", "12.3"]
    assert "1,234" in first
    assert "down (drain)" in second
    assert "3 of 3 failures: refused" in second


def test_provider_nodes_show_their_calls_quotas_and_costs(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("own"), a_verdict("own"))
    assert "COST" not in command("nodes", "list").out
    assert "no node has a provider" in command("nodes", "costs").err
    provider = Provider(requests_per_day=100_000, requests_per_month=10**6, price=Decimal(50), currency="EUR")
    today = int(daemon.clock.now() // 86_400)
    whole, calls = (Usage(day=today, today=count, this_month=930_000) for count in (9_000, 8_000))
    daemon.facts = {"usage": {"paid": whole, "paid/eth_call": calls}}
    daemon.add(an_iri("paid", provider=provider), a_verdict("paid"))
    assert re.search(r"^paid .* 7% +46.50 EUR ", command("nodes", "list").out, re.MULTILINE)
    assert "91,000 of 100,000 a day, 70,000 of 1,000,000 a month" in command("nodes", "show", "paid").out
    assert command("nodes", "costs").out.split("\n")[1].split()[:5] == [
        "paid",
        "9,000",
        "930,000",
        "0.45",
        "EUR",
    ]
    assert re.search(r"paid +eth_call +8,000 +930,000 +0.40 EUR", command("nodes", "costs", "paid").out)
    (row,) = json.loads(command("nodes", "costs", "--json").out)["nodes"]
    assert (row["id"], row["cost_today"], row["methods"][0]["cost_today"]) == ("paid", "0.45", "0.4")
    assert command("nodes", "costs", "own").code == 6


def test_the_list_as_json_has_the_promised_fields(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"), a_verdict("a"))
    document = json.loads(command("nodes", "list", "--json").out)
    assert list(document) == ["nodes"]
    assert list(document["nodes"][0])[: len(ROW)] == ROW


def test_the_list_can_be_narrowed(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"), a_verdict("a"))
    daemon.add(an_iri("b", pool="eth", kind="evm"), a_verdict("b", Status.DOWN))

    def ids(*options: str) -> list[str]:
        return [row["id"] for row in json.loads(command("nodes", "list", "--json", *options).out)["nodes"]]

    assert ids("--pool", "eth") == ids("--kind", "evm") == ids("--status", "down") == ["b"]
    assert ids("--pool", "main", "--status", "down") == []


def test_an_empty_list_suggests_adding_a_node(command: Command):
    done = command("nodes", "list")
    assert (done.code, done.out) == (0, "")
    assert "nodegate nodes add" in done.err


def test_no_node_like_that_is_not_taken_for_no_nodes(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"), a_verdict("a"))
    done = command("nodes", "list", "--pool", "eth")
    assert (done.code, done.out) == (0, "")
    assert "no node matches" in done.err
    assert "nodes add" not in done.err


def test_a_nodes_text_cannot_move_the_cursor_or_be_taken_for_markup(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"), a_verdict("a", Status.DOWN, reasons=("\x1b[2J[bold]gone[/bold]\nx",)))
    out = command("nodes", "list").out
    assert "\x1b" not in out
    assert "[bold]gone[/bold]" in out


def test_one_node_is_shown_in_full(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a", options={"check_exposed": True}), a_verdict("a"), a_server("a"))
    done = command("nodes", "show", "a")
    assert done.code == 0
    assert "http://192.0.2.1:14265" in done.out
    assert "check_exposed=True" in done.out
    assert "192.0.2.1:14265, ready, weight 100" in done.out
    assert json.loads(command("nodes", "show", "a", "--json").out)["servers"][0]["state"] == "ready"


def test_a_node_that_does_not_exist_exits_as_not_found(command: Command):
    for arguments in (
        ("show", "x"),
        ("drain", "x"),
        ("serve", "x"),
        ("remove", "x"),
        ("remove", "x", "--now"),
    ):
        done = command("nodes", *arguments)
        assert (done.code, done.out) == (6, "")
        assert done.err == "nodegate: there is no node 'x'\n"


def test_a_node_is_added_with_all_its_options(daemon: DaemonDouble, command: Command):
    done = command(
        "nodes",
        "add",
        "https://node.example:443",
        "--kind",
        "iri",
        "--pool",
        "old",
        "--id",
        "n1",
        "--weight",
        "5",
        "--maxconn",
        "9",
        "--no-tls-verify",
        "--option",
        "check_exposed=true",
    )
    assert (done.code, done.out) == (0, "")
    assert "n1 is added" in done.err
    assert daemon.registry.nodes["n1"] == an_iri(
        "n1",
        url="https://node.example:443",
        pool="old",
        weight=5,
        maxconn=9,
        tls_verify=False,
        options={"check_exposed": True},
        version=1,
    )


def test_faults_of_an_added_node_are_named_by_field_and_exit_as_bad_document(
    daemon: DaemonDouble, command: Command
):
    done = command("nodes", "add", "http://192.0.2.1/x#y", "--kind", "irc", "--option", "a=b")
    assert done.code == 3
    assert "url" in done.err
    assert daemon.registry.nodes == {}
    wrong = command("nodes", "add", "http://192.0.2.1", "--kind", "irc")
    assert wrong.code == 3
    assert "'irc' is not a kind of node; known: beacon, bitcoin, " in wrong.err
    assert len(wrong.err.splitlines()) == 1


def test_a_taken_id_exits_as_conflict(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("n1"))
    assert command("nodes", "add", "http://192.0.2.9", "--kind", "iri", "--id", "n1").code == 7


def test_a_second_node_with_the_same_address_in_a_pool_prints_a_warning(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    daemon.add(an_iri("a", url="http://192.0.2.9:80"))
    warning = "a and b have the same address in pool main: it gets the requests of 2 nodes\n"
    done = command("nodes", "add", "http://192.0.2.9/", "--kind", "iri", "--id", "b")
    assert (done.code, done.out, done.err) == (0, "", warning + "b is added\n")
    done = command("nodes", "add", "http://192.0.2.9", "--kind", "iri", "--id", "c", "--pool", "old")
    assert (done.code, done.err) == (0, "c is added\n")
    command("nodes", "remove", "b", "--now")
    assert command("nodes", "set", "c", "--pool", "main").err.startswith(warning.replace("b", "c", 1))
    command("nodes", "remove", "c", "--now")
    file = tmp_path / "nodes.csv"
    file.write_text("id,url,kind\na,http://192.0.2.9:80,iri\nb,http://192.0.2.9:80,iri\n")
    for options, outcome in (["--dry-run"], 0), ([], 0), ([], 1):
        done = command("nodes", "import", str(file), *options)
        assert done.code == 0
        assert done.err == ("2 unchanged\n" if outcome else warning + "1 added, 1 unchanged\n")


def test_add_can_wait_until_the_node_serves(daemon: DaemonDouble, command: Command):
    def heal() -> None:
        daemon.verdicts["n1"] = a_verdict("n1")
        daemon.servers["n1"] = a_server("n1")

    helper = after(daemon, lambda: "n1" in daemon.registry.nodes, heal)
    done = command("nodes", "add", "http://192.0.2.9", "--kind", "iri", "--id", "n1", "--wait", "--json")
    helper.join(5)
    assert done.code == 0
    assert json.loads(done.out)["serving"] is True


def test_status_and_the_list_name_why_nodes_are_deprioritised(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("near"), a_verdict("near"), a_server("near"))
    assert "deprioritised" not in command("status").out
    reasons = {"busy": DeprioritisedReason.SLOW} | {
        f"far{n:02}": DeprioritisedReason.DISTANT for n in range(12)
    }
    for name, reason in reasons.items():
        daemon.add(an_iri(name), a_verdict(name, deprioritised=reason), a_server(name, weight=1))

    status = command("status")
    shown = " ".join(status.out.split())
    assert status.code == 0
    assert "note: deprioritised in pool main (slow): busy" in shown
    assert [line.split()[:1] for line in status.out.splitlines()].count(["main"]) == 1
    assert "far09 and 2 more" in shown
    [pool] = json.loads(command("status", "--json").out)["pools"]
    assert (pool["up"], pool["serving"]) == (14, 14)
    assert [(row["reason"], row["count"]) for row in pool["deprioritised"]] == [("distant", 12), ("slow", 1)]
    rows = json.loads(command("nodes", "list", "--json").out)["nodes"]
    assert {row["id"]: row["deprioritised"] for row in rows} == {"near": None, **reasons}


def test_rescued_calls_are_shown_for_the_gateway_its_pools_and_a_node(daemon: DaemonDouble, command: Command):
    by_pool = {"main": {RetryReason.FAILED: 1, RetryReason.BEHIND: 1200}, "old": {RetryReason.FAILED: 2}}
    daemon.facts = {"rescues": Rescues(by_pool=by_pool, by_node={"a": {RetryReason.FAILED: 1}})}
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a"))
    shown = " ".join(command("status").out.split())
    assert (
        "1,203 calls succeeded on a retry (1,200 after a node lagged, 3 after a node gave no response)"
        in shown
    )
    [pool] = json.loads(command("status", "--json").out)["pools"]
    assert pool["rescued"] == {"total": 1201, "reasons": {"behind": 1200, "failed": 1}}
    assert (
        "1 call succeeded on a retry (1 after a node gave no response)" in command("nodes", "show", "a").out
    )


def test_failed_attempts_are_summed_over_lanes_and_name_the_worst_nodes():
    errors = {
        ("pool_main", "a"): 1,
        ("pool_main", "b"): 2,
        ("pool_main:heavy", "b"): 3,
        ("pool_main", "c"): 0,
    }
    traffic = {key: ServerTraffic(requests=9, errors=count, sessions=0) for key, count in errors.items()}
    assert failed_attempts(traffic).text == "5 at b, 1 at a"
    assert failed_attempts(traffic, limit=1).text == "5 at b, 1 at other nodes"
    assert failed_attempts({}).text == "none"


def test_every_reason_for_a_retry_has_words():
    assert set(RETRY_CAUSES) == set(RetryReason)


def test_an_add_that_times_out_reports_the_nodes_status(daemon: DaemonDouble, command: Command):
    daemon.verdicts["n1"] = a_verdict("n1", Status.DOWN, reasons=("connection refused",))
    done = command(
        "nodes", "add", "http://192.0.2.9", "--kind", "iri", "--id", "n1", "--wait", "--timeout", "1"
    )
    assert done.code == 4
    assert "n1 does not serve after 1 s; it is down: connection refused" in done.err
    assert "n1" in daemon.registry.nodes


def test_drain_waits_for_the_last_request_and_serve_takes_it_back(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a", sessions=1))

    def finish() -> None:
        with daemon.lock:
            daemon.servers["a"] = a_server("a", state=ServerState.DRAIN, sessions=0)

    helper = after(daemon, lambda: daemon.registry.nodes["a"].intent is Intent.DRAIN, finish)
    done = command("nodes", "drain", "a", "--wait")
    helper.join(5)
    assert done.code == 0
    assert "a is drained" in done.err
    assert command("nodes", "serve", "a").code == 0
    assert daemon.registry.nodes["a"].intent is Intent.SERVE


@pytest.mark.parametrize("change", ["remove", "drain", "serve", "set --weight=5"])
def test_nothing_is_changed_when_one_of_several_nodes_is_not_there(
    daemon: DaemonDouble, command: Command, change: str
):
    daemon.add(an_iri("eu-1"))
    before = dict(daemon.registry.nodes)
    done = command("nodes", *change.split(), "eu-1", "EU-1", "http://192.0.2.1:14265")
    assert done.code == 6
    assert done.err.splitlines() == [
        "nodegate: there is no node 'EU-1'; did you mean 'eu-1'?",
        "nodegate: there is no node 'http://192.0.2.1:14265'; did you mean 'eu-1'?",
    ]
    assert daemon.registry.nodes == before


def test_a_failure_midway_reports_which_nodes_are_done(daemon: DaemonDouble, command: Command):
    for name in "abc":
        daemon.add(an_iri(name))

    def lose() -> None:
        daemon.registry.lost = "the disk is full"

    daemon.registry.rivals = [lambda: None, lose]
    done = command("nodes", "remove", "a", "b", "c")
    assert done.code == 4
    assert done.err.splitlines() == ["done: a, b; not done: c", "nodegate: the disk is full"]


def test_a_node_that_the_gateway_has_not_seen_yet_can_be_changed(daemon: DaemonDouble, command: Command):
    daemon.registry.store(an_iri("a"))
    assert command("nodes", "drain", "a").code == 0
    assert daemon.registry.nodes["a"].intent is Intent.DRAIN


def test_taking_the_last_node_from_a_pool_prints_a_warning(daemon: DaemonDouble, command: Command):
    for name in "ab":
        daemon.add(an_iri(name), a_verdict(name), a_server(name))
    warning = "no other node of pool main serves: its clients will get errors\n"
    assert command("nodes", "drain", "a").err == "a is draining\n"
    assert command("nodes", "drain", "b").err == f"{warning}b is draining\n"


def test_several_nodes_are_drained_at_once(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"))
    daemon.add(an_iri("b"))
    assert command("nodes", "drain", "a", "b").code == 0
    assert {node.intent for node in daemon.registry.nodes.values()} == {Intent.DRAIN}


def test_weight_and_bounds_of_nodes_are_set_and_the_rest_stays(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a", weight=100, maxconn=7))
    daemon.add(an_iri("b", weight=50))
    done = command("nodes", "set", "a", "b", "--weight", "0")
    assert (done.code, "a has weight 0 now" in done.err) == (0, True)
    assert {(node.id, node.weight, node.maxconn) for node in daemon.registry.nodes.values()} == {
        ("a", 0, 7),
        ("b", 0, None),
    }
    assert json.loads(command("nodes", "set", "a", "--maxconn", "0", "--json").out)["id"] == "a"
    assert daemon.registry.nodes["a"].maxconn is None
    done = command("nodes", "set", "a")
    assert (done.code, "--weight, --maxconn, --pool, --tier, --label, --key or --header" in done.err) == (
        3,
        True,
    )


def test_remove_drains_first_and_now_forgets(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"))
    assert command("nodes", "remove", "a").code == 0
    assert daemon.registry.nodes["a"].intent is Intent.REMOVE
    done = command("nodes", "remove", "a", "--now", "--json")
    assert json.loads(done.out) == {"removed": ["a"]}
    assert daemon.registry.nodes == {}


def test_remove_can_wait_until_the_node_is_forgotten(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"))
    helper = after(
        daemon, lambda: daemon.registry.nodes["a"].intent is Intent.REMOVE, daemon.registry.nodes.clear
    )
    assert command("nodes", "remove", "a", "--wait").code == 0
    helper.join(5)


def test_a_drain_that_times_out_reports_the_requests_still_in_flight(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("b"), a_verdict("b"), a_server("b", state=ServerState.DRAIN, sessions=3))
    daemon.websockets["b"] = 2
    daemon.refresh()
    late = command("nodes", "remove", "b", "--wait", "--timeout", "0.3")
    assert late.code == 4
    assert "b is not gone after 0.3 s; it has 1 request and 2 long-lived requests in flight" in late.err
    late = command("nodes", "drain", "b", "--wait", "--timeout", "0.3")
    assert "b is not drained after 0.3 s; it has 1 request and 2 long-lived requests in flight" in late.err


@pytest.mark.parametrize(
    ("source", "where"), [(Source.FILE, "nodegate.toml"), (Source.SERVICE, "deregister it there")]
)
def test_a_node_that_is_declared_elsewhere_is_not_removed_nor_are_those_named_with_it(
    daemon: DaemonDouble, command: Command, source: Source, where: str
):
    daemon.add(an_iri("own"))
    daemon.add(an_iri("a", source=source))
    done = command("nodes", "remove", "own", "a")
    assert done.code == 5
    assert where in done.err
    assert daemon.registry.nodes["own"].intent is Intent.SERVE


def test_an_empty_id_is_not_found(daemon: DaemonDouble, command: Command):
    for words in (("nodes", "drain", ""), ("nodes", "show", "")):
        done = command(*words)
        assert (done.code, "there is no node ''" in done.err) == (6, True)


def test_a_concurrent_change_of_a_provider_is_not_overwritten(
    daemon: DaemonDouble, command: Command, monkeypatch: pytest.MonkeyPatch
):
    daemon.add(an_iri("paid", provider=Provider(price=Decimal(50))))
    revise = AdminClient.revise

    def late(client: AdminClient, node_id: str, *args: Any, **options: Any) -> NodeDetail:
        revise(client, node_id, {"provider": {"price": "70"}})
        return revise(client, node_id, *args, **options)

    monkeypatch.setattr(AdminClient, "revise", late)
    assert command("nodes", "set", "paid", "--requests-per-day", "1000").code == 7
    assert daemon.registry.nodes["paid"].provider == Provider(price=Decimal(70))


@pytest.mark.parametrize(
    ("word", "value"),
    [
        ("a=1", 1),
        ("a=-2", -2),
        ("a=true", True),
        ("a=false", False),
        ("a=007", "007"),
        ("a=x=y", "x=y"),
        ("a=", ""),
    ],
)
def test_options_keep_their_type(word: str, value: object):
    options = parse_options([word])
    assert options == {"a": value}
    assert type(options["a"]) is type(value)


@pytest.mark.parametrize("word", ["a", "=b", ""])
def test_an_option_without_a_value_is_refused(word: str):
    with pytest.raises(BadDocument, match="KEY=VALUE"):
        parse_options([word])


EXPORTED = ["json", "toml"]


@pytest.mark.parametrize("form", EXPORTED)
def test_export_and_import_round_trip(daemon: DaemonDouble, command: Command, tmp_path: Path, form: str):
    daemon.add(an_iri("a", weight=3, options={"check_exposed": True}, intent=Intent.DRAIN))
    daemon.add(an_iri("b", pool="eth", kind="evm", maxconn=4, tls_verify=False))
    before = dict(daemon.registry.nodes)
    file = tmp_path / f"nodes.{form}"
    assert command("nodes", "export", "--output", str(file)).code == 0
    assert command("nodes", "import", str(file)).err == "2 unchanged\n"
    daemon.registry.nodes.clear()
    daemon.refresh()
    done = command("nodes", "import", str(file), "--json")
    shown = json.loads(done.out)
    assert [row["outcome"] for row in shown.pop("nodes")] == ["added", "added"]
    assert shown == {
        "added": 2,
        "updated": 0,
        "unchanged": 0,
        "differs": 0,
        "failed": {},
        "left": [],
        "left_out": [],
    }
    assert {node.id: replace(node, version=0) for node in daemon.registry.nodes.values()} == {
        node.id: replace(node, version=0) for node in before.values()
    }


def test_import_reads_the_output_of_export_from_stdin(
    daemon: DaemonDouble, command: Command, monkeypatch: pytest.MonkeyPatch
):
    daemon.add(an_iri("a", weight=3))
    printed = [command("nodes", "export").out, command("nodes", "list", "--json").out]
    for text in printed:
        daemon.registry.nodes.clear()
        daemon.refresh()
        monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(text.encode())))
        assert command("nodes", "import", "-").err.endswith("1 added\n")
        assert daemon.registry.nodes["a"].weight == 3


def test_import_resolves_the_includes_and_variables_of_another_gateway(
    daemon: DaemonDouble, command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    file = tmp_path / "dshackle.yaml"
    file.write_text("host: 0.0.0.0\nport: 2449\ncluster: {include: a.yaml}\n")
    (tmp_path / "a.yaml").write_text(
        "upstreams:\n- {id: a, connection: {ethereum: {rpc: {url: '${A_URL}'}}}}\n"
    )
    monkeypatch.setenv("A_URL", "https://rpc.example.org/correcthorsestable")
    for options in (["--dry-run"], ["--json"]):
        done = command("nodes", "import", str(file), *options)
        assert done.code == 0
        assert "https://rpc.example.org/{key}" in done.out
        assert "horse" not in done.out + done.err
    monkeypatch.delenv("A_URL")
    done = command("nodes", "import", str(file), "--update")
    assert done.code == 3
    assert "A_URL" in done.err
    assert [(node.id, node.key) for node in daemon.registry.nodes.values()] == [("a", "correcthorsestable")]


def test_export_writes_json_to_standard_output(daemon: DaemonDouble, command: Command):
    daemon.add(an_iri("a"))
    assert json.loads(command("nodes", "export").out)["nodes"][0]["id"] == "a"
    assert command("nodes", "export", "--format", "plain").out == "iri http://192.0.2.1:14265\n"


def test_the_consul_export_omits_nodes_that_are_leaving_and_reports_them(
    daemon: DaemonDouble, command: Command
):
    for name, intent in (("a", Intent.SERVE), ("b", Intent.DRAIN), ("c", Intent.REMOVE)):
        daemon.add(an_iri(name, intent=intent))
    done = command("nodes", "export", "--to", "consul-json")
    assert [service["id"] for service in json.loads(done.out)["services"]] == ["a", "b"]
    assert done.err.splitlines() == [
        "b: its intent is drain; Consul cannot represent it",
        "c: its intent is remove; it is left out",
    ]
    assert "'json' is not consul-json" in command("nodes", "export", "--to", "json").err


def test_import_changes_existing_nodes_only_with_the_update_option(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    daemon.add(an_iri("192.0.2.1-14265", weight=3))
    file = tmp_path / "nodes.toml"
    file.write_text('[[nodes]]\nurl = "http://192.0.2.1:14265"\nkind = "iri"\nweight = 9\n')
    done = command("nodes", "import", str(file))
    assert done.code == 0
    assert done.err.startswith("1 differs\n")
    assert daemon.registry.nodes["192.0.2.1-14265"].weight == 3
    assert command("nodes", "import", str(file), "--update", "--dry-run").err == "1 updated\n"
    assert daemon.registry.nodes["192.0.2.1-14265"].weight == 3
    assert command("nodes", "import", str(file), "--update").err == "1 updated\n"
    assert daemon.registry.nodes["192.0.2.1-14265"].weight == 9


def test_a_file_with_faults_is_imported_not_at_all(daemon: DaemonDouble, command: Command, tmp_path: Path):
    file = tmp_path / "nodes.toml"
    file.write_text(
        '[[nodes]]\nurl = "http://192.0.2.1"\nkind = "iri"\n\n[[nodes]]\nurl = "x"\nkind = "iri"\n'
    )
    done = command("nodes", "import", str(file))
    assert done.code == 3
    assert f"{file}:6: nodes[1].url" in done.err
    assert daemon.registry.nodes == {}


def test_one_node_that_the_daemon_refuses_stops_the_list_and_is_named_with_its_line(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    file = tmp_path / "nodes"
    file.write_text(
        "iri http://192.0.2.1:14265\n# new\nevm http://192.0.2.2:8545\niri http://192.0.2.3:14265\n"
    )
    done = command("nodes", "import", str(file))
    assert done.code == 3
    assert f"{file}:3: nodes[1].kind: pool 'main' holds iri nodes, this one is evm" in done.err
    assert daemon.registry.nodes == {}


def test_a_list_with_pinned_addresses_is_unchanged_the_second_time(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    file = tmp_path / "nodes.json"
    file.write_text(
        '{"nodes":[{"id":"p","url":"http://localhost:26104","kind":"iri","address":"127.0.0.1"}]}'
    )
    assert command("nodes", "import", str(file)).err == "1 added\n"
    assert command("nodes", "import", str(file)).err == "1 unchanged\n"
    assert json.loads(command("nodes", "export").out)["nodes"][0]["address"] == "127.0.0.1"


def test_a_dry_run_lists_the_nodes_that_would_be_added_or_skipped(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    daemon.add(an_iri("eu-1", weight=5))
    file = tmp_path / "nodes.csv"
    file.write_text(
        "Name;URL;Weight;Stadt\neu-1;http://192.0.2.1:14265;9;Zürich\neu-2;http://192.0.2.2:14265;;\n",
        "cp1252",
    )
    done = command("nodes", "import", str(file), "--kind", "iri", "--update", "--dry-run")
    assert [line.split() for line in done.out.splitlines()] == [
        ["ID", "URL", "POOL", "KIND", "OUTCOME", "CHANGES"],
        ["eu-1", "http://192.0.2.1:14265", "main", "iri", "updated", "weight"],
        ["eu-2", "http://192.0.2.2:14265", "main", "iri", "added", "-"],
    ]
    assert done.err == "ignored, because nodes have no such fields: Stadt\n1 added, 1 updated\n"
    shown = json.loads(command("nodes", "import", str(file), "--kind", "iri", "--dry-run", "--json").out)
    assert [row["outcome"] for row in shown["nodes"]] == ["differs", "added"]
    assert daemon.registry.nodes["eu-1"].weight == 5


def test_a_table_in_windows_1252_is_imported_like_one_in_utf_8(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    file = tmp_path / "nodes.csv"
    table = "name;url;enabled;requests_per_day;price\na;http://192.0.2.1:8545;sí;100\xa0000;12,50 €\n"
    exports = []
    for encoding in ("cp1252", "utf-8"):
        file.write_text(table, encoding)
        done = command("nodes", "import", str(file), "--kind", "evm", "--update")
        assert done.code == 0, done.err
        exports.append(command("nodes", "export", "--format", "json").out)
    assert exports[0] == exports[1]
    assert "100000" in exports[0]
    assert "12.5" in exports[0]
    assert daemon.registry.nodes["a"].provider.currency == "€"


def test_an_exported_file_is_replaced_whole_and_keeps_its_mode(
    daemon: DaemonDouble, command: Command, tmp_path: Path
):
    daemon.add(an_iri("a"))
    file = tmp_path / "real.txt"
    link = tmp_path / "nodes.txt"
    file.write_text("a much longer text than the one that is to come\n" * 9)
    file.chmod(0o600)
    link.symlink_to(file)
    assert command("nodes", "export", "-o", str(link)).code == 0
    assert link.is_symlink()
    assert file.read_text() == "iri http://192.0.2.1:14265\n"
    assert file.stat().st_mode & 0o777 == 0o600
    assert command("nodes", "export", "-o", str(tmp_path / "none" / "x")).code == 4


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("import", "/nowhere/nodes.json"), "cannot be read"),
        (("export", "--format", "xml"), "json, toml, plain"),
    ],
)
def test_invalid_files_and_formats_are_errors(command: Command, arguments: tuple[str, ...], words: str):
    done = command("nodes", *arguments)
    assert done.code == 3
    assert words in done.err


def test_provider_limits_are_set_with_flat_options_and_changed_individually(
    daemon: DaemonDouble, command: Command
):
    place = ("http://192.0.2.8:8545", "--kind", "evm", "--id", "paid")
    assert (
        command("nodes", "add", *place, "--requests-per-day", "1000", "--methods", "eth_*,net_version").code
        == 0
    )
    assert (
        command("nodes", "set", "paid", "--price", "0.30", "--requests-per-day", "0", "--max-batch", "5").code
        == 0
    )
    provider = daemon.registry.nodes["paid"].provider
    assert provider == Provider(methods=("eth_*", "net_version"), max_batch=5, price=Decimal("0.30"))
    assert "methods eth_* net_version, max batch 5, price 0.30" in command("nodes", "show", "paid").out
    assert (wrong := command("nodes", "set", "paid", "--price", "cheap")).code == 3
    assert "provider.price" in wrong.err
