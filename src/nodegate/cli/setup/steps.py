"""The steps of `nodegate setup`. Each reuses another command's code, and is skipped if its work is already done."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_address

from nodegate import __version__
from nodegate.base.files import rewrite
from nodegate.base.files.private import write_private
from nodegate.base.net.addresses import is_address, url_host_port
from nodegate.base.net.families import loopback
from nodegate.base.text.formats import plural
from nodegate.cli.doctor import show_findings
from nodegate.cli.nodes.naming import companions_of
from nodegate.cli.provision import show_progress
from nodegate.cli.setup import membership
from nodegate.cli.setup.drafts import Draft, has_text
from nodegate.cli.shared.output import note
from nodegate.cli.up import SERVICE, wait_until_healthy
from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.state import SERVICE_STATE
from nodegate.errors import NodegateError, Unavailable, Unsafe
from nodegate.host import certificate, packages, services
from nodegate.host.copies import keep_copy
from nodegate.host.provision import run
from nodegate.host.provision.downloads import CACHE, pin_checksums
from nodegate.host.provision.events import HostOutcome
from nodegate.host.provision.gateway_config import CERTIFICATE_FILE
from nodegate.host.provision.reading import read_fleet
from nodegate.host.services import CONFIG
from nodegate.host.setup import machine, plan
from nodegate.host.setup.answers import Answers, read_answers, write_answers
from nodegate.host.setup.machine import DOWNLOADS, FLEET
from nodegate.host.survey import Survey
from nodegate.host.versions import is_older, upgrade_advice
from nodegate.model import Failure, Node, Reading
from nodegate.model.companions import url_at_port
from nodegate.nodes.probe.detect import detect
from nodegate.render.systemd import CONTROL
from nodegate.settings.load import load_settings
from nodegate.settings.sections import ProbeSettings
from nodegate.views.state_index import snapshot_advice

CALL_TIMEOUT = 30.0
"""Seconds to retry the test call through the gateway, which may take ten seconds to load a new certificate."""
AGAIN = "sudo nodegate setup"
SETTLED_BY_LOGIN = ("ssh-root-login", "ssh-passwords", "ssh-port", "ssh-tries", "ssh-x11")
"""The `nodegate doctor` rules about SSH that are expected to fail until the owner has confirmed the new SSH login."""


def pending_changes() -> Iterator[str]:
    """Yield the lines that the plan shown to the user needs for an existing installation. There is a line if
    nodegate.toml exists without a systemd service, or if the running gateway is an older release."""
    if not CONFIG.exists():
        return
    if not Survey().has_unit(CONTROL):
        yield f"Use the settings that are in {CONFIG}."
    elif (running := _running_version()) and is_older(running):
        yield f"Upgrade the gateway from {running} to {__version__}."


def carry_out(draft: Draft, stored: Answers | None, answers: Answers) -> bool:
    """Run the setup steps that are not done yet, and print the result. Returns False if something is left to do.

    Errors while installing the services or hardening the host propagate, because the later steps depend on both.
    """
    before = stored or answers
    if draft.ends_https:
        _retire_certificates()
    _write_files(draft)
    # If the user has chosen another community pool, keep the old one in the stored answers until the gateway has left
    # it. After an interruption, the next run then still knows which pool to leave.
    leaves_pool = before.pool not in {None, answers.pool}
    _store(
        answers.model_copy(update={"pool": before.pool, "email": before.email}) if leaves_pool else answers
    )
    packages.finish_interrupted()
    for package in machine.missing_packages(with_certbot=answers.domain is not None):
        note(f"Installing the package {package}")
        packages.install_package(package)
    # Start the gateway before the firewall closes the node's own port.
    _heading("Service")
    _run_services()
    if leaves_pool:
        membership.leave_former(before, SERVICE)
        _store(answers)
    _heading("Firewall and hardening")
    _harden()
    problem = _certify(answers) or _call(draft.url)
    if not problem and answers.pool is not None:
        _heading("Pool")
        problem = membership.join_chosen(before, answers, draft.url, SERVICE)
    membership.note_others(answers, SERVICE)
    _heading("Security check")
    _check_security()
    _heading("Result")
    if problem:
        note(f"{problem}\nThen run `{AGAIN}` again.")
    else:
        print(f"Your node is public at {draft.url}", flush=True)
        if is_address(host := url_host_port(draft.url)[0]) and not ip_address(host).is_global:
            note(
                f"{host} is a private address. From the internet, use your server's public one, also for SSH."
            )
    _explain_login(answers.domain)
    if advice := upgrade_advice("setup"):
        note(f"\n{advice}")
    return not problem and not advice


def _heading(title: str) -> None:
    note(f"\n== {title}")


def _write_files(draft: Draft) -> None:
    """Write the fleet file and nodegate.toml, if they have changed. nodegate.toml is written last: after an
    interruption, the next run must still find the previous ports and nodes in it."""
    CONFIG.parent.mkdir(exist_ok=True)
    if not has_text(FLEET, draft.fleet_text):
        rewrite(FLEET, draft.fleet_text)
    if not CONFIG.exists():
        write_private(CONFIG, draft.config)
    elif not has_text(CONFIG, draft.config):
        if draft.replaces_node:
            note(f"{CONFIG} is kept as {keep_copy(CONFIG)}")
        rewrite(CONFIG, draft.config)


def _store(answers: Answers) -> None:
    if read_answers() != answers:
        write_answers(answers)


def _running_version() -> str | None:
    with suppress(NodegateError):
        return SERVICE.client().status().version
    return None


def _run_services() -> None:
    """Install or upgrade the gateway's systemd services."""
    if services.services_are_current() and not is_older(_running_version() or __version__):
        note("The gateway runs.")
    else:
        services.install(None, replace=False, report=note, responds=partial(wait_until_healthy, SERVICE))


