"""`nodegate uninstall`: undoes `setup` and `install`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from functools import partial
from typing import Annotated

from typer import Option

from nodegate.cli.join import leave
from nodegate.cli.shared.output import confirm, note
from nodegate.cli.shared.waiting import note_on_interrupt
from nodegate.cli.up import SERVICE
from nodegate.errors import Conflict, NodegateError
from nodegate.host.provision.role.roles.nodehost.files import firewalls, record
from nodegate.host.services import begin_as_root, own_program
from nodegate.host.setup import machine
from nodegate.host.survey import Survey
from nodegate.host.undo import data, firewall, gateway, hardening, ssh
from nodegate.host.undo.steps import Step
from nodegate.host.versions import original_program
from nodegate.render.systemd import CONTROL


def uninstall(
    *,
    purge: Annotated[
        bool, Option("--purge", help="Also delete the gateway's settings and state, such as its API keys.")
    ] = False,
    restore_ssh: Annotated[
        bool, Option("--restore-ssh", help="Also give SSH its former port and ways to log in.")
    ] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Ask nothing, and carry out the plan.")] = False,
) -> None:
    """Undo `setup` and `install` on this server. Needs root.

    It shows its plan first, with everything that stays. The node and its data are never touched. After an
    interruption, the same command continues.
    """
    _check_host()
    steps = list(_steps(purge=purge, restore_ssh=restore_ssh))
    actions = [(step.text, step.action) for step in steps if step.action]
    note("The plan:" if actions else "There is nothing to undo.")
    for number, (text, _) in enumerate(actions, start=1):
        note(f"  {number}. {text}")
    for step in steps:
        if not step.action:
            note(f"  - {step.text}")
    if not actions:
        return
    if not yes:
        confirm()
    with note_on_interrupt("the same command goes on from there"):
        for _, action in actions:
            action()
    note("Done.")


def _check_host() -> None:
    begin_as_root("uninstall")
    if CONTROL in record.read()["units"]:
        raise Conflict(
            "`nodegate provision` has installed this gateway: take it out of the fleet file instead"
        )
    if firewalls.is_interrupted():
        raise Conflict("a change of SSH and the firewall is about to be rolled back: try again in a minute")


def _steps(*, purge: bool, restore_ssh: bool) -> Iterator[Step]:
    yield from _pool_steps()
    yield from gateway.service_steps()
    is_local = not machine.is_managed_remotely()
    if is_local:
        # Change the firewall before SSH, so that SSH's port is already open when SSH moves to it.
        yield from firewall.steps(ssh.ports_afterwards(restore=restore_ssh))
        command = shlex.join(["sudo", str(original_program() or own_program()), "uninstall"])
        yield from ssh.steps(restore=restore_ssh, command=command)
        yield from hardening.steps()
        yield from hardening.record_steps()
    else:
        yield Step("The hardening stays, because it comes from a fleet file on another machine.")
    # Keep the fleet file if a node was installed from it. A later `setup` would write a new file without the node, and
    # so remove the node's service.
    has_node = is_local and bool(record.read()["units"])
    yield from data.steps(purge=purge, keeps_fleet=has_node)
    yield from gateway.program_steps()


def _pool_steps() -> Iterator[Step]:
    try:
        pages = sorted({each.page for each in SERVICE.client().status().memberships})
    except NodegateError:
        if Survey().has_unit(CONTROL):
            yield Step(
                "The gateway does not respond, so no pool that it has joined is notified. Such a pool drops it later."
            )
        return
    for page in pages:
        yield Step(f"Leave the pool at {page}", partial(leave, page, options=SERVICE))
