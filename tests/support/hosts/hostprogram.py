"""What an operator brings to a host: a jar that the JVM runs as a node."""

from __future__ import annotations

import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

NODE = Path(__file__).parents[2] / "java" / "LabNode.java"
OLDEST = "11"
"""The Java that IRI asks for."""


def jar(path: Path) -> None:
    """Compile the node. Skips the test where there is no compiler."""
    if shutil.which("javac") is None:
        pytest.skip("needs javac: Debian package default-jdk-headless")
    classes = path.with_suffix(".classes")
    _run("javac", "--release", OLDEST, "-d", classes, NODE)
    unfilled_jar(path)
    with zipfile.ZipFile(path, "a") as archive:
        for file in sorted(classes.iterdir()):
            archive.write(file, file.name)


def unfilled_jar(path: Path) -> None:
    """A jar that only names its program."""
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("META-INF/MANIFEST.MF", f"Manifest-Version: 1.0\r\nMain-Class: {NODE.stem}\r\n\r\n")


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 0, f"{command[0]}: {done.stderr[-2000:]}"
