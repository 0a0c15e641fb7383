"""Runs the role in an ansible-playbook subprocess and follows its events."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import yaml

from nodegate.errors import NotFound, Refused, Unavailable, Unsafe, install_command
from nodegate.host.provision.document import Host
from nodegate.host.provision.downloads import Report
from nodegate.host.provision.events import KEY_LOCKED, KEY_REJECTED, HostOutcome, HostReport, Progress
from nodegate.host.provision.inputs import Inputs, read_inputs
from nodegate.host.provision.login import (
    SshLogin,
    agent_keys,
    find_logins,
    locked_key,
    login_command,
    remember_port,
)
from nodegate.host.provision.reading import FleetFile
from nodegate.host.provision.rotation import TITLES, Rotation, Step
from nodegate.host.provision.secrets import Secrets, secrets_path, store_secrets
from nodegate.host.provision.stages import needs_stages, stages, why_not_begin
from nodegate.host.provision.variables import host_variables

ROLE = Path(__file__).parent / "role"
FORKS = 10
"""Concurrent hosts; each costs one local process."""
WATCH = Callable[[HostReport], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Run options. `limit` lists host names (empty: all); `sudo_password` is None for passwordless sudo.
    `rotate` replaces the secrets of the fleet's Consul cluster, and needs all hosts."""

    check: bool = False
    diff: bool = False
    limit: tuple[str, ...] = ()
    sudo_password: str | None = None
    rotate: bool = False


def provision(
    source: FleetFile, options: Options, watch: WATCH = lambda _: None, announce: Report = lambda _: None
) -> list[HostReport]:
    """Provision the hosts and return their reports in the fleet file's order.

    `watch` is called on every progress event. Raises BadDocument for invalid input files, NotFound if `limit` names
    an unknown host, and Unavailable if Ansible is missing or fails to run. Host failures appear in the reports.
    Raises Unsafe if a rotation has to be finished first. `announce` is called before each download and each step
    of a rotation.
    """
    program = playbook_program()
    hosts = chosen(source, options.limit)
    if any(host.local for host in hosts) and os.geteuid() != 0:
        raise Refused("provisioning this machine needs root: try with sudo")
    if options.rotate and not source.fleet.servers:
        raise source.fault(("consul", "servers"), "is missing, so there are no secrets to rotate")
    with tempfile.TemporaryDirectory(prefix="ng-wheel-") as folder:
        inputs = read_inputs(source, Path(folder), announce, rotates=options.rotate)
        if inputs.secrets is not None and inputs.secrets.next is not None and not options.rotate:
            raise Unsafe("a rotation of the cluster's secrets is not finished: add --rotate-secrets")
        run = _Run(program, source, inputs, options, watch, announce, agent_keys())
        if options.rotate:
            reports = run.rotate(hosts)
        elif needs_stages(source.fleet) and not options.check:
            reports = run.in_stages(hosts, inputs.secrets)
        else:
            reports = run.together(hosts)
    for host in hosts:
        report = reports[host.name]
        if report.message == KEY_REJECTED and (key := locked_key(source, run.in_agent)):
            report.message = KEY_LOCKED.format(shlex.quote(str(key)))
        if report.has_moved and not options.check and not host.local:
            remember_port(source, host)
    return [reports[host.name] for host in hosts]


