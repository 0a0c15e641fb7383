"""Ansible's events become a report with words that an operator can act on."""

from __future__ import annotations

import importlib.util
import json
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import Malformed
from nodegate.host.provision.events import (
    COMMIT_TASK,
    REFUSAL_TASK,
    ROLLBACK_TASK,
    HostOutcome,
    HostReport,
    Progress,
    exit_code,
)
from nodegate.host.provision.run import ROLE


def line(event: str, **values: Any) -> str:
    return json.dumps(
        {"event": event, "host": "a", "task": "Do", "changed": False, "item": "", "message": "", **values}
    )


def after(*lines: str) -> HostReport:
    progress = Progress(("a", "b"))
    for each in lines:
        progress.process_line(each)
    assert progress.hosts["b"].outcome is HostOutcome.SAME
    return progress.hosts["a"]


def test_changes_are_counted_by_what_was_changed() -> None:
    report = after(line("ok"), line("ok", changed=True, item="/etc/x"), line("ok", changed=True, task="Load"))
    assert (report.outcome, report.changes) == (HostOutcome.CHANGED, ["Do: /etc/x", "Load"])


def test_a_refusal_is_reported_verbatim() -> None:
    report = after(line("failed", task=REFUSAL_TASK, message="no key"))
    assert (report.outcome, report.message) == (HostOutcome.REFUSED, "no key")


def test_rolled_back_changes_are_not_reported_as_changes() -> None:
    report = after(
        line("ok", changed=True, task="Write SSH and firewall", item="/etc/nftables.conf"),
        line("ok", changed=True, task="Add users", item="iri"),
        line("failed", task=ROLLBACK_TASK, message="SSH and firewall were put back as they were. Why"),
    )
    assert report.changes == ["Add users: iri"]
    assert report.message.startswith("SSH and firewall were put back")


def test_ssh_has_moved_only_once_the_host_will_not_put_it_back() -> None:
    loaded = line("ok", changed=True, task="Load SSH and firewall")
    cut = line("unreachable", message="Connection timed out")
    early = after(loaded, cut)
    late = after(loaded, line("ok", task=COMMIT_TASK), cut)
    assert (early.has_moved, early.changes) == (False, [])
    assert (late.has_moved, late.changes) == (True, ["Load SSH and firewall"])


@pytest.mark.parametrize(
    ("said", "words"),
    [
        ("Missing sudo password", "--ask-sudo-password"),
        ("ops is not in the sudoers file.", "usermod -aG sudo"),
        ("Failed to connect: root@h: Permission denied (publickey).", "ssh-copy-id"),
        ("@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @", "ssh-keygen -R"),
        ("/bin/sh: 1: /usr/bin/python3: not found", "apt-get install python3"),
        ("ssh: connect to host h port 22: Connection timed out", "by itself"),
        ("kex_exchange_identification: read: Connection reset by peer", "half a minute"),
    ],
)
def test_a_known_cause_is_explained(said: str, words: str) -> None:
    for event in ("failed", "unreachable"):
        assert words in after(line(event, message=said)).message


def test_an_unknown_failure_is_reported_with_the_end_of_its_message() -> None:
    report = after(line("failed", task="Install packages", message="a\n" * 50 + "E: no space left"))
    assert report.message.startswith("Install packages: ")
    assert report.message.endswith("E: no space left")
    assert len(report.message) < 200


def test_the_worst_outcome_decides_the_exit_code() -> None:
    reports = [HostReport(str(number), outcome) for number, outcome in enumerate(HostOutcome)]
    assert [exit_code(reports[: count + 1]) for count in range(5)] == [0, 0, 9, 4, 1]


@settings(max_examples=200)
@given(st.text(max_size=60))
def test_any_other_line_is_malformed_and_nothing_else(text: str) -> None:
    with pytest.raises(Malformed):
        Progress(("a",)).process_line(text)


