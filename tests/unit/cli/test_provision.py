"""`nodegate provision` up to the point where it would reach a host."""

from __future__ import annotations

import json
import socket
import threading
from io import StringIO
from pathlib import Path

import pytest

from nodegate.cli import run
from nodegate.cli.provision import _summary, show_progress
from nodegate.host.provision.events import HostOutcome, HostReport
from support import free_port
from support.manual import Page
from support.packages import needs_program

pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")
DOCUMENT = '[ssh]\nuser = "ops"\nport = {}\nfirst_port = {}\n[[hosts]]\nname = "a"\naddress = "127.0.0.1"\n'


def write(folder: Path, text: str) -> str:
    path = folder / "fleet.toml"
    path.write_text(text)
    return str(path)


def test_an_unknown_key_is_named_with_file_and_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = write(tmp_path, DOCUMENT.format(1, 2) + "[firewal]\n")
    assert run(["provision", file]) == 3
    assert capsys.readouterr().err == f"nodegate: {file}:8: firewal: unknown key; did you mean 'firewall'?\n"


@needs_program("ssh")
def test_a_host_that_is_not_in_the_document_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["provision", write(tmp_path, DOCUMENT.format(1, 2)), "--limit", "b"]) == 6
    assert "has no host b; it has a" in capsys.readouterr().err


@needs_program("ssh")
def test_an_unreachable_host_ends_with_its_own_exit_code(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["provision", write(tmp_path, DOCUMENT.format(free_port(), free_port()))]) == 4
    output = capsys.readouterr().out
    assert "unreachable" in output
    assert "SSH does not respond" in output


@needs_program("ssh")
def test_a_port_with_a_service_other_than_ssh_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]

        def greet() -> None:
            connection, _ = server.accept()
            with connection:
                connection.sendall(b"220 mail\r\n")

        thread = threading.Thread(target=greet)
        thread.start()
        assert run(["provision", write(tmp_path, DOCUMENT.format(port, free_port())), "--json"]) == 4
        thread.join(30)
    document = json.loads(capsys.readouterr().out)
    assert (document["check"], len(document["hosts"])) == (False, 1)
    assert "the service on that port is not SSH" in str(document["hosts"])


def test_prompts_repeat_until_the_input_is_valid_and_nothing_is_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert run(["provision", "--init"]) == 6
    assert "ssh-keygen -t ed25519" in capsys.readouterr().err
    (tmp_path / ".ssh").mkdir()
    for name in ("id_rsa", "id_ed25519"):
        (tmp_path / ".ssh" / name).touch()
        (tmp_path / ".ssh" / f"{name}.pub").touch()
    assert run(["provision", "new/fleet.toml", "--init"]) == 6
    said = capsys.readouterr().err
    assert "there is no folder new" in said
    assert "Kind of node" not in said
    monkeypatch.setattr("sys.stdin", StringIO("nano\ngeth\nnode one\n192.0.2.11\n\n\n\n"))
    assert run(["provision", "--init"]) == 0
    said = capsys.readouterr().err
    assert "'node one' is not a host's address" in said
    assert "put geth beside it, from https://geth.ethereum.org/downloads" in said
    text = (tmp_path / "fleet.toml").read_text()
    assert 'key = "~/.ssh/id_ed25519"' in text
    assert run(["provision", "--init"]) == 7
    assert (tmp_path / "fleet.toml").read_text() == text


def test_the_summary_shows_the_new_login_command_of_hosts_that_have_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    new = HostReport(
        "new", outcome=HostOutcome.CHANGED, changes=["a user"], diffs=["+line"], login="ssh -p 22022 new"
    )
    lost = HostReport("lost", outcome=HostOutcome.UNREACHABLE, message="no way there", login="ssh lost")
    _summary([new, lost], check=False, diff=False)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert lines == [
        "HOST OUTCOME CHANGED",
        "new changed 1",
        "lost unreachable 0 no way there",
        "new: log in with: ssh -p 22022 new",
    ]
    _summary([new], check=True, diff=True)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert lines == [
        "new: a user",
        "+line",
        "HOST OUTCOME WOULD CHANGE",
        "new changed 1",
        "afterwards log in with: ssh -p 22022 new",
    ]


def test_a_refused_host_gets_no_new_login(capsys: pytest.CaptureFixture[str]) -> None:
    report = HostReport(
        "a", outcome=HostOutcome.REFUSED, message="no key", login="ssh -p 22022 a", moving=True
    )
    for check in (True, False):
        with show_progress(check=check) as show:
            show(report)
        _summary([report], check=check, diff=False)
    assert "22022" not in "".join(capsys.readouterr())


def test_each_change_and_an_ssh_port_move_are_printed_once_during_provisioning(
    capsys: pytest.CaptureFixture[str],
) -> None:
    report = HostReport("a", login="ssh -p 22022 a", moving=True)
    with show_progress(check=False) as show:
        for change in ("a user", "a firewall"):
            report.changes.append(change)
            show(report)
            show(report)
    assert capsys.readouterr().err.splitlines() == [
        "a: SSH is going to move. From then on log in with: ssh -p 22022 a",
        "a: a user",
        "a: a firewall",
    ]
    with show_progress(check=True) as show:
        show(report)
    assert "SSH is going to move" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("node", "version", "warns"),
    [
        ("", "1.35.2", False),
        ("archive = true", "1.35.2", False),
        ('snapshot = "mainnet"', "1.35.2", True),
        ('snapshot = "mainnet"', "1.9.0", True),
        ('snapshot = "mainnet"', "1.36.0", False),
        ('snapshot = "mainnet"', "1.38.2-rc", False),
    ],
)
def test_only_a_snapshot_for_an_old_version_warns_of_wrong_balances(
    node: str,
    version: str,
    warns: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr("nodegate.host.provision.run.provision", lambda *_: [])
    download = f'url = "https://example.org/iota-v{version}.tgz"\nsha256 = ""\nextract = ["iota-node"]\n'
    table = node and f'[node]\nkind = "rebased"\n{node}\n[[downloads]]\n{download}'
    assert run(["provision", write(tmp_path, DOCUMENT.format(1, 2) + table)]) == 0
    assert ("a balance that is too low, or 0" in capsys.readouterr().err) is warns


def test_the_default_answers_give_the_guides_files_for_iota_rebased(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".ssh").mkdir()
    for name in ("id_ed25519", "id_ed25519.pub"):
        (tmp_path / ".ssh" / name).touch()
    monkeypatch.setattr("sys.stdin", StringIO("\n192.0.2.11\n\n\n\n\nlatest\n1.36.2\n\n"))
    assert run(["provision", "--init"]) == 0
    messages = capsys.readouterr().err
    assert "'latest' is not a version" in messages
    assert "balance" not in messages
    guide = Page.read("tools/provision.md")
    assert guide.section("Download the node").commands()[0] in messages
    written = [(tmp_path / name).read_text() for name in ("fleet.toml", "nodegate.toml")]
    assert written == guide.section("Write the fleet file").blocks("toml")