@dataclass(frozen=True, slots=True)
class _Run:
    """One invocation of `nodegate provision`, which may start ansible-playbook several times."""

    program: Sequence[str]
    source: FleetFile
    inputs: Inputs
    options: Options
    watch: WATCH
    announce: Report
    in_agent: set[str]

    def rotate(self, hosts: Sequence[Host]) -> dict[str, HostReport]:
        """Take all hosts through the steps of a rotation, until one fails. A dry run previews only the first step."""
        secrets = self.inputs.secrets
        assert secrets is not None
        assert secrets.next is not None
        reports: dict[str, HostReport] = {}
        for step in Step:
            self.announce(TITLES[step])
            inputs = replace(
                self.inputs, secrets=secrets.next, rotation=Rotation(step, secrets.ca.certificate)
            )
            run = replace(self, inputs=inputs)
            if self.options.check:
                return run.together(hosts)
            reports = run.in_stages(hosts, secrets, reports)
            if not all(report.is_well for report in reports.values()):
                self.announce(
                    "old secrets may still be valid: repair what is reported, and run the same command"
                )
                return reports
        path = secrets_path(self.source.file)
        store_secrets(path, secrets.next)
        self.announce(f"the old secrets are revoked, and {path} has the new ones: back it up")
        return reports

    def store(self, secrets: Secrets) -> None:
        path = secrets_path(self.source.file)
        is_new = not path.exists()
        store_secrets(path, secrets)
        if is_new and secrets.next is None:
            self.announce(f"{path} has the cluster's new secrets: keep it private, and back it up")

    def in_stages(
        self, hosts: Sequence[Host], secrets: Secrets | None, earlier: Mapping[str, HostReport] | None = None
    ) -> dict[str, HostReport]:
        """Do a dry run on all hosts, save Consul's `secrets`, and provision the hosts in an order that keeps quorum.

        Returns the reports by host name. Reports from `earlier` runs are continued instead of replaced."""
        silent = replace(self, options=replace(self.options, check=True, diff=False), watch=lambda _: None)
        preview = silent.together(hosts)
        reports = {}
        for name, each in preview.items():
            before = (earlier or {}).get(name) or HostReport(name, login=each.login)
            reports[name] = before if each.is_well else replace(each, changes=before.changes)
        obstacle = why_not_begin(self.source.fleet, preview, rotates=self.options.rotate)
        planned = stages(self.source.fleet, hosts, preview)
        # Save the secrets only if hosts are about to get them, so that the secrets file always matches the hosts.
        if secrets is not None and obstacle is None and planned:
            self.store(secrets)
        for stage in planned:
            ready = [host for host in stage.hosts if reports[host.name].is_well]
            if obstacle is not None:
                for host in ready:
                    reports[host.name].outcome = HostOutcome.REFUSED
                    reports[host.name].message = obstacle
                continue
            extra: dict[str, Any] = {"nodehost_concurrent": stage.is_joining and len(ready) > 1}
            if not stage.gets_certificates:
                extra["nodehost_certificate"] = {}
            reports |= self.together(ready, {host.name: reports[host.name] for host in ready}, extra)
            failed = [host.name for host in ready if not reports[host.name].is_well]
            if stage.is_required and failed:
                obstacle = f"waits until the Consul server {failed[0]} is provisioned"
        return reports

    def together(
        self,
        hosts: Sequence[Host],
        earlier: Mapping[str, HostReport] | None = None,
        extra: Mapping[str, Any] | None = None,
    ) -> dict[str, HostReport]:
        """Provision `hosts` concurrently with Ansible, passing the `extra` variables, and return the reports by name.

        Reports from `earlier` runs are continued instead of replaced."""
        source = self.source
        progress = Progress(tuple(host.name for host in hosts))
        progress.hosts.update(earlier or {})
        variables = {host.name: host_variables(source, self.inputs, host) for host in hosts}
        has_other_keys = bool(self.in_agent - {self.inputs.own_key})
        reached = {}
        for host, login in zip(hosts, asyncio.run(find_logins(source.fleet, hosts)), strict=True):
            report = progress.hosts[host.name]
            report.is_local = host.local
            report.login = login_command(source, host, agent_has_others=has_other_keys)
            if isinstance(login, str):
                report.outcome = HostOutcome.UNREACHABLE
                report.message = f"SSH does not respond: {login}"
            else:
                report.moving = login.port != (host.ssh_port or source.fleet.ssh.port)
                reached[host.name] = {
                    **variables[host.name],
                    **(extra or {}),
                    **_connection(host, login),
                }
            self.watch(report)
        if reached:
            _play(self.program, source, reached, self.options, progress, self.watch)
        if first := _by_first_user(source, reached, progress):
            _play(self.program, source, first, self.options, progress, self.watch)
        return progress.hosts


def _by_first_user(
    source: FleetFile, hosts: Mapping[str, Mapping[str, Any]], progress: Progress
) -> dict[str, dict[str, Any]]:
    """Select the hosts that rejected the administrator's key, to retry them as the fleet file's `ssh.first_user`.

    That happens on a hardened host after `ssh.user` was changed. Returns their new variables, and resets their reports.
    """
    user = source.fleet.ssh.first_user
    found = {}
    for name, variables in hosts.items():
        report = progress.hosts[name]
        if report.message == KEY_REJECTED and user not in {None, variables["ansible_user"]}:
            progress.hosts[name] = HostReport(name, login=report.login)
            found[name] = {**variables, "ansible_user": user, "ansible_become": user != "root"}
    return found


def playbook_program() -> tuple[str, ...]:
    """The command for ansible-playbook: this Python's, or the one in PATH. Raises Unavailable with what to install."""
    command: tuple[str, ...]
    if find_spec("ansible") is not None:
        # Run Ansible as a module: the environment that `nodegate install` copies has its package, but not its scripts.
        command = (sys.executable, "-P", "-m", "ansible.cli.playbook")
    elif program := shutil.which("ansible-playbook"):
        command = (program,)
    else:
        raise Unavailable(f"provisioning needs Ansible: {install_command('ansible-core>=2.19')}")
    if shutil.which("ssh") is None:
        raise Unavailable("provisioning needs ssh: install openssh-client")
    return command


def chosen(source: FleetFile, limit: Sequence[str]) -> tuple[Host, ...]:
    """Select hosts by `limit`. Raises NotFound for an unknown name."""
    known = {host.name: host for host in source.fleet.hosts}
    if unknown := [name for name in limit if name not in known]:
        raise NotFound(f"{source.document.file} has no host {', '.join(unknown)}; it has {', '.join(known)}")
    return tuple(host for name, host in known.items() if not limit or name in limit)


