"""`nodegate openstack macs`: lists the MAC addresses of the libvirt machines that stand in for bare-metal servers."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Literal

import typer
from typer import Option

from nodegate.base.files.text import read_text
from nodegate.cli.shared import output
from nodegate.cli.shared.options import errors_at
from nodegate.openstack.domains import FORMATS, Power, machines_on

POWER_PANEL = "Power settings (ironic, instackenv)"


def macs(
    *,
    connect: Annotated[
        str, Option(envvar="LIBVIRT_DEFAULT_URI", metavar="URI", help="Connection URI of libvirt.")
    ] = "qemu:///system",
    network: Annotated[str, Option(help="Name of a network or bridge.")] = "brbm",
    match: Annotated[
        str, Option(metavar="PATTERN", help="Shell pattern for domain names.")
    ] = "baremetalbrbm*",
    form: Annotated[
        Literal["plain", "json", "ironic", "instackenv"],
        Option("--format", help="Output format; plain is one address per line."),
    ] = "plain",
    pm_type: Annotated[str, Option(help="Power management driver.", rich_help_panel=POWER_PANEL)] = "ipmi",
    pm_addr: Annotated[
        str,
        Option(metavar="ADDRESS", help="Address of the management controllers.", rich_help_panel=POWER_PANEL),
    ] = "127.0.0.1",
    pm_port: Annotated[
        int,
        Option(
            min=1,
            max=65_535,
            help="Port of the first machine's controller; the others follow it.",
            rich_help_panel=POWER_PANEL,
        ),
    ] = 6230,
    pm_user: Annotated[
        str, Option(help="User name for the controllers.", rich_help_panel=POWER_PANEL)
    ] = "admin",
    pm_password_file: Annotated[
        Path | None, Option(help="File with the password.", rich_help_panel=POWER_PANEL)
    ] = None,
) -> None:
    """Print the MAC addresses of virtual bare-metal machines.

    Stopped machines are included, and the order is natural (vm2 before vm10). The exit code is 1 if there are none.
    """
    power = Power(type=pm_type, address=pm_addr, port=pm_port, user=pm_user)
    if pm_password_file is not None:
        with errors_at(pm_password_file, "--pm-password-file"):
            power = replace(power, password=read_text(pm_password_file).strip())
    found = machines_on(connect, network, match)
    if not found:
        output.note(f"no domain at {connect} matches {match!r} and has an interface on {network!r}")
        raise typer.Exit(1)
    print(FORMATS[form](found, power))
