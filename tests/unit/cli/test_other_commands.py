from __future__ import annotations

import json
import os
import stat
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import typer
from typer.main import get_command

from nodegate import __version__
from nodegate.base.files import arguments as process
from nodegate.cli import _hide_secrets, application
from nodegate.cli.shared import options
from nodegate.cli.shared.options import kinds, node_ids, pools
from nodegate.model import Change, ChangeKind, Plan, Status, Withheld
from support import TEST_TIMEOUT, free_port, until_sync
from support.daemon.daemon_double import TOKEN, Command, DaemonDouble, a_verdict, an_iri, served
from support.daemon.forked import Forked, run_forked
from support.daemon.planning import a_server


def test_plan_prints_pending_withheld_and_refused_changes(
    daemon: DaemonDouble, state: Path, command: Command
):
    assert "nothing to change" in command("plan").err
    change = Change(kind=ChangeKind.SET_WEIGHT, why="a is degraded", server=a_server("a", weight=10))
    daemon.plan = Plan(changes=(change,), withheld=(Withheld(change=change, rule="panic", why="3 of 5"),))
    daemon.facts = {"refused": ("no room",)}
    daemon.refresh()
    assert command("plan").out.splitlines() == [
        "1. set weight pool_main/a to 10: a is degraded",
        "withheld by panic: set weight pool_main/a to 10: 3 of 5",
        "refused by HAProxy: no room",
    ]
    assert json.loads(command("plan", "--json").out)["changes"][0]["node"] == "a"


def test_status_prints_the_state_and_its_faults(daemon: DaemonDouble, state: Path, command: Command):
    daemon.add(an_iri("a"), a_verdict("a", Status.DEGRADED, reasons=("x",)), a_server("a"))
    assert command("status").code == 0
    daemon.facts = {"haproxy_error": "no answer"}
    daemon.refresh()
    done = command("status")
    assert done.code == 1
    assert "impaired" in done.out
    assert "! HAProxy: no answer" in done.out
    assert json.loads(command("status", "--json").out)["pools"][0]["degraded"] == 1


def test_routes_of_services_are_commands_or_as_fabio_has_them(state: Path, command: Command):
    assert command("routes").out.strip() == ""
    assert command("routes", "--json").out == "null\n"


def test_the_token_is_printed_for_others_to_use(state: Path, command: Command):
    assert command("token").out == f"{TOKEN}\n"


def test_a_new_token_replaces_the_old_one(state: Path, command: Command):
    for asked, name in (((), "token"), (("--metrics",), "metrics-token")):
        new = command("token", *asked, "--new").out
        assert (state / name).read_text() == new == command("token", *asked).out != f"{TOKEN}\n"


def test_a_missing_daemon_is_reported_with_advice(command: Command, tmp_path: Path):
    for arguments in (("status",), ("plan",), ("nodes", "list"), ("nodes", "drain", "a"), ("token",)):
        done = command(*arguments, "--state", str(tmp_path / "none"))
        assert (done.code, done.out) == (4, "")
        assert len(done.err.splitlines()) == 1
        assert "nodegate up" in done.err
        assert str(tmp_path / "none") in done.err


def test_a_dead_daemon_is_reported_with_its_address(state: Path, command: Command):
    (state / "admin").write_text(f"http://127.0.0.1:{free_port()}\n")
    done = command("status")
    assert done.code == 4
    assert "cannot connect to nodegate at http://127.0.0.1:" in done.err
    assert len(done.err.splitlines()) == 1


