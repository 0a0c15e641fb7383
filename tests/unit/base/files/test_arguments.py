"""The list of processes shows no secret of a command line."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from nodegate.base.files.arguments import replace_arguments

PROGRAM = """
import sys
from pathlib import Path
from nodegate.base.files.arguments import replace_arguments
replace_arguments(sys.argv[1:], ["up", "https://h/…", "far too long"])
sys.stdout.buffer.write(Path("/proc/self/cmdline").read_bytes())
"""


def test_other_processes_see_the_replaced_arguments() -> None:
    command = [sys.executable, "-c", PROGRAM, "up", "https://h/q7Xw2LmP", "short"]
    line = subprocess.run(command, check=True, capture_output=True, timeout=60).stdout
    assert [word.decode().rstrip() for word in line.split(b"\0")[3:]] == ["up", "https://h/…", "far t", ""]


def test_replacing_arguments_tolerates_missing_or_incomplete_proc_files(tmp_path: Path) -> None:
    replace_arguments(["up"], ["xx"], proc=tmp_path)
    (tmp_path / "cmdline").write_bytes(b"python\0up\0")
    (tmp_path / "stat").write_text("1 (python) S 0")
    replace_arguments(["up"], ["xx"], proc=tmp_path)
