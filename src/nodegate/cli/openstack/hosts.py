"""`nodegate openstack hosts`: keeps the addresses of a cloud's servers in the hosts file."""

from __future__ import annotations

import difflib
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from typer import Option

from nodegate.base import files
from nodegate.base.text.formats import plural
from nodegate.cli.openstack.provider import Cloud
from nodegate.cli.shared import output
from nodegate.errors import Conflict, NodegateError, Refused, Unsafe
from nodegate.openstack import hostsfile, writefile
from nodegate.openstack.cloud import connect, servers_on

EXIT_OUT_OF_DATE = 1
"""Exit code of --check and --diff when the file is out of date, as in diff(1)."""


def hosts(
    *,
    cloud: Cloud = None,
    network: Annotated[str, Option(help="Network to take the addresses from.")] = "ctlplane",
    rename: Annotated[
        list[str] | None,
        Option(
            metavar="s/PATTERN/NAME/",
            help="Rule that maps server names to host names; the first match wins. Flags: d drops dashes, i ignores case, g replaces all matches (default: s/^overcloud-(?:nova)?(.+)$/\\1/d).",
        ),
    ] = None,
    file: Annotated[str, Option(help="Hosts file, or - to print the block.")] = "/etc/hosts",
    check: Annotated[
        bool, Option("--check", help="Change nothing; exit with 1 if the file is out of date.")
    ] = False,
    diff: Annotated[
        bool, Option("--diff", help="Change nothing; show the diff, and exit with 1 if there is one.")
    ] = False,
    remove: Annotated[
        bool, Option("--remove", help="Remove the block, without contacting the cloud.")
    ] = False,
    watch: Annotated[
        float | None,
        Option(metavar="SECONDS", min=1, help="Keep the file up to date, checking at this interval."),
    ] = None,
    name: Annotated[
        str | None, Option("--block", metavar="NAME", help="Name of the block (default: the cloud's name).")
    ] = None,
    sudo: Annotated[bool, Option("--sudo/--no-sudo", help="Use sudo if the file is not writable.")] = True,
) -> None:
    """Keep the cloud's servers in a marked block of the hosts file.

    Other lines are not changed. The exit code is 7 if a server was skipped because its name is taken or it has no
    address.
    """
    rules = tuple(map(hostsfile.parse_rule, rename or ())) or hostsfile.DEFAULT_RULES
    tag = name or cloud or "undercloud"

    def fetch_entries() -> hostsfile.Entries:
        found = hostsfile.entries_of(servers_on(connect(cloud), network), network, rules)
        if not found.entries:
            why = "; ".join(found.problems) or "the cloud has no server"
            raise Unsafe(f"{why}: nothing was changed (--remove deletes the block from {file})")
        return found

    if file == "-":
        found = fetch_entries()
        print(hostsfile.block(found.entries, tag), end="")
        _finish(Update(problems=found.problems))
        return
    path = Path(os.path.expanduser(file))
    entries = (lambda: hostsfile.Entries(entries=())) if remove else fetch_entries
    update = partial(update_file, path, tag, entries, check=check, diff=diff, sudo=sudo)
    if watch is None:
        _finish(update())
        return
    if check or diff or remove:
        raise typer.BadParameter("cannot be combined with --check, --diff or --remove", param_hint="--watch")
    output.note(f"keeping {file} current, every {watch:g} s")
    _watch(update, watch)


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """The result of updating the hosts file. `changed` means that the file was written. `differs` means that it is out
    of date but was not written. `diff` is the output of --diff."""

    summary: str = ""
    changed: bool = False
    differs: bool = False
    diff: str = ""
    problems: tuple[str, ...] = ()


def update_file(
    file: Path, tag: str, entries: Callable[[], hostsfile.Entries], *, check: bool, diff: bool, sudo: bool
) -> Update:
    """Write the `entries` to the block named `tag` in the hosts file. With `check` or `diff`, only report what would
    change. Raises NodegateError, leaving the file unchanged."""
    wanted = entries()
    before = files.read(file)
    found = hostsfile.without_collisions(before, wanted, tag)
    after = hostsfile.updated(before, found.entries, tag)
    lines = plural(len(found.entries), "line")
    if after == before:
        return Update(summary=f"{file} is up to date ({lines})", problems=found.problems)
    if check or diff:
        old, new = (text.expandtabs().splitlines(keepends=True) for text in (before, after))
        text = ""
        if diff:
            text = "".join(difflib.unified_diff(old, new, str(file), f"{file} (new)"))
        return Update(summary=f"{file} is out of date", differs=True, diff=text, problems=found.problems)
    expected = writefile.digest(before)
    try:
        writefile.replace(file, after, expected=expected)
    except Refused:
        if not sudo or os.geteuid() == 0:
            raise
        writefile.replace_as_root(file, after, expected=expected)
    summary = f"{file}: {lines} written, backup in {file}{writefile.BACKUP_SUFFIX}"
    return Update(summary=summary, changed=True, problems=found.problems)


def _watch(update: Callable[[], Update], interval: float) -> None:
    """Update the hosts file every `interval` seconds, forever. Problems are printed only when they change. An error
    leaves the file as it is, and does not end the loop."""
    known: tuple[str, ...] = ()
    while True:
        try:
            done = update()
        except NodegateError as error:
            problems: tuple[str, ...] = (str(error),)
        else:
            problems = done.problems
            if done.changed:
                output.note(done.summary)
        if problems != known:
            for problem in problems or ("all problems are resolved",):
                output.note(problem)
        known = problems
        time.sleep(interval)


def _finish(update: Update) -> None:
    print(output.clean(update.diff), end="")
    for line in (*update.problems, update.summary):
        if line:
            output.note(line)
    if update.differs:
        raise typer.Exit(EXIT_OUT_OF_DATE)
    if update.problems:
        raise typer.Exit(Conflict.exit_code)
