"""Breaks each of the gateway's mechanisms on purpose, and shows that the checker notices.

    PYTHONPATH=tests .venv/bin/python -m consistency.mutations [NAME ...]

Each mutation in `mutations.toml` is applied to a temporary copy of the source. Exits with 1 if one goes unnoticed.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutation:
    name: str
    file: str
    """Relative to `src/nodegate`."""
    old: str
    new: str
    expected: str
    """The guarantee that the checker must report as violated, optionally followed by a colon and the rule."""
    arguments: str
    """The checker's arguments, with which the unchanged source passes."""

    def apply(self, source: str) -> str:
        """Raises ValueError unless the source has the old text exactly once."""
        if source.count(self.old) != 1:
            raise ValueError(f"{self.name}: {self.file} has {self.old!r} {source.count(self.old)} times")
        return source.replace(self.old, self.new)


def load() -> list[Mutation]:
    tables = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
    return [Mutation(name=name, **table) for name, table in tables.items()]


def run_checker(mutation: Mutation) -> str:
    """The checker's output for a mutated copy of the source."""
    with tempfile.TemporaryDirectory(prefix="ngm-") as directory:
        copy = Path(directory)
        shutil.copytree(ROOT / "src", copy / "src")
        path = copy / "src" / "nodegate" / mutation.file
        path.write_text(mutation.apply(path.read_text()))
        if path.suffix == ".zig":
            (copy / "scripts").mkdir()
            script = shutil.copy(ROOT / "scripts" / "build_guard.py", copy / "scripts")
            subprocess.run([sys.executable, script], cwd=copy, check=True, stdout=subprocess.DEVNULL)
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(copy / "src"), str(ROOT / "tests")))}
        command = [sys.executable, "-m", "consistency", *mutation.arguments.split()]
        return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=False).stdout


def main() -> int:
    mutations = {mutation.name: mutation for mutation in load()}
    parser = argparse.ArgumentParser(prog="python -m consistency.mutations", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"by default all: {', '.join(mutations)}")
    parser.add_argument("--jobs", type=int, default=1, help="mutations that run at the same time")
    parsed = parser.parse_args()
    if unknown := set(parsed.names) - mutations.keys():
        parser.error(f"unknown mutations: {', '.join(sorted(unknown))}")
    chosen = [mutations[name] for name in parsed.names or mutations]
    unnoticed = 0
    with ThreadPoolExecutor(parsed.jobs) as threads:
        for mutation, output in zip(chosen, threads.map(run_checker, chosen), strict=True):
            counterexample = re.search(rf"^{mutation.expected}.*\n(  .*\n)+", output, re.MULTILINE)
            unnoticed += counterexample is None
            verdict = f"noticed\n{counterexample[0]}" if counterexample else f"NOT NOTICED\n{output}"
            print(f"{mutation.name}: {verdict}", flush=True)
    return 1 if unnoticed else 0


if __name__ == "__main__":
    sys.exit(main())
