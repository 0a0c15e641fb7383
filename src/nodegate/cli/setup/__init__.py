"""`nodegate setup`: makes this server a hardened public node."""

from __future__ import annotations

import os
import platform
from typing import Annotated, Literal

import typer
from pydantic import Field
from typer import Option

from nodegate.cli.common.output import confirm, is_interactive, note
from nodegate.cli.common.waiting import note_on_interrupt
from nodegate.cli.setup import drafts, questions, steps
from nodegate.common.errors import Refused, Unavailable
from nodegate.tools.host.provision.rebased import Release
from nodegate.tools.host.services import CONFIG, SYSTEMD, own_program
from nodegate.tools.host.setup.answers import read_answers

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

    Run it again at any time: it continues where it stopped, and changes nothing on a finished server. The exit code is
    1 while the node does not serve at its public URL, or has not joined the pool.
    """
    if os.geteuid() != 0:
        raise Refused(f"this needs root: sudo {own_program()} setup")
    if not SYSTEMD.is_dir():
        raise Unavailable("systemd does not run here; `nodegate up` runs nodegate and its HAProxy without it")
    grpc = grpc and questions.checked("--grpc", grpc, Annotated[int, Field(ge=1, le=65_535)])
    stored = read_answers()
    may_ask = stored is None and not yes and is_interactive()
    found = None
    if not CONFIG.exists():
        found = questions.node_or_version(node, install_node, may_ask=may_ask)
    elif node or install_node:
        note(f"The nodes stay as {CONFIG} names them.")
    answers = questions.answers(stored, domain=domain, email=email, pool=pool, may_ask=may_ask)
    if isinstance(found, str):
        architecture = "arm64" if platform.machine() == "aarch64" else "x86_64"
        draft = drafts.draft(
            answers,
            admin,
            release=Release(network=network, version=found, architecture=architecture),
            grpc=grpc,
        )
    else:
        draft = drafts.draft(answers, admin, node=found, grpc=grpc)
    if answers != stored or (grpc is not None and not drafts.is_stored(draft.config)):
        note("\nThe plan:")
        for number, line in enumerate(draft.plan, start=1):
            note(f"  {number}. {line}")
        if not yes:
            confirm()
    with note_on_interrupt("the server keeps what was changed; the same command goes on from there"):
        is_finished = steps.carry_out(draft, answers)
    if not is_finished:
        raise typer.Exit(EXIT_UNFINISHED)