def _retire_certificates() -> None:
    for lineage in certificate.own_lineages(CONFIG):
        certificate.retire(lineage)
    certificate.remove(CONFIG.with_name(CERTIFICATE_FILE))


def _check_security() -> None:
    """Print the findings of `nodegate doctor`, for information only. SSH findings are left out until the owner has
    confirmed the new SSH login, because that confirmation resolves them."""
    show_findings(skipped=SETTLED_BY_LOGIN if machine.awaits_login() else ())


def _harden() -> None:
    """Provision this host as its fleet file describes, including the firewall and SSH. Raises Unsafe if a safety check
    refuses the host, and Unavailable if a step fails."""
    source = read_fleet(FLEET)
    if any(not download.sha256 for download in source.fleet.downloads):
        if not (link := FLEET.with_name(CACHE)).exists():
            DOWNLOADS.mkdir(exist_ok=True)
            link.symlink_to(DOWNLOADS)
        pin_checksums(source, FLEET, note)
        if advice := snapshot_advice(source.fleet.restored_version):
            note(" ".join(advice))
        source = read_fleet(FLEET)
    with show_progress(check=False) as show:
        (report,) = run.provision(source, run.Options(), show, note)
    if not report.is_well:
        error = Unsafe if report.outcome is HostOutcome.REFUSED else Unavailable
        raise error(f"{report.message}\nThe fleet file is {FLEET}. Afterwards, run `{AGAIN}` again.")
    machine.MARKER.touch()
    if machine.share_root_keys(source.fleet.ssh.user):
        note(f"{source.fleet.ssh.user} has got root's keys.")
    note(
        f"Done, with {plural(len(report.changes), 'change')}." if report.changes else "Nothing has to change."
    )