def test_the_state_option_wins_over_the_variable(
    state: Path, command: Command, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("NODEGATE_STATE", "/nowhere")
    assert command("status").code == 4
    assert command("status", "--state", str(state)).code == 0


def test_a_daemon_is_found_by_url_and_token(
    daemon: DaemonDouble, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    with served(daemon) as url:
        assert command("status", "--admin", url, "--token", TOKEN).code == 0
        assert command("status", "--admin", url.removeprefix("http://"), "--token", TOKEN).code == 0
        wrong = command("status", "--admin", url, "--token", "other")
        assert wrong.code == 5
        assert "rejected this token" in wrong.err
        without = command("status", "--admin", url)
        assert without.code == 3
        assert "NODEGATE_TOKEN" in without.err
        monkeypatch.setenv("NODEGATE_TOKEN", TOKEN)
        monkeypatch.setenv("NODEGATE_ADMIN", url)
        assert command("status").code == 0


def test_the_own_token_is_used_for_the_own_url_and_sent_nowhere_else(
    state: Path, command: Command, daemon: DaemonDouble
):
    url = (state / "admin").read_text().strip()
    assert command("status", "--admin", url).code == 0
    elsewhere = command("status", "--admin", "http://192.0.2.1:9780")
    assert elsewhere.code == 3


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read every file")
def test_an_unreadable_token_exits_with_5(state: Path, command: Command):
    (state / "token").chmod(0)
    assert command("status").code == 5


def test_another_service_at_the_admin_address_is_reported(command: Command, tmp_path: Path):
    page = tmp_path / "site"
    page.mkdir()
    port = free_port()
    server = subprocess.Popen(
        [sys.executable, "-m", "http.server", str(port), "--bind", "127.0.0.1", "--directory", str(page)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        arguments = ("status", "--admin", f"127.0.0.1:{port}", "--token", "x")
        until_sync(lambda: command(*arguments).code != 4, what="the file server to answer")
        done = command(*arguments)
        assert done.code == 8
        assert "does not have nodegate's API" in done.err
    finally:
        server.kill()
        server.wait()


def test_an_impossible_url_is_a_fault_of_the_command_line(command: Command):
    done = command("status", "--admin", "ftp://x", "--token", "x")
    assert done.code == 3
    assert "--admin" in done.err


def test_an_unavailable_registry_exits_with_4_and_its_message(
    daemon: DaemonDouble, state: Path, command: Command
):
    daemon.registry.lost = "registry.db is locked by another process"
    done = command("nodes", "add", "http://192.0.2.1", "--kind", "iri")
    assert done.code == 4
    assert done.err == "nodegate: registry.db is locked by another process\n"


@pytest.mark.parametrize(
    "arguments",
    [
        ("nope",),
        ("nodes", "nope"),
        ("nodes", "add"),
        ("nodes", "list", "--nope"),
        ("nodes", "list", "-s", "x"),
    ],
)
def test_a_wrong_command_line_exits_3_and_points_to_help(command: Command, arguments: tuple[str, ...]):
    done = command(*arguments)
    assert done.code == 3
    assert done.out == ""
    assert "--help" in done.err


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("add", "`nodegate nodes add`"),
        ("list", "`nodegate nodes list`"),
        ("drain", "`nodegate nodes drain`"),
        ("rm", "`nodegate nodes remove`"),
        ("stop", "`nodegate down`"),
        ("nodes rm", "`nodegate nodes remove`"),
        ("nodes List", "`nodegate nodes list`"),
        ("statsu", "'status'"),
        ("nodes list --sate x", "'--state'"),
    ],
)
def test_a_command_that_there_is_not_is_answered_with_the_one_that_was_meant(
    command: Command, typed: str, meant: str
):
    done = command(*typed.split())
    assert (done.code, done.out) == (3, "")
    assert f"; did you mean {meant}?\n" in done.err


def test_versions_are_printed(command: Command):
    assert command("--version").out == f"nodegate {__version__}\n"
    versions = json.loads(command("version", "--json").out)
    assert versions["nodegate"] == __version__
    assert versions["haproxy"].startswith("2.")


def test_a_valid_configuration_is_reported_as_valid(command: Command, tmp_path: Path):
    file = tmp_path / "nodegate.toml"
    file.write_text('[probe]\ninterval = 5\n\n[[nodes]]\nurl = "http://192.0.2.1:14265"\nkind = "iri"\n')
    done = command("config", "check", str(file))
    assert (done.code, done.err) == (0, "")
    assert "1 node in 1 pool" in done.out
    assert json.loads(command("config", "check", str(file), "--json").out)["ok"] is True


def test_every_fault_of_a_configuration_has_file_line_and_key(command: Command, tmp_path: Path):
    file = tmp_path / "nodegate.toml"
    file.write_text('[probe]\ninterval = 0\ncolour = "red"\n')
    done = command("config", "check", str(file))
    assert done.code == 3
    assert f"{file}:2: probe.interval:" in done.err
    assert f"{file}:3: probe.colour: unknown key" in done.err
    document = json.loads(command("config", "check", str(file), "--json").out)
    assert [(fault["line"], fault["key"]) for fault in document["faults"]] == [
        (2, "probe.interval"),
        (3, "probe.colour"),
    ]


def test_a_kind_that_is_not_installed_is_a_fault_of_the_configuration(command: Command, tmp_path: Path):
    file = tmp_path / "nodegate.toml"
    file.write_text('[[nodes]]\nurl = "http://192.0.2.1:14265"\nkind = "irc"\n')
    done = command("config", "check", str(file))
    assert done.code == 3
    assert f"{file}:3: nodes[0].kind: 'irc'" in done.err


def test_a_file_source_is_checked_if_its_list_exists(command: Command, tmp_path: Path):
    file, nodes = tmp_path / "nodegate.toml", tmp_path / "nodes.csv"
    file.write_text(f'[[sources]]\nurl = "file://{nodes}"\nkind = "evm"\n')
    assert command("config", "check", str(file)).code == 0
    nodes.write_text("url,network\nhttp://192.0.2.1:8545,mainnet\nhttp://192.0.2.2:8545,sepolia\n")
    done = command("config", "check", str(file))
    assert (done.code, "several blocks" in done.err) == (3, True)


def test_an_unreadable_configuration_is_an_error(command: Command, tmp_path: Path):
    done = command("config", "check", str(tmp_path / "none.toml"))
    assert done.code == 3
    assert "cannot be read" in done.err


def test_completion_knows_nodes_pools_and_kinds_and_is_silent_without_a_daemon(
    daemon: DaemonDouble, state: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
):
    daemon.add(an_iri("alpha", pool="old"))
    daemon.add(an_iri("beta"))
    typed = typer.Context(get_command(application()))
    monkeypatch.setattr(options, "COMPLETION_TIMEOUT", TEST_TIMEOUT)
    assert node_ids(typed, "a") == ["alpha"]
    assert node_ids(typed, "") == ["alpha", "beta"]
    assert pools(typed, "") == ["main", "old"]
    assert kinds("i") == ["iri"]
    monkeypatch.setenv("NODEGATE_STATE", "/nowhere")
    assert node_ids(typed, "") == []
    assert capfd.readouterr() == ("", "")


def test_the_shell_completes_commands_and_node_ids_of_the_typed_gateway(
    daemon: DaemonDouble, state: Path, monkeypatch: pytest.MonkeyPatch
):
    daemon.add(an_iri("alpha"))
    monkeypatch.setenv("NODEGATE_STATE", "/nowhere")

    def completed(*words: str) -> list[str]:
        asked = {
            "COMP_WORDS": " ".join(words),
            "COMP_CWORD": str(len(words) - 1),
            "_NODEGATE_COMPLETE": "complete_bash",
        }
        return run_forked("nodegate", env=os.environ | asked).stdout.split()

    # Tab completion does not wait for a slow gateway.
    until_sync(lambda: completed("nodegate", "nodes", "drain", "--state", str(state), "al") == ["alpha"])
    assert completed("nodegate", "no") == ["nodes"]


@pytest.mark.parametrize("arguments", [["--help"], ["check", "--help"]])
def test_help_and_check_do_not_pay_for_the_rest(arguments: list[str]):
    code = (
        "import sys; from nodegate.cli import run; run(sys.argv[1:]);"
        "print([name for name in ('fastapi', 'uvicorn', 'httpx', 'prometheus_client') if name in sys.modules], file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT,
        check=False,
    )
    assert done.stderr.strip() == "[]"


def test_watching_shows_changes_and_ends_with_ctrl_c(daemon: DaemonDouble, state: Path):
    daemon.add(an_iri("a"), a_verdict("a"))
    watcher = Forked(
        ["nodegate", "nodes", "list", "--watch", "--json", "--interval", "0.1"],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert watcher.stdout is not None
        assert json.loads(watcher.stdout.readline())["nodes"][0]["status"] == "up"
        daemon.verdicts["a"] = a_verdict("a", Status.DOWN, reasons=("gone",))
        daemon.refresh()
        lines = watcher.stdout
        until_sync(lambda: json.loads(lines.readline())["nodes"][0]["status"] == "down")
        watcher.send_signal(2)
        watcher.communicate(timeout=TEST_TIMEOUT)  # a full pipe would hold it up at its end
        assert watcher.returncode == 130
    finally:
        watcher.kill()
        watcher.communicate()


def test_a_closed_pipe_prints_no_error(daemon: DaemonDouble, state: Path):
    inventory = daemon.registry.inventory()
    nodes = tuple(an_iri(f"n{number:04}", version=1) for number in range(3000))
    daemon.snapshot = replace(daemon.snapshot, inventory=replace(inventory, nodes=nodes))
    done = subprocess.run(
        f"{sys.executable} -m nodegate nodes list | head -n 1",
        shell=True,
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT,
        check=False,
    )
    assert done.stdout.startswith("ID")
    assert done.stderr == ""


def test_files_that_export_writes_are_plain_files(
    daemon: DaemonDouble, state: Path, command: Command, tmp_path: Path
):
    daemon.add(an_iri("a"))
    file = tmp_path / "out.json"
    assert command("nodes", "export", "-o", str(file)).code == 0
    assert stat.S_ISREG(file.stat().st_mode)
    assert command("nodes", "export", "-o", str(tmp_path / "no" / "dir.json")).code == 4


@pytest.mark.parametrize(
    "arguments",
    [("version", "--json"), ("lab", "faults"), ("render", "systemd", "--program", "/opt/nodegate")],
)
def test_a_full_disk_for_the_output_is_a_clear_error(arguments: tuple[str, ...]):
    with Path("/dev/full").open("wb") as full:
        done = run_forked("nodegate", *arguments, stdout=full)
    assert done.returncode == 4, done.stderr
    assert done.stderr == "nodegate: the output is incomplete: No space left on device\n"


def test_a_token_that_is_gone_is_not_taken_for_a_nodegate_that_is(state: Path, command: Command):
    (state / "token").unlink()
    done = command("nodes", "list")
    assert done.code == 4
    assert "/token is gone" in done.err
    assert "no gateway is running" not in done.err


@pytest.mark.parametrize(
    ("typed", "replaced"),
    [
        ("status --token s3cret-5150", True),
        ("nodes set a --key=s3cret-5150", True),
        ("nodes add http://x.example/v3/5150s3cret5150s3cret5150s3cret51", True),
        ("nodes add http://192.0.2.1:14265", False),
        ("status --state /tmp/there", False),
    ],
)
def test_secrets_leave_the_list_of_processes_at_once(
    typed: str, replaced: bool, monkeypatch: pytest.MonkeyPatch
):
    shown: list[str] = []
    monkeypatch.setattr(process, "replace_arguments", lambda _, words: shown.append(" ".join(words)))
    _hide_secrets(typed.split())
    assert [("s3cret" in words, len(words.split())) for words in shown] == [
        (False, len(typed.split()))
    ] * replaced


def test_top_is_for_people_at_a_terminal(command: Command, state: Path) -> None:
    pytest.importorskip("textual", reason="the extra `top` is not installed")
    done = command("top")
    assert (done.code, "top needs a terminal" in done.err) == (1, True)