@pytest.fixture
def plugin() -> Any:
    """Ansible's callback plugin."""
    pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")
    spec = importlib.util.spec_from_file_location("plugin", ROLE / "callback_plugins/nodehost_events.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module.CallbackModule()


def result(task: str, **facts: Any) -> SimpleNamespace:
    """The result that Ansible passes to the plugin for a task on the host `a`."""
    named, host = (SimpleNamespace(get_name=lambda name=name: name) for name in (f"nodehost : {task}", "a"))
    return SimpleNamespace(result=facts, task=named, host=host)


def said(capsys: pytest.CaptureFixture[str]) -> list[dict[str, Any]]:
    return [json.loads(line) for line in capsys.readouterr().out.splitlines()]


def test_a_failed_step_reports_the_output_lines_that_name_the_error(
    plugin: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    """dpkg says on its standard output why a package cannot be set up; apt's own words only say that it failed."""
    output = (
        "Setting up a …\nupdate-alternatives: error: no directory /usr/share/man/man1\nProcessing triggers\n"
    )
    plugin.v2_runner_on_failed(result("Install packages", msg="apt-get failed", stdout=output))
    (event,) = said(capsys)
    assert event["message"] == "apt-get failed\nupdate-alternatives: error: no directory /usr/share/man/man1"


def test_a_failed_command_reports_its_earlier_changes_and_its_own_message(
    plugin: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    facts = {"msg": "non-zero return code", "stderr": "no room", "stdout": '{"item": "/etc/x"}'}
    plugin.v2_runner_on_failed(result("Write files", **facts))
    done, failed = said(capsys)
    assert (done["event"], done["item"], done["changed"]) == ("ok", "/etc/x", True)
    assert (failed["event"], failed["task"], failed["message"]) == ("failed", "Write files", "no room")
    plugin.v2_runner_on_failed(result("Do", msg="expected"), ignore_errors=True)
    assert said(capsys) == []
    loop = {"msg": "One or more items failed", "results": [{"failed": True, "msg": "why"}, {"msg": "fine"}]}
    plugin.v2_runner_on_failed(result("Upload files", **loop))
    assert said(capsys)[0]["message"] == "why"


def test_the_inspection_passes_on_only_its_step_names(
    plugin: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    task = yaml.safe_load((ROLE / "roles/nodehost/tasks/main.yml").read_text())[0]
    plugin.v2_runner_on_ok(result(task["name"], stdout=json.dumps({"steps": ["join"], "texts": "secret"})))
    output = capsys.readouterr().out
    assert "secret" not in output
    assert after(output) == HostReport("a", pending_steps=("join",))


def test_each_completed_action_emits_one_event(plugin: Any, capsys: pytest.CaptureFixture[str]) -> None:
    diff = {"before": "a\n", "after": "b\n", "before_header": "/etc/x", "after_header": "/etc/x"}
    plugin.v2_playbook_on_task_start(result("Write files").task, False)
    plugin.v2_runner_on_ok(result("Write files", stdout=json.dumps({"item": "/etc/x", "diff": diff})))
    plugin.v2_runner_item_on_ok(result("Add users", changed=True, _ansible_item_label="iri"))
    plugin.v2_runner_on_ok(result("Add users", changed=True, results=[{}]))
    plugin.v2_runner_on_ok(result("Install packages", changed=False, msg="nothing to do"))
    plugin.v2_runner_on_unreachable(result("Look", msg="no route"))
    plugin.v2_on_file_diff(result("Add keys", changed=False, diff=diff))
    plugin.v2_on_file_diff(result("Add keys", changed=True, diff=diff))
    events = said(capsys)
    assert [event["event"] for event in events] == ["task", "ok", "diff", "ok", "ok", "unreachable", "diff"]
    assert [event.get("item") for event in events if event["event"] == "ok"] == ["/etc/x", "iri", ""]
    assert "-a\n+b\n" in events[2]["text"]
    assert (events[4]["changed"], events[4]["message"], events[5]["message"]) == (False, "", "no route")
    plugin.v2_playbook_on_stats(SimpleNamespace(processed={"a": 1}, summarize=lambda host: {"ok": 2}))
    assert said(capsys) == [{"event": "stats", "hosts": {"a": {"ok": 2}}}]