def _certify(answers: Answers) -> str | None:
    """Get the certificate, unless the gateway has one. Returns an explanation if that is not possible yet."""
    gateway = load_settings(CONFIG, {}, try_files=False).gateway
    if answers.domain is None or gateway.acme is None or gateway.tls_certificate is None:
        return None
    _heading("Certificate")
    if certificate.covers(gateway.tls_certificate, answers.domain):
        for lineage in certificate.lineages_without([answers.domain], CONFIG):
            certificate.detach(lineage)
            note(
                f"The gateway no longer uses {lineage}. To delete it: sudo certbot delete --cert-name {lineage}"
            )
        note(f"The gateway has a certificate for {answers.domain}.")
        return None
    resolved = machine.addresses_of(answers.domain)
    advice = partial(plan.certificate_advice, answers.domain, resolved, machine.own_addresses())
    if not resolved:  # do not try: Let's Encrypt rate-limits failed attempts
        note("There is none yet.")
        return advice("")
    paths = certificate.GatewayPaths(config=CONFIG, state=SERVICE_STATE)
    replaced = set(certificate.served_lineages(paths)) & set(
        certificate.lineages_without([answers.domain], CONFIG)
    )
    try:
        certificate.request([answers.domain], paths, email=answers.email, server=None, quiet=True)
    except Unavailable as error:
        note("There is none yet.")
        return advice(str(error))
    for lineage in replaced - set(certificate.own_lineages(CONFIG)):
        certificate.retire(lineage)
    note(f"The gateway has got a certificate for {answers.domain}. certbot renews it.")
    return None


def _call(url: str) -> str | None:
    """Call the node through the public URL, as a client would. Returns an explanation if that fails."""
    _heading("A call through the gateway")
    nodes = SERVICE.client().nodes().nodes
    if not any(node.serving for node in nodes):
        note("No node serves yet.")
        reasons = "; ".join(reason for node in nodes for reason in node.reasons) or "the gateway has no node"
        return (
            f"Your node does not serve yet: {reasons}. A new node can take hours to sync, and then serves by itself. "
            "`sudo nodegate nodes list` shows its progress."
        )
    problem = _call_api(url, url, nodes[0].kind)
    for companion in () if problem else companions_of(nodes[0].id, nodes):
        if not companion.serving:
            return (
                f"Your node is public at {url}, but its gRPC does not serve: {'; '.join(companion.reasons)}. "
                f"Set `enable-grpc-api: true` in its fullnode.yaml, or go without: {AGAIN} --grpc ''"
            )
        problem = _call_api("Its gRPC", url_at_port(url, url_host_port(url)[1]), companion.kind)
    return problem


def _call_api(name: str, url: str, kind: str) -> str | None:
    # Connect to the loopback address instead of the URL's host, because a host behind NAT often cannot reach its own
    # public address.
    client = Node(id=url, url=url, kind=kind, address=loopback())
    deadline = time.monotonic() + CALL_TIMEOUT
    while isinstance(outcome := _probe(client), Failure) and time.monotonic() < deadline:
        time.sleep(1)
    if isinstance(outcome, Failure):
        return f"A call to {url} has failed: {outcome.text}. `sudo nodegate status` may say why."
    note(f"{name} responds" + ("." if outcome.height is None else f" with height {outcome.height:,}."))
    return None


def _probe(client: Node) -> Reading | Failure:
    _, observation = asyncio.run(detect([client], ProbeSettings(timeout=CALL_TIMEOUT), SteadyClock()))
    return observation.outcome


def _explain_login(domain: str | None) -> None:
    """Say how to log in, and what is left to do until SSH is hardened."""
    fleet = read_fleet(FLEET).fleet
    user = fleet.ssh.user
    address = domain if domain and machine.addresses_of(domain) else fleet.hosts[0].address
    login = f"ssh -p {fleet.ssh.port} {user}@{address}"
    if not machine.awaits_login():
        note(f"SSH accepts only keys. Log in with: {login}")
        return
    note("\nOne step is left: SSH still accepts your old login. To close it:")
    lines = [f"Allow TCP port {fleet.ssh.port} in your hosting provider's firewall, if it has one."]
    if not machine.has_key(user):
        is_new = user != machine.sudo_user()
        old_port = min(machine.ssh_ports() - {fleet.ssh.port}, default=fleet.ssh.port)
        target = f"-p {old_port} {'root' if is_new else user}@{address}"
        lines.append(
            f"On your own computer, make a key if you have none, and send it: ssh-keygen; ssh-copy-id {target}"
        )
        if is_new:
            lines.append(f"Here, give that key to {user} too: {AGAIN}")
    lines += [
        f"In a new terminal on your own computer, log in with your key: {login}",
        f"There, run: {AGAIN}",
    ]
    for number, line in enumerate(lines, start=1):
        note(f"  {number}. {line}")
