"""`nodegate doctor`: checks hosts against the hardening rules."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer
from typer import Argument, Option

from nodegate import __version__
from nodegate.base.documents import Document
from nodegate.cli.doctor import tables
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.output import note, print_json
from nodegate.host.doctor.document import DoctorDocument, expired, load_document, silenced
from nodegate.host.doctor.facts import Expect, State
from nodegate.host.doctor.hosts import LOCAL, Host
from nodegate.host.doctor.report import exit_code, json_document, sarif_document
from nodegate.host.doctor.run import Audit, audit
from nodegate.model import Instant

DEFAULT_CONFIG = Path("/etc/nodegate/doctor.toml")


def doctor(
    hosts: Annotated[
        list[str] | None,
        Argument(metavar="HOST", help="SSH destinations, such as ops@node1 (default: this machine)."),
    ] = None,
    config: Annotated[
        Path | None,
        Option(
            "--config",
            "-c",
            help="File with expected values and silenced rules (default: /etc/nodegate/doctor.toml if it exists).",
        ),
    ] = None,
    stranger: Annotated[
        str | None,
        Option("--from", metavar="HOST", help="Host from which to test the other hosts' open ports."),
    ] = None,
    sudo: Annotated[
        bool, Option("--sudo", help="Use `sudo -n` on the hosts. Many checks need root.")
    ] = False,
    unit: Annotated[str | None, Option(help="The node's systemd unit, such as iri.service.")] = None,
    ssh_port: Annotated[int | None, Option("--ssh-port", "-p", help="SSH port of the hosts.")] = None,
    ssh_option: Annotated[
        list[str] | None,
        Option(
            "--ssh-option",
            "-o",
            metavar="NAME=VALUE",
            help="Option for ssh, such as IdentityFile=key. Repeatable.",
        ),
    ] = None,
    fix_hints: Annotated[bool, Option("--fix-hints", help="Explain each finding and how to fix it.")] = False,
    all_results: Annotated[bool, Option("--all", "-a", help="Also show the checks that passed.")] = False,
    sarif: Annotated[bool, Option("--sarif", help="Print SARIF 2.1.0.")] = False,
    rules: Annotated[bool, Option("--rules", help="List the rules and exit.")] = False,
    as_json: AsJson = False,
) -> None:
    """Check the security and configuration of hosts, without changing them.

    Exit codes: 0 no findings, 1 warnings, 2 critical findings, 3 a check was inconclusive, 4 a host was
    unreachable.
    """
    if rules:
        tables.print_rules(as_json=as_json)
        return
    document, source = _load(config)
    for name in (*(hosts or []), *([] if stranger is None else [stranger])):
        if name.startswith("-") or not name.strip():
            raise typer.BadParameter(f"{name!r} is not a host", param_hint="HOST")
    ssh_args = tuple(arg for option in ssh_option or [] for arg in ("-o", option))
    targets = [
        Host(name=name, port=ssh_port, options=ssh_args, sudo=sudo)
        for name in dict.fromkeys(hosts or [LOCAL])
    ]
    outsider = None
    if stranger is not None:
        outsider = Host(name=stranger, options=ssh_args)
    expect = document.expectation(version=__version__)
    if unit is not None:
        expect = replace(expect, unit=unit)
    today = datetime.now(UTC).date()
    audits = tuple(
        silenced(each, document.silence, today=today) for each in _audit(targets, expect, outsider)
    )
    expired_silences = () if source is None else expired(document, source, today=today)
    if sarif:
        print_json(sarif_document(audits, version=__version__))
    elif as_json:
        print_json(json_document(audits, expired_silences))
    else:
        tables.print_audits(audits, hints=fix_hints, everything=all_results)
    for fault in expired_silences:
        note(str(fault))
    raise typer.Exit(exit_code(audits))


def show_findings(*, skipped: Collection[str]) -> None:
    """Check this machine, and print the findings, apart from those of the `skipped` rules."""
    document, _ = _load(None)
    (found,) = _audit([Host()], document.expectation(version=__version__), None)
    found = replace(found, results=tuple(each for each in found.results if each.rule.id not in skipped))
    audits = [silenced(found, document.silence, today=datetime.now(UTC).date())]
    tables.print_audits(audits, hints=False, everything=False)
    if any(each.state is State.FAIL for each in found.results):
        note("`sudo nodegate doctor --fix-hints` explains each finding, and how to fix it.")


def _load(config: Path | None) -> tuple[DoctorDocument, Document | None]:
    if config is None and not DEFAULT_CONFIG.is_file():
        return DoctorDocument(), None
    return load_document(config or DEFAULT_CONFIG)


def _audit(hosts: Sequence[Host], expect: Expect, outsider: Host | None) -> Sequence[Audit]:
    with tables.progress([host.name for host in hosts]) as report:
        return asyncio.run(audit(hosts, expect, prober=outsider, now=Instant(time.time()), progress=report))
