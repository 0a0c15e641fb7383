"""`nodegate support`: a bundle for a bug report."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any

from typer import Option

from nodegate import __version__
from nodegate.base.text import redaction
from nodegate.cli.shared.connection import Target
from nodegate.cli.shared.options import DaemonOptions, JsonOptions
from nodegate.cli.shared.output import cell, console, note, table
from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import NodegateError
from nodegate.host import support as bundle
from nodegate.host.doctor.facts import Expect
from nodegate.host.doctor.hosts import Host
from nodegate.host.doctor.report import json_document
from nodegate.host.doctor.run import audit
from nodegate.host.support import Item
from nodegate.model import Instant
from nodegate.settings.load import load_settings
from nodegate.settings.nodes import FILE_KEY_PREFIX, is_reference

DEFAULT_CONFIG = Path("/etc/nodegate/nodegate.toml")


def support(
    *,
    output: Annotated[
        Path | None, Option("--output", "-f", help="File to write (default: nodegate-support-TIME.tar.gz).")
    ] = None,
    config: Annotated[
        Path | None,
        Option(
            "--config",
            "-c",
            envvar="NODEGATE_CONFIG",
            help="The gateway's configuration file, if it is not /etc/nodegate/nodegate.toml.",
        ),
    ] = None,
    unit: Annotated[
        str | None, Option(help="The node's systemd unit, such as iri.service (default: detected).")
    ] = None,
    with_doctor: Annotated[bool, Option("--doctor/--no-doctor", help="Include a check of this host.")] = True,
    options: JsonOptions,
) -> None:
    """Write a bundle for a bug report: versions, settings, status, logs and a host check.

    Secrets are removed, but the addresses of clients and nodes are not. Review the bundle before you send it.
    """
    now = Instant(time.time())
    name = time.strftime("nodegate-support-%Y%m%d-%H%M%S", time.gmtime(now))
    path = output or Path(f"{name}.tar.gz")
    directory = StateDir(options.state or default_state_dir(os.environ))
    target = _target(options)
    settings = config
    if settings is None and os.path.isfile(DEFAULT_CONFIG):
        settings = DEFAULT_CONFIG
    node = bundle.node_unit(unit)
    secrets = (directory.token, directory.metrics_token, *_files(directory.keys))
    known = _known_secrets(settings, secrets, target, "" if node is None else bundle.unit_settings(node))
    items = _items(settings, directory.path, target, node, with_audit=with_doctor)
    document, files = bundle.redact_items(items, known, at=now)
    bundle.write_bundle(path, files, at=now, folder=name)
    if not options.printed({"file": str(path), **document}):
        _show(document, path)


def _target(options: DaemonOptions) -> Target | None:
    """The running daemon, or None with a note: a bundle is needed most when the daemon is not running."""
    try:
        return options.target()
    except NodegateError as error:
        if options.admin is not None:
            raise
        note(f"without the daemon's documents: {error}")
        return None


def _known_secrets(
    settings: Path | None, secrets: Sequence[Path], target: Target | None, node: str
) -> tuple[str, ...]:
    """Collect the secret values to redact from the support bundle.

    They come from the configuration file `settings`, the files that it names, the files `secrets`, the environment, the
    admin token in `target`, and the node's configuration text `node`.
    """
    text = ""
    kept = []
    if settings is not None:
        text = _text(settings)
        kept = [settings.parent / name for name in redaction.secret_files(text)]
    lines = [line.strip() for path in (*secrets, *kept) for line in _text(path).splitlines()]
    found = [
        *redaction.environment_secrets(os.environ),
        *redaction.secret_values(text),
        *redaction.secret_values(node),
        *_declared_secrets(settings),
        *lines,
    ]
    return tuple(
        value for value in redaction.with_url_parts([*found, "" if target is None else target.token]) if value
    )


def _declared_secrets(settings: Path | None) -> tuple[str, ...]:
    """The secret values in the configuration file `settings`. Empty if the file cannot be loaded; secrets are then
    still redacted by the names of their settings."""
    try:
        loaded = load_settings(settings, os.environ, allow_removed=True)
        keys = [node.key for node in loaded.nodes if node.key is not None]
        return (
            *redaction.declared_secrets(loaded),
            *(
                _text(Path(key.removeprefix(FILE_KEY_PREFIX))).strip() if is_reference(key) else key
                for key in keys
            ),
        )
    except NodegateError:
        return ()


def _files(folder: Path) -> list[Path]:
    """List a folder. Empty if it is not readable, in which case none of it gets into the bundle either."""
    try:
        return list(folder.iterdir())
    except OSError:
        return []


def _text(path: Path) -> str:
    """Read a file that may hold secrets to redact. Returns "" if it is not readable; the support bundle is then still
    redacted by setting names and patterns."""
    try:
        return bundle.read_plain(path.resolve())
    except OSError:
        return ""


def _items(
    settings: Path | None, state: Path, target: Target | None, node: str | None, *, with_audit: bool
) -> Iterator[Item]:
    yield bundle.versions()
    if settings is None:
        yield Item(name="nodegate.toml", source="--config", missing="no settings file was named")
    else:
        yield bundle.one_file(settings, "nodegate.toml")
    if os.path.isdir(state):  # Path.is_dir raises if a parent directory is not accessible
        yield from bundle.state_files(state)
    else:
        yield Item(name="state", source=str(state), missing="is not there, or may not be read by this user")
    if target is not None:
        yield from bundle.daemon(target.url, target.token)
    yield from bundle.journal(node)
    if with_audit:
        expect = Expect(version=__version__)
        now = Instant(time.time())
        audits = asyncio.run(audit([Host()], expect, now=now, progress=lambda host, state: None))
        document = json_document(audits, ())
        yield Item(name="doctor.json", source="nodegate doctor", text=json.dumps(document, indent=2))


def _show(document: dict[str, Any], path: Path) -> None:
    rows = (
        (
            each["name"],
            f"{each['bytes']:,}",
            ", ".join(f"{count} {kind}" for kind, count in each["removed"].items()),
        )
        for each in document["files"]
    )
    screen = console()
    screen.print(table(("FILE", "BYTES", "REMOVED"), rows, right=("BYTES",), fold="REMOVED"))
    for entry in document["left_out"]:
        screen.print(cell(f"left out: {entry['name']}: {entry['why']}"), style="dim")
    screen.print(cell(f"{path}: look through it before you send it"))
