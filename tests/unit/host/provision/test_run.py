"""How Ansible is started, and what its events make of the hosts: with a program in its place that says what a test wants."""

from __future__ import annotations

import json
import socketserver
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from nodegate.errors import Unavailable
from nodegate.host.provision import run
from nodegate.host.provision.events import HostOutcome, HostReport
from nodegate.host.provision.reading import FleetFile, read_fleet
from nodegate.host.provision.run import Options, provision
from support import free_port
from support.packages import needs_program

PLAYBOOK = """\
#!{python}
import json, os, sys
document = json.dumps({{
    "arguments": sys.argv[1:], "config": open(os.environ["ANSIBLE_CONFIG"]).read(), "inventory": open(sys.argv[2]).read(),
    "environment": [name for name in os.environ if name.startswith("ANSIBLE_")],
    "password": [open(word).read() for word in sys.argv if word.endswith("/sudo")],
}})
open({said!r}, "a").write(document + "\\n")
user = "root" if "ansible_user: root" in open(sys.argv[2]).read() else "ops"
for line in json.loads(open({events!r}).read())[user]:
    print(json.dumps(line), flush=True)
sys.exit("it broke")
"""
TASK = {"event": "task", "task": "Write files"}
CHANGED = {
    "event": "ok",
    "host": "a",
    "task": "Write files",
    "changed": True,
    "item": "/etc/x",
    "message": "",
}
CLOSED = {
    "event": "unreachable", "host": "a", "task": "Look at the host", "changed": False, "item": "",
    "message": "ops@127.0.0.1: Permission denied (publickey).",
}  # fmt: skip
END: dict[str, Any] = {"event": "stats", "hosts": {}}


class Greeting(socketserver.StreamRequestHandler):
    """Just enough of an SSH server to be detected."""

    def handle(self) -> None:
        self.wfile.write(b"SSH-2.0-x\r\n")


class Stage:
    """A document with the host `a`, whose SSH responds, and the recorded invocations of Ansible."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder = folder
        self.port = port
        program = folder / "ansible-playbook"
        said = folder / "said"
        events = folder / "events"
        program.write_text(PLAYBOOK.format(python=sys.executable, said=str(said), events=str(events)))
        program.chmod(0o755)
        self.program = str(program)

    def plays(self, **events: list[dict[str, Any]]) -> None:
        """What happens when somebody logs in as `ops`, and as `root`."""
        (self.folder / "events").write_text(json.dumps(events))

    def document(self, ssh: str = "") -> FleetFile:
        final = f"port = {self.port}" if "first_port" not in ssh else ""
        text = f'[ssh]\nuser = "ops"\nknown_hosts = "known"\n{final}\n{ssh}\n[[hosts]]\nname = "a"\naddress = "127.0.0.1"\n'
        (self.folder / "fleet.toml").write_text(text)
        return read_fleet(self.folder / "fleet.toml")

    def invocations(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.folder / "said").read_text().splitlines()]


@pytest.fixture
def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Greeting) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        made = Stage(tmp_path, server.server_address[1])
        monkeypatch.setattr(run, "playbook_program", lambda: (made.program,))
        yield made
        server.shutdown()
        thread.join()


def test_the_report_follows_ansibles_events_and_ansible_gets_the_options(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ANSIBLE_FORKS", "1")
    stage.plays(ops=[TASK, CHANGED, END])
    seen: list[tuple[str, int]] = []

    def watch(report: HostReport) -> None:
        seen.append((report.step, len(report.changes)))

    options = Options(check=True, diff=True, sudo_password="secret")
    (report,) = provision(stage.document(), options, watch)
    assert (report.outcome, report.changes, report.moving) == (
        HostOutcome.CHANGED,
        ["Write files: /etc/x"],
        False,
    )
    assert report.login == f"ssh -p {stage.port} ops@127.0.0.1"
    assert seen == [("", 0), ("Write files", 0), ("Write files", 1), ("Write files", 1)]
    (invocation,) = stage.invocations()
    assert invocation["environment"] == ["ANSIBLE_CONFIG"]
    assert {"--check", "--diff", "--become-password-file"} <= set(invocation["arguments"])
    assert invocation["password"] == ["secret\n"]
    assert "-o StrictHostKeyChecking=accept-new" in invocation["config"]
    assert f'-o UserKnownHostsFile="{stage.folder}/known"' in invocation["config"]
    assert "IdentityFile" not in invocation["config"]
    host = yaml.safe_load(invocation["inventory"].replace("!unsafe", ""))["all"]["hosts"]["a"]
    assert (host["ansible_user"], host["ansible_port"], host["ansible_become"]) == ("ops", stage.port, True)


@needs_program("ssh")
def test_ansible_gets_no_options_that_were_not_requested(stage: Stage) -> None:
    stage.plays(ops=[END])
    (report,) = provision(stage.document('host_keys = "strict"'), Options())
    assert report.outcome is HostOutcome.SAME
    (invocation,) = stage.invocations()
    assert invocation["arguments"][2:] == [str(run.ROLE / "site.yml")]
    assert "-o StrictHostKeyChecking=yes" in invocation["config"]


@needs_program("ssh")
def test_a_bare_host_is_entered_by_the_first_user_and_is_going_to_move(stage: Stage) -> None:
    stage.plays(root=[END])
    ssh = f'port = {free_port()}\nfirst_port = {stage.port}\nfirst_user = "root"'
    (report,) = provision(stage.document(ssh), Options())
    assert (report.outcome, report.moving) == (HostOutcome.SAME, True)
    assert "ansible_become: false" in stage.invocations()[0]["inventory"]


@needs_program("ssh")
def test_a_hardened_host_that_does_not_know_the_administrator_is_tried_by_the_first_user(
    stage: Stage,
) -> None:
    stage.plays(ops=[CLOSED, END], root=[CHANGED, END])
    (report,) = provision(stage.document('first_user = "root"'), Options())
    assert (report.outcome, len(stage.invocations())) == (HostOutcome.CHANGED, 2)
    (stage.folder / "said").unlink()
    (report,) = provision(stage.document(), Options())
    assert (report.outcome, len(stage.invocations())) == (HostOutcome.UNREACHABLE, 1)


def test_an_ansible_run_that_aborts_is_reported_with_its_last_output(stage: Stage) -> None:
    stage.plays(ops=[CHANGED])
    with pytest.raises(Unavailable, match=r"ansible-playbook ended with 1: it broke"):
        provision(stage.document(), Options())


def test_only_strings_that_look_like_templates_are_marked_unsafe() -> None:
    text = run._yaml({"a": "{{ x }}", "b": ["no", "{% raw", "{# x"], "c": ("50%", True, None, 7), "d": "{x}"})
    assert text.count("!unsafe") == 3
    assert yaml.safe_load(text.replace("!unsafe", "")) == {
        "a": "{{ x }}",
        "b": ["no", "{% raw", "{# x"],
        "c": ["50%", True, None, 7],
        "d": "{x}",
    }
