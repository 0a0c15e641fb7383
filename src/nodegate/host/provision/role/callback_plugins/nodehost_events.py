"""Ansible callback plugin that prints events as JSON lines for nodegate."""

from __future__ import annotations

import difflib
import json
from typing import Any

from ansible.plugins.callback import CallbackBase  # type: ignore[import-untyped,import-not-found,unused-ignore]

DOCUMENTATION = """
name: nodehost_events
type: stdout
short_description: events as JSON lines
description: Prints one JSON object for each start of a task and each result.
"""


INSPECTION = "Look at the host"
"""The task that prints the host's pending work as JSON (`files/state.py`)."""
ONE_A_LINE = (
    "Let the administrator use sudo", "Make directories", "Write files", "Write SSH and firewall", "Compare files",
    "Start services", "Restart services", "Run Consul", "Wait for Consul",
)  # fmt: skip
"""The Ansible tasks that handle many items in one script, and print one JSON line per item."""


def diff_text(diffs: Any) -> str:
    """A module's `diff`, or its list of them, as a unified diff."""
    lines: list[str] = []
    changes = diffs if isinstance(diffs, list) else [diffs]
    for diff in changes:
        if "before" in diff and "after" in diff:
            before, after = (_lines_of(diff[side]) for side in ("before", "after"))
            headers = [
                f"{side}: {diff.get(f'{side}_header', '')}".removesuffix(": ") for side in ("before", "after")
            ]
            lines += difflib.unified_diff(before, after, headers[0], headers[1], lineterm="")
        lines += diff.get("prepared", "").splitlines()
    return "".join(f"{line}\n" for line in lines)


def _lines_of(side: Any) -> list[str]:
    """The lines of one side of a diff: a file's content, or its attributes as JSON."""
    if isinstance(side, dict):
        text = json.dumps(side, indent=4, sort_keys=True)
    else:
        text = side or ""
    return text.splitlines()


class CallbackModule(CallbackBase):  # type: ignore[misc,unused-ignore]
    """Prints events without interpreting them."""

    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "stdout"
    CALLBACK_NAME = "nodehost_events"

    def v2_playbook_on_task_start(self, task: Any, is_conditional: bool) -> None:
        self._emit(event="task", task=task.get_name().rpartition(" : ")[2])

    def v2_runner_on_ok(self, result: Any) -> None:
        if self._task_name(result) == INSPECTION:
            names = json.loads(result.result["stdout"])["steps"]
            self._emit(event="steps", host=result.host.get_name(), names=names)
        elif self._task_name(result) in ONE_A_LINE:
            self._lines(result)
        # A loop's items were already reported one by one.
        elif "results" not in result.result:
            self._result("ok", result)

    def v2_runner_item_on_ok(self, result: Any) -> None:
        self._result("ok", result)

    def v2_runner_on_failed(self, result: Any, ignore_errors: bool = False) -> None:
        if not ignore_errors:
            if self._task_name(result) in ONE_A_LINE:
                self._lines(result)
            self._result("failed", result)

    def v2_runner_on_unreachable(self, result: Any) -> None:
        self._result("unreachable", result)

    def v2_on_file_diff(self, result: Any) -> None:
        for one in result.result.get("results", [result.result]):
            if one.get("diff") and one.get("changed"):
                self._emit(event="diff", host=result.host.get_name(), text=diff_text(one["diff"]))

    def v2_playbook_on_stats(self, stats: Any) -> None:
        hosts = sorted(stats.processed)
        self._emit(event="stats", hosts={host: dict(stats.summarize(host)) for host in hosts})

    def _task_name(self, result: Any) -> str:
        return str(result.task.get_name()).rpartition(" : ")[2]

    def _lines(self, result: Any) -> None:
        host = result.host.get_name()
        task = self._task_name(result)
        for line in result.result.get("stdout", "").splitlines():
            done = json.loads(line)
            self._emit(event="ok", host=host, task=task, changed=True, item=done["item"], message="")
            if "diff" in done:
                self._emit(event="diff", host=host, text=diff_text(done["diff"]))

    def _result(self, status: str, result: Any) -> None:
        facts = result.result
        messages = [str(one.get("msg", "")) for one in facts.get("results", []) if one.get("failed")]
        if not messages:  # for a loop, Ansible's own message only says that an item failed
            messages = [str(facts.get(key, "")) for key in ("msg", "stderr", "module_stderr")]
            if messages[1]:  # for a command, Ansible's message only says that it failed
                messages[0] = messages[0].replace("non-zero return code", "")
            # dpkg and pip print the cause among much other output.
            messages += [
                line.strip()
                for line in str(facts.get("stdout", "")).splitlines()
                if " error" in f" {line.lower()}"
            ]
        message = ""
        if status != "ok":
            message = "\n".join(dict.fromkeys(text for text in messages if text))
        self._emit(
            event=status,
            host=result.host.get_name(),
            task=self._task_name(result),
            changed=bool(facts.get("changed")),
            item=str(facts.get("_ansible_item_label") or ""),
            message=message,
        )

    def _emit(self, **event: Any) -> None:
        print(json.dumps(event, default=str), flush=True)
