"""Preflight checks that find what would stop `nodegate setup` halfway. They reuse the checks of its steps."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodegate.daemon.state import SERVICE_STATE
from nodegate.errors import Conflict, Unsafe
from nodegate.host import services
from nodegate.host.addresses import taken_addresses
from nodegate.host.provision.document import Fleet
from nodegate.host.provision.firewall import openings_by_port
from nodegate.host.provision.role.roles.nodehost.files import refusals
from nodegate.host.provision.run import ROLE
from nodegate.host.rules import WANTED, role_variables
from nodegate.host.setup import machine
from nodegate.settings.sections import Settings

UNCHANGED = "Nothing is changed."
_WEB_PORTS = re.compile(r":(80|443)\b")
_WITHOUT_WEB_PORTS = f"""\
HTTPS needs ports 80 and 443, because Let's Encrypt and clients call those. Choose one of these:
  - Serve without HTTPS on port {WANTED.client_port}: repeat the command with --domain ""
  - Let your web server do HTTPS: do the same, and then forward to that port, as docs/guides/behind-a-proxy.md shows
  - Stop that program for good, and repeat the command"""


def check_system() -> None:
    """Raise Unsafe if this system cannot be set up, or if the services could not run this nodegate."""
    if reasons := list(refusals.system_refusals()):
        advice = "`nodegate init` and `nodegate install` run the gateway without hardening the host."
        raise Unsafe("\n".join([*reasons, f"{UNCHANGED} {advice}"]))
    services.check_python()


def check_plan(settings: Settings, fleet: Fleet, *, with_certbot: bool) -> None:
    """Check that the plan can be carried out.

    Raises Conflict if another program has one of the gateway's ports, Unsafe if SSH or the firewall cannot be changed,
    and Unavailable if Ansible cannot be installed."""
    if problems := list(dict.fromkeys(_taken_ports(settings))):
        needs_web_ports = with_certbot and any(map(_WEB_PORTS.search, problems))
        advice = _WITHOUT_WEB_PORTS if needs_web_ports else "Afterwards, repeat the command."
        raise Conflict("\n".join([*problems, f"{UNCHANGED} {advice}"]))
    if reasons := list(_host_refusals(fleet)):
        raise Unsafe("\n".join([*reasons, f"{UNCHANGED} Afterwards, repeat the command."]))
    machine.missing_packages(with_certbot=with_certbot)


def _taken_ports(settings: Settings) -> Iterator[str]:
    for each in taken_addresses(settings, SERVICE_STATE):
        # Drop the text after the colon: it advises editing a nodegate.toml that may not exist yet.
        yield each.problem.partition(": ")[0] + (f"; to free it, {each.remove}" if each.remove else "")


def _host_refusals(fleet: Fleet) -> Iterator[str]:
    """Yield the reasons why provisioning would refuse this host's disk space, firewall or SSH settings.

    The checks are called directly, because Ansible may not be installed yet."""
    host = fleet.hosts[0]
    template = (ROLE / "roles/nodehost/templates/sshd.conf.j2").read_text()
    values = role_variables()
    hardened = re.sub(r"\{\{ (\w+) \}\}", lambda name: str(values.get(name[1], "")), template)
    wanted = {
        "admin": fleet.ssh.user,
        "ssh_port": host.ssh_port or fleet.ssh.port,
        "sshd_file": machine.SSHD_FILE,
        "guarded": [{"path": machine.SSHD_FILE, "content": hardened}],
        "answers": {"keep": host.keep, "give_up": host.give_up},
        "openings": openings_by_port(fleet, host, None),
        "trusted_interfaces": fleet.firewall.trusted_interfaces,
    }
    yield from refusals.room_refusals()
    yield from refusals.firewall_refusals(wanted)
    yield from refusals.sshd_refusals(wanted)
