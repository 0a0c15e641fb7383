"""`nodegate registry`: moves state to another registry, and restores or removes nodes that the registry has lost."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer
from pydantic import ValidationError
from typer import Argument, Option

from nodegate.base.files.private import owner_for, read_token
from nodegate.base.text.formats import plural
from nodegate.cli.backup import Config
from nodegate.cli.shared import output
from nodegate.cli.shared.options import AsJson, JsonOptions, State
from nodegate.daemon import registry_move
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import BadDocument
from nodegate.settings.load import load_settings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.views.models import LossSettled
from nodegate.views.recovery import RolledBack

registry = typer.Typer(
    no_args_is_help=True, help="Manage the registry, which stores the nodes, policies, bans and API keys."
)


@registry.command("restore")
def restore(*, options: JsonOptions) -> None:
    """Write back the nodes that the registry has lost.

    With Consul and Kubernetes, gateways write back all lost records by themselves; this keeps them and ends the alert.
    """
    _settle(options, "restore", "written back")


@registry.command("confirm")
def confirm(*, options: JsonOptions) -> None:
    """Accept the registry's current contents, and remove the nodes that it has lost."""
    _settle(options, "confirm", "let go")


@registry.command("rollback")
def rollback(*, options: JsonOptions) -> None:
    """Return to the older state that Consul or Kubernetes had before the gateways wrote their changes back.

    This reverts nodes, policies and bans, so it can lift access rules. API keys stay as they are.
    """
    done = options.call(RolledBack, "POST", "registry", "rollback")
    if not options.printed(done):
        output.note(f"reverted: {', '.join(done.reverted) or 'nothing'}")


@registry.command("move")
def move(
    *,
    target: Annotated[
        str,
        Argument(
            metavar="TARGET",
            help="URL of the new registry (`registry.url`), or a configuration file that has it.",
        ),
    ],
    source: Annotated[
        str | None,
        Option(
            "--from",
            metavar="SOURCE",
            help="The old registry, given like TARGET (default: the gateway's). `gateways://` is the state directory's copy of that removed registry.",
        ),
    ] = None,
    replace: Annotated[
        bool,
        Option("--replace", help="Overwrite and delete nodes, policies, API keys and plans in the target."),
    ] = False,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Show what would be copied, without writing anything.")
    ] = False,
    config: Config = None,
    state: State = None,
    as_json: AsJson = False,
) -> None:
    """Copy nodes, policies, bans, API keys and plans to another registry.

    The current registry is not changed.
    """
    directory = StateDir(state or default_state_dir(os.environ))
    directory.check_access()
    old = _own_settings(config, directory) if source is None else _settings_of(source, "--from")
    new = _settings_of(target, "TARGET")
    if new.registry.is_replicated:
        raise BadDocument.at("TARGET", "gateways:// was removed; name Consul, Kubernetes or sqlite")
    if _identity(old.registry) == _identity(new.registry):
        raise BadDocument.at(
            "TARGET", "is already this gateway's registry; name the old settings with --config"
        )
    before = set(directory.path.rglob("*"))
    try:
        moved = asyncio.run(
            registry_move.move(old, new, directory, SystemClock(), overwrite=replace, dry_run=dry_run)
        )
    finally:
        # Under sudo, give the files to the state directory's owner.
        if directory.path.exists() and (owner := owner_for(directory.lock)):
            for path in {*directory.path.rglob("*")} - before | {
                *directory.path.glob("*.json"),
                *directory.policies.glob("*"),
            }:
                with suppress(FileNotFoundError):
                    os.chown(path, *owner, follow_symlinks=False)
    counts = moved.counts(SystemClock().now())
    document = {**counts, "services_left": moved.services, "dry_run": dry_run}
    for what in moved.kept:
        output.note(f"the target keeps {what}")
    if JsonOptions(as_json=as_json).printed(document):
        return
    listed = ", ".join(f"{name.replace('api_', 'API ')}: {count}" for name, count in counts.items())
    output.note(f"{'would copy' if dry_run else 'copied'} {listed}")
    if moved.services:
        output.note(f"not copied: {plural(moved.services, 'node')} that others have registered in Consul")
    if not dry_run:
        output.note("now change [registry] in nodegate.toml, and restart each gateway")


def _own_settings(config: Path | None, directory: StateDir) -> Settings:
    if config is None and (recorded := read_token(directory.config)):
        config = Path(recorded)
    return load_settings(config, os.environ, try_files=False, allow_removed=True)


def _settings_of(text: str, argument: str) -> Settings:
    """The settings with the registry that `text`, the value of this `argument`, names by its URL or by a file."""
    if "://" not in text and text != "sqlite":
        return load_settings(Path(text), {}, try_files=False, allow_removed=True)
    try:
        return Settings().model_copy(update={"registry": RegistrySettings.model_validate({"url": text})})
    except ValidationError as error:
        raise BadDocument.at(argument, error.errors()[0]["msg"].removeprefix("Value error, ")) from error


def _identity(settings: RegistrySettings) -> object:
    """A value that is equal for settings that name the same registry."""
    return settings.url, settings.datacenter, settings.kubeconfig


def _settle(options: JsonOptions, route: str, action: str) -> None:
    settled = options.call(LossSettled, "POST", "registry", route)
    if options.printed(settled):
        return
    if settled.nodes:
        output.note(f"{action}: {', '.join(settled.nodes)}")
    elif not settled.left:
        output.note("the registry has lost no nodes, and no data loss is open")
    if settled.left:
        output.note(
            f"still kept: {', '.join(settled.left)}. Others registered these services, or list them in a source, and have to do it again; "
            "`nodegate registry confirm` lets them go"
        )
