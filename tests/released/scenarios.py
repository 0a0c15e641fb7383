"""Runs a release's own scenarios against the installed nodegate. Exits with 1 for a failure that `accepted.py` does not explain.

The test process imports the release's code, for its simulated nodes and its helpers. Every process that it starts runs the
installed code. So the scenarios reach today's gateway as a user's programs do: through commands and HTTP.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

import pytest

from released.accepted import SCENARIOS
from released.records import releases_with
from released.sources import sources_of
from support.daemon import preloaded
from support.packages.checkout import ROOT

_STARTS_NODEGATE = re.compile(r'support\.(gateway|cluster\.clusterbed) import|"-m", "nodegate"')


def run_scenarios(release: Path, folder: Path, arguments: Sequence[str]) -> dict[str, str]:
    """Run pytest in a copy of the release in `folder`. Returns what `read_report` does."""
    shutil.copytree(sources_of(release).parent, folder, dirs_exist_ok=True)
    shutil.copy(Path(__file__).with_name("scenarios_plugin.py"), folder / "conftest.py")
    packages = "tests/js/node_modules"  # a copy, because the scenarios' web server follows no links
    shutil.copytree(ROOT / packages, folder / packages, symlinks=True)
    # The scenarios of packaging build and install the release itself.
    files = sorted(
        file for file in folder.glob("tests/scenarios/*/test_*.py") if file.parent.name != "packaging"
    )
    report = folder / "report.xml"
    command = [
        *(sys.executable, "-m", "pytest", "-m", "not system", "--haproxy=wheel", f"--junit-xml={report}"),
        "--override-ini=pythonpath=src tests",  # unlike PYTHONPATH, child processes do not inherit it
        *arguments,
        *(str(file) for file in files if _STARTS_NODEGATE.search(file.read_text("utf-8"))),
    ]
    environ = os.environ | {"FORK_SERVER": preloaded.__file__}
    environ.pop("PYTHONPATH", None)
    code = subprocess.run(command, cwd=folder, env=environ, check=False).returncode
    if code not in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED}:
        sys.exit(code)
    return read_report(report.read_text("utf-8"))


def read_report(xml: str) -> dict[str, str]:
    """For each test that ran, by `MODULE::NAME`: the message of its failure, or "" if it passed."""
    failures: dict[str, str] = {}
    for case in ElementTree.fromstring(xml).iter("testcase"):
        problems = [*case.findall("failure"), *case.findall("error")]
        if problems or case.find("skipped") is None:
            module = case.attrib["classname"].rpartition(".")[2]
            name = f"{module}::{case.attrib['name']}"
            failures[name] = " ".join(each.get("message") or each.tag for each in problems)
    return failures


def unexpected(failures: Mapping[str, str], accepted: Collection[tuple[str, str]]) -> list[str]:
    """The tests that fail otherwise than `accepted` says, or pass although it lists them."""
    lines = []
    for name, message in failures.items():
        texts = [text for prefix, text in accepted if name.startswith(prefix)]
        if message and not any(text in message for text in texts):
            lines.append(f"{name} fails: {message.splitlines()[0]}")
        elif texts and not message:
            lines.append(f"{name} is accepted, but passes")
    return lines


def main() -> int:
    releases = {each.name: each for each in releases_with("commit")}
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other arguments go to pytest.")
    parser.add_argument("--release", choices=releases, default=list(releases)[-1])
    options, arguments = parser.parse_known_args()
    with TemporaryDirectory(prefix="ng-release-") as folder:
        failures = run_scenarios(releases[options.release], Path(folder), arguments)
    lines = unexpected(failures, SCENARIOS.get(options.release, {}))
    failed = sum(map(bool, failures.values()))
    summary = f"{options.release}: {len(failures) - failed} passed, {failed} failed, {len(lines)} unexpected"
    print(*lines, summary, sep="\n")
    return int(bool(lines) or not failures)


if __name__ == "__main__":
    sys.exit(main())