def _connection(host: Host, login: SshLogin) -> dict[str, Any]:
    python = {"ansible_python_interpreter": "/usr/bin/python3"}
    if host.local:
        return {"ansible_connection": "local", "ansible_become": False, **python}
    return {
        "ansible_host": host.address,
        "ansible_port": login.port,
        "ansible_user": login.user,
        "ansible_become": login.user != "root",
        **python,
        # Use one host key alias for all ports, so that a moved port is not a new host.
        "ansible_ssh_extra_args": f"-o HostKeyAlias={host.address}",
    }


def _play(
    program: Sequence[str],
    source: FleetFile,
    hosts: Mapping[str, Mapping[str, Any]],
    options: Options,
    progress: Progress,
    watch: WATCH,
) -> None:
    with _workspace() as workdir:
        listing = workdir / "inventory.yml"
        config = workdir / "ansible.cfg"
        listing.write_text(_yaml({"all": {"hosts": hosts}}))
        config.write_text(_configuration(source, workdir))
        command = [*program, "-i", str(listing), str(ROLE / "site.yml")]
        if options.check:
            command.append("--check")
        if options.diff:
            command.append("--diff")
        if options.sudo_password is not None:
            secret = workdir / "sudo"
            secret.write_text(options.sudo_password + "\n")
            command += ["--become-password-file", str(secret)]
        environ = {key: value for key, value in os.environ.items() if not key.startswith("ANSIBLE_")}
        environ |= {"ANSIBLE_CONFIG": str(config), "LC_ALL": "C.UTF-8", "PYTHONUNBUFFERED": "1"}
        with (workdir / "errors").open("w") as errors:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=environ,
            )
            _follow(process, progress, watch)
        if not progress.ended:
            message = (workdir / "errors").read_text().strip()[-2000:] or "no reason given"
            raise Unavailable(f"ansible-playbook ended with {process.returncode}: {message}")


def _follow(process: subprocess.Popen[str], progress: Progress, watch: WATCH) -> None:
    assert process.stdout is not None
    with process:
        try:
            for line in process.stdout:
                report = progress.process_line(line)
                for each in [report] if report else progress.hosts.values():
                    watch(each)
        except BaseException:
            # Never leave Ansible running. A host in mid-change rolls back by its own timer.
            process.terminate()
            raise


@contextmanager
def _workspace() -> Iterator[Path]:
    """A private directory, because the inventory may hold secrets. Closes SSH control connections on exit."""
    with tempfile.TemporaryDirectory(prefix="ng-provision-") as name:
        workdir = Path(name)
        (workdir / "c").mkdir()
        try:
            yield workdir
        finally:
            for master in (workdir / "c").iterdir():
                subprocess.run(
                    ["ssh", "-o", f"ControlPath={master}", "-O", "exit", "x"],
                    capture_output=True,
                    check=False,
                    timeout=20,
                )


def _configuration(source: FleetFile, workdir: Path) -> str:
    ssh = source.fleet.ssh
    host_key_checking = "accept-new" if ssh.host_keys == "accept-new" else "yes"
    options = {
        "ControlMaster": "auto",
        "ControlPersist": "60s",
        "BatchMode": "yes",
        "ServerAliveInterval": "5",
        "ServerAliveCountMax": "4",
        "StrictHostKeyChecking": host_key_checking,
    }
    if ssh.known_hosts is not None:
        options["UserKnownHostsFile"] = f'"{source.path(ssh.known_hosts)}"'
    if ssh.key is not None:
        options |= {"IdentityFile": f'"{source.path(ssh.key)}"', "IdentitiesOnly": "yes"}
    arguments = " ".join(f"-o {key}={value}" for key, value in options.items()).replace("%", "%%")
    return f"""\
[defaults]
stdout_callback = nodehost_events
callback_plugins = {ROLE / "callback_plugins"}
roles_path = {ROLE / "roles"}
home = {workdir / "home"}
local_tmp = {workdir / "tmp"}
forks = {FORKS}
timeout = 30
deprecation_warnings = False
collections_scan_sys_path = False

[inventory]
enable_plugins = ansible.builtin.yaml

[ssh_connection]
pipelining = True
ssh_args = {arguments}
control_path_dir = {workdir / "c"}
control_path = %(directory)s/%%C
"""


class _Dumper(yaml.SafeDumper):
    """Tags template-like strings as `!unsafe`, so that Ansible never expands operator input."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


def _represent_text(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    """Marks text that looks like a Jinja template, so that Ansible does not evaluate it."""
    if re.search(r"\{[{%#]", text):
        return dumper.represent_scalar("!unsafe", text, style='"')
    return dumper.represent_str(text)


# Tag only template-like strings: Ansible reads `!unsafe "no"` as a boolean, quoted or not.
_Dumper.add_representer(str, _represent_text)


def _yaml(document: Mapping[str, Any]) -> str:
    return yaml.dump(document, Dumper=_Dumper, allow_unicode=False, width=10_000)
