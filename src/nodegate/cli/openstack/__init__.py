"""`nodegate openstack`: tools for OpenStack test clouds."""

from __future__ import annotations

import typer

from nodegate.cli.openstack.hosts import hosts
from nodegate.cli.openstack.macs import macs
from nodegate.cli.openstack.provider import provider
from nodegate.cli.openstack.purge import purge

openstack = typer.Typer(no_args_is_help=True, help="Maintain and clean up OpenStack test clouds.")


openstack.command("hosts")(hosts)
openstack.command("macs")(macs)
openstack.command("purge")(purge)
openstack.add_typer(provider, name="provider")
