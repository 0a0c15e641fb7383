"""A service that does not stay up is named with its program's own last words."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from nodegate.host.provision.run import ROLE

SETTLED = ROLE / "roles/nodehost/files/settled.sh"
JAVA = """\
NOTE: Picked up JDK_JAVA_OPTIONS: -Xmx4g
Unrecognized option: -Xbad
Error: Could not create the Java Virtual Machine.
Error: A fatal exception has occurred. Program will exit.
"""


def said_of_a_unit(folder: Path, journal: str) -> str:
    """The report on iri.service, which is about to start again and has `journal`."""
    (folder / "journal").write_text(journal)
    for name, does in (
        ("systemctl", "echo activating auto-restart 3"),
        ("journalctl", f"cat {folder}/journal"),
    ):
        (folder / name).write_text(f'#!/bin/sh\n[ "$1" = --sync ] || {does}\n')
        (folder / name).chmod(0o755)
    done = subprocess.run(
        ["sh", SETTLED, "1700000000", "iri.service"],
        env={"PATH": f"{folder}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (done.returncode, done.stdout) == (1, "")
    return done.stderr


def test_output_repeated_at_each_start_is_reported_once(tmp_path: Path) -> None:
    assert said_of_a_unit(tmp_path, JAVA * 3) == "iri.service does not stay up:\n" + JAVA.partition("\n")[2]


def test_only_the_last_lines_of_a_long_journal_are_reported(tmp_path: Path) -> None:
    journal = "".join(f"line {number}\n" for number in range(20))
    assert said_of_a_unit(tmp_path, journal).splitlines() == [
        "iri.service does not stay up:",
        *(f"line {number}" for number in range(15, 20)),
    ]
