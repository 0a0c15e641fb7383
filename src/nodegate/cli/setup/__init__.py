"""`nodegate setup`: makes this server a hardened public node."""

from __future__ import annotations

import platform
from typing import Annotated, Literal

import typer
from pydantic import Field
from typer import Option

from nodegate.cli.setup import drafts, questions, steps
from nodegate.cli.shared.detection import NamedNode
from nodegate.cli.shared.output import confirm, is_interactive, note
from nodegate.cli.shared.waiting import note_on_interrupt
from nodegate.errors import Conflict
from nodegate.host.provision.document import User
from nodegate.host.provision.rebased import Release
from nodegate.host.services import begin_as_root
from nodegate.host.setup import machine, preflight
from nodegate.host.setup.answers import Answers, read_answers
from nodegate.settings.sections import Settings

EXIT_UNFINISHED = 1


def setup(
    *,
    domain: Annotated[
        str | None,
        Option(metavar="NAME", help="Domain that points to this server, for HTTPS. Empty for none."),
    ] = None,
    email: Annotated[
        str | None, Option(metavar="ADDRESS", help="Your email address, for the certificate and the pool.")
    ] = None,
    pool: Annotated[
        str | None,
        Option(metavar="URL", help="Registration page of a community's pool to join. Empty for none."),
    ] = None,
    node: Annotated[
        str | None, Option(metavar="[KIND=]URL", help="Your node's API (default: found on this server).")
    ] = None,
    grpc: Annotated[
        str | None,
        Option(
            metavar="PORT",
            help="Port of your IOTA node's gRPC, to publish it too (default: found in the first run). Empty for none.",
        ),
    ] = None,
    install_node: Annotated[
        str | None,
        Option(metavar="VERSION", help="Install this release of IOTA's node, if no node runs here."),
    ] = None,
    network: Annotated[
        Literal["mainnet", "testnet"], Option(help="Network of the node to install.")
    ] = "mainnet",
    admin: Annotated[
        str | None,
        Option(
            metavar="USER",
            help="Who logs in from now on (default: you, or a new user admin if you are root).",
        ),
    ] = None,
    yes: Annotated[bool, Option("--yes", "-y", help="Ask nothing, and carry out the plan.")] = False,
) -> None:
    """Make this server a public node: service, HTTPS, firewall and hardening. Needs root.

    It finds your node, asks a few questions, and shows its plan before it changes anything. SSH keeps its port and
    passwords until you run the command again from a new login with a key.

    Run it again at any time: it continues where it stopped, and changes nothing on a finished server. An option
    changes its answer, and an empty one takes it back. The exit code is 1 while something is left to do, as when the
    node does not serve at its public URL. `nodegate uninstall` undoes it.
    """
    begin_as_root("setup")
    if machine.is_managed_remotely():
        raise Conflict(
            f"a fleet file that is not {machine.FLEET} has set this server up: go on with that file and `nodegate provision`"
        )
    preflight.check_system()
    grpc = grpc and questions.checked("--grpc", grpc, Annotated[int, Field(ge=1, le=65_535)])
    # Treat an empty value as not given, because it may come from a script's unset variable. For other options, an empty
    # value clears the stored answer, but these options are not stored.
    node, install_node = node or None, install_node or None
    admin = questions.checked("--admin", admin, User) if admin else None
    stored = read_answers()
    may_prompt = not yes and is_interactive()
    may_ask = stored is None and may_prompt
    if (settings := drafts.stored_settings()) is None:
        found: NamedNode | str | None = questions.node_or_version(node, install_node, may_ask=may_prompt)
    else:
        found = questions.other_node(settings, node, install_node)
    answers = questions.answers(stored, domain=domain, email=email, pool=pool, may_ask=may_ask)
    choices = drafts.Choices(
        node=None if isinstance(found, str) else found,
        release=_release(found, network) if isinstance(found, str) else None,
        grpc=grpc,
        admin=admin,
        ends_https=domain == "" and stored is not None and _has_own_https(stored, settings),
    )
    draft = drafts.draft(stored, settings, answers, choices)
    preflight.check_plan(draft.settings, draft.fleet, with_certbot=answers.domain is not None)
    has_options = any(each is not None for each in (node, grpc, admin))
    has_new_answers = answers != stored or (has_options and not draft.is_stored)
    pending = list(steps.pending_changes())
    if has_new_answers or pending or not draft.is_stored:
        note("\nThe plan:")
        for number, line in enumerate((*pending, *draft.plan), start=1):
            note(f"  {number}. {line}")
        # Ask for confirmation at a terminal. A script must pass --yes only if it changes an answer, so it can continue
        # an interrupted run without that option.
        if may_prompt or (has_new_answers and not yes):
            confirm()
    with note_on_interrupt("the server keeps what was changed; the same command goes on from there"):
        is_finished = steps.carry_out(draft, stored, answers)
    if not is_finished:
        raise typer.Exit(EXIT_UNFINISHED)


def _release(version: str, network: str) -> Release:
    architecture = "arm64" if platform.machine() == "aarch64" else "x86_64"
    return Release(network=network, version=version, architecture=architecture)


def _has_own_https(stored: Answers, settings: Settings | None) -> bool:
    """True if HTTPS was configured by `nodegate setup`, rather than by the server's owner. Settings that name a missing
    certificate file count too, because releases up to 0.8.0 left such settings behind when the domain was removed."""
    file = settings.gateway.tls_certificate if settings else None
    return stored.domain is not None or (file is not None and not file.exists())
