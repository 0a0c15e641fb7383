"""The script that is sent to hosts: self-contained, and explicit about facts that it cannot gather."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from nodegate.errors import Malformed, Unavailable
from nodegate.host.doctor.facts import Expect
from nodegate.host.doctor.gather.base import Unknown, gather
from nodegate.host.doctor.gather.main import GATHERERS
from nodegate.host.doctor.hosts import Host, address_of, offered_methods, run_script, script
from support.daemon.forked import run_forked
from support.packages import needs_program


def test_the_script_runs_without_nodegate_and_returns_each_fact_or_why_it_is_unknown() -> None:
    text = script("main", Expect().script_params())
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-"], input=text, capture_output=True, text=True, check=True, timeout=60
    )
    facts = json.loads(done.stdout)
    assert set(facts) == set(GATHERERS)
    assert all(
        set(fact) == {"value"} or (set(fact) == {"unknown"} and fact["unknown"]) for fact in facts.values()
    )
    assert facts["memory"]["value"]["total"] > 0


def test_a_gatherers_exception_becomes_a_reason_and_does_not_affect_the_others() -> None:
    def refuse(_ask: object) -> None:
        raise Unknown("no such tool")

    def crash(_ask: object) -> None:
        raise RuntimeError("odd")

    def closed(_ask: object) -> None:
        raise PermissionError(13, "Permission denied", "/etc/x")

    found = gather({"a": refuse, "b": crash, "c": closed, "d": lambda _ask: 1}, {})
    assert found == {
        "a": {"unknown": "no such tool"},
        "b": {"unknown": "RuntimeError: odd"},
        "c": {"unknown": "needs root: /etc/x may not be read"},
        "d": {"value": 1},
    }


def test_an_old_python_gets_a_clear_error() -> None:
    text = script("main", {}).replace("sys.version_info < (3, 9)", "sys.version_info < (9, 9)")
    done = subprocess.run(
        [sys.executable, "-"], input=text, capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 1
    assert done.stderr.startswith("needs Python 3.9 or newer, here is 3.")


def test_nothing_that_is_sent_writes_to_the_host() -> None:
    text = script("main", {})
    assert not [
        word for word in (".write_text(", ".unlink(", "os.remove", '"w"', "shutil", ".mkdir(") if word in text
    ]


@needs_program("ssh")
async def test_a_host_that_is_not_there_is_named_with_the_reason() -> None:
    with pytest.raises(Unavailable, match=r"^192\.0\.2\.1: (SSH failed|no response)"):
        await run_script(Host(name="192.0.2.1", options=("-o", "ProxyCommand=false")), "")


@needs_program("ssh")
def test_an_option_of_the_operators_counts_more_than_our_own() -> None:
    command = Host(name="192.0.2.1", options=("-o", "ConnectTimeout=45")).ssh("-F", "none", "-G")
    options_text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
    assert {"connecttimeout 45", "batchmode yes"} <= set(options_text.splitlines())


async def test_a_host_that_prints_something_else_is_malformed() -> None:
    with pytest.raises(Malformed, match="localhost: its output is not JSON"):
        await run_script(Host(), "print('hello')")


async def test_a_script_that_hangs_is_ended() -> None:
    with pytest.raises(Unavailable, match="no response within"):
        await run_script(Host(), "import time; time.sleep(600)", timeout=0.5)


def test_a_name_that_looks_like_an_option_never_reaches_ssh() -> None:
    done = run_forked("nodegate", "doctor", "--", "-oProxyCommand=touch /tmp/never")
    assert done.returncode == 3
    assert "is not a host" in done.stderr


def fake_ssh(folder: Path, monkeypatch: pytest.MonkeyPatch, status: int, output: str, errors: str) -> None:
    """An ssh with this output, whatever its arguments."""
    text = f"#!/bin/sh\ncat << 'END'\n{output}\nEND\ncat >&2 << 'END'\n{errors}\nEND\nexit {status}\n"
    (folder / "ssh").write_text(text)
    (folder / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")


@pytest.mark.parametrize(
    ("status", "errors", "sudo", "words"),
    [
        (1, "sudo: 3 incorrect attempts", True, "sudo refused (sudo: 3 incorrect attempts); allow it without a password"),
        (1, "a password is required", True, "sudo refused (a password is required)"),
        (1, "first\nMemoryError", True, "h: MemoryError"),
        (1, "sudo: odd", False, "h: sudo: odd"),
        (127, "sh: python3: not found", False, "h: python3 is not installed there"),
        (255, "ssh: connect to host h port 22: No route to host", False, "h: SSH failed: ssh: connect to host h"),
        (255, "kex_exchange_identification: read: reset", False, "h: SSH failed: the connection is closed at once."),
        (3, "", False, "h: ended with status 3"),
    ],
)  # fmt: skip
async def test_an_ssh_failure_is_explained_for_the_operator(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int, errors: str, sudo: bool, words: str
) -> None:
    fake_ssh(tmp_path, monkeypatch, status, "", errors)
    with pytest.raises(Unavailable) as caught:
        await run_script(Host(name="h", sudo=sudo), "")
    assert words in str(caught.value)


async def test_the_address_comes_from_ssh_and_the_login_methods_from_the_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_ssh(tmp_path, monkeypatch, 0, "user ops\nhostname 192.0.2.1\nport 22", "")
    assert await address_of(Host(name="h")) == "192.0.2.1"
    with pytest.raises(Unavailable, match="did not say which methods"):
        await offered_methods(Host(name="h"))
    fake_ssh(tmp_path, monkeypatch, 255, "", "Warning\nops@h: Permission denied (publickey,password).")
    assert await offered_methods(Host(name="h")) == ["password", "publickey"]
    with pytest.raises(Unavailable, match="h: SSH failed: ops@h: Permission denied"):
        await address_of(Host(name="h"))


def test_a_command_is_for_this_machine_or_for_ssh() -> None:
    assert Host().command() == [sys.executable, "-IS", "-"]
    assert Host(sudo=True).command()[:3] == ["sudo", "-n", "--"]
    remote = Host(name="ops@h", port=2222, sudo=True).command()
    assert remote[-8:] == ["ops@h", "--", "sudo", "-n", "--", "python3", "-IS", "-"]
    assert remote[remote.index("-p") + 1] == "2222"
