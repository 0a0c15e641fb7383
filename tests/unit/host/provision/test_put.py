"""How the role installs files and directories: only differences are written and reported."""

from __future__ import annotations

import grp
import json
import os
import pwd
import subprocess
import sys
from pathlib import Path
from typing import Any

from nodegate.host.provision.run import ROLE

LOOK, FACTS, PUT = (
    (ROLE / f"roles/nodehost/files/{name}.py").read_text() for name in ("look", "facts", "put")
)


def item(path: Path, content: str | None = None, **values: Any) -> dict[str, Any]:
    me = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(os.getgid()).gr_name}
    text = {} if content is None else {"content": content}
    return {"path": str(path), "mode": "0755" if content is None else "0644", **me, **text, **values}


def put(*items: dict[str, Any], code: int = 0, **how: Any) -> tuple[list[dict[str, Any]], str]:
    """The reported changes, and the error message of a failure."""
    wanted = {"items": items, "texts": {}, "notes": {}, "diff": True, **how}
    done = subprocess.run(
        [sys.executable, "-c", LOOK, "facts", FACTS, "put", PUT],
        input=json.dumps(wanted),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == code, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()], done.stderr


def test_an_edit_keeps_the_bytes_of_lines_that_are_not_utf_8(tmp_path: Path) -> None:
    path = tmp_path / "nftables.conf"
    before = b"# B\xfcro\n# B\xe4ro\nflush ruleset\n"
    path.write_bytes(before)
    edited = item(path, before.decode(errors="replace") + "include\n")
    put(edited)
    assert path.read_bytes() == before + b"include\n"
    assert put(edited) == ([], "")


def test_differences_are_written_and_reported_once_without_revealing_secrets(tmp_path: Path) -> None:
    folder = tmp_path / "a"
    plain = tmp_path / "a/plain"
    secret = tmp_path / "a/secret"
    items = (item(folder), item(plain, "new\n", validate="grep new %s"), item(secret, "pass\n", mode="0600"))
    assert put(item(tmp_path / "x", "new\n"), check=True)[0][0]["item"] == str(tmp_path / "x")
    assert not (tmp_path / "x").exists()

    changes, _ = put(*items, notes={str(secret): "1 line added"})
    assert [one["item"] for one in changes] == [str(folder), str(plain), f"{secret} (1 line added)"]
    assert [one.get("diff", {}).get("after") for one in changes] == [None, "new\n", None]
    assert (plain.read_text(), secret.read_text(), secret.stat().st_mode & 0o777) == (
        "new\n",
        "pass\n",
        0o600,
    )
    assert put(*items) == ([], "")
    plain.chmod(0o600)
    assert [one["item"] for one in put(*items)[0]] == [str(plain)]


def test_a_file_that_its_program_refuses_stays_as_it_was(tmp_path: Path) -> None:
    file = tmp_path / "rules"
    after = tmp_path / "after"
    file.write_text("old\n")
    changes, words = put(item(file, "bad\n", validate="grep -q good %s"), item(after, "x"), code=1)
    assert changes == []
    assert words.startswith(f"{file}: ")
    assert file.read_text() == "old\n"
    assert [path.name for path in tmp_path.iterdir()] == ["rules"]
