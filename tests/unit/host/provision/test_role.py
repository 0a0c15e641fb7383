"""The role itself: Ansible takes it, and what it writes is taken by the programs that read it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

import nodegate.host.provision.run as running
from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.reading import FleetFile, read_fleet
from nodegate.host.provision.run import ROLE, Options, provision
from nodegate.host.provision.variables import host_variables
from nodegate.host.setup.machine import SSHD_FILE
from support.hosts.hostprogram import unfilled_jar
from support.packages import needs_program

pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHv5R9AJkPn4yjO1cP9qvZGM3Pv1dWmxYQ0c8aFv9cQK ops@desk\n"
FLEET = """\
[ssh]
user = "ops"
keys = ["ops.pub"]

[[hosts]]
name = "gate1"
address = "127.0.0.1"
own = "192.0.2.1"

[[hosts]]
name = "gate2"
address = "192.0.2.2"

[node]
kind = "iri"
jar = "iri.jar"
options = ["{{ lookup('pipe', 'id') }}", "{% raw", "50%"]
environment = {MODE = "a \\"b\\" $c"}
memory = "2G"
api_from = ["192.0.2.2", "2001:db8::/64"]

[firewall]
ssh_from = ["198.51.100.0/24"]
open = [{port = 53, protocol = "udp"}]
tor_exits = "tor.txt"

[gateway]
config = "nodegate.toml"
program = "/opt/nodegate/bin/nodegate"
files = {"tls/gateway.pem" = "gateway.pem"}

[keepalived]
addresses = ["192.0.2.100/24"]
interface = "eth0"

[consul]
join = ["192.0.2.31"]
gossip_key = "gossip.key"
"""
PLAYBOOK = """
- hosts: gate1
  gather_facts: false
  roles: [nodehost]
"""
TASKS = """
- ansible.builtin.copy:
    dest: "{{ out }}"
    content: "{{ nodehost_wanted | to_json }}"
    mode: "0600"
"""


@pytest.fixture
def source(tmp_path: Path) -> FleetFile:
    for name, text in (
        ("fleet.toml", FLEET),
        ("ops.pub", KEY),
        ("gateway.pem", "pem"),
        ("gossip.key", "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\n"),
        ("tor.txt", "# exits\n203.0.113.9\n2001:db8::9\n203.0.113.10 # a comment\n"),
        ("nodegate.toml", '[gateway]\nlisten = ["*:443"]\nhealth = "127.0.0.1:9781"\n'),
    ):
        (tmp_path / name).write_text(text)
    unfilled_jar(tmp_path / "iri.jar")
    return read_fleet(tmp_path / "fleet.toml")


def play(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environ = {**os.environ, "ANSIBLE_HOME": str(folder / "home"), "LC_ALL": "C.UTF-8"}
    return subprocess.run(
        [str(Path(sys.executable).with_name("ansible-playbook")), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=170,
        env=environ,
        cwd=folder,
    )


def written(source: FleetFile, folder: Path) -> dict[str, Any]:
    """All that the role wants on gate1, its templates filled in by Ansible itself."""
    variables = host_variables(source, read_inputs(source, folder), source.fleet.hosts[0])
    variables |= {
        "ansible_connection": "local",
        "ansible_python_interpreter": sys.executable,
        "out": str(folder / "out"),
    }
    (folder / "inventory.yml").write_text(running._yaml({"all": {"hosts": {"gate1": variables}}}))
    shutil.copytree(ROLE / "roles", folder / "roles")
    (folder / "roles/nodehost/tasks/main.yml").write_text(TASKS)
    (folder / "play.yml").write_text(PLAYBOOK)
    done = play(folder, "-i", "inventory.yml", "play.yml")
    assert done.returncode == 0, done.stdout + done.stderr
    return dict(json.loads((folder / "out").read_text()))


def texts_of(wanted: dict[str, Any]) -> dict[str, str]:
    return {item["path"]: item["content"] for item in (*wanted["files"], *wanted["guarded"])}


def test_the_files_that_the_role_writes_have_the_fleets_values(source: FleetFile, tmp_path: Path) -> None:
    wanted = written(source, tmp_path)
    texts = texts_of(wanted)

    firewall = texts["/etc/nftables.conf"]
    assert "policy drop" in firewall
    assert firewall.index("dport 19522") < firewall.index("@tor4 counter drop") < firewall.index("dport 443")
    assert "203.0.113.9, 203.0.113.10" in firewall
    assert "PermitRootLogin no\n" in texts["/etc/ssh/sshd_config.d/00-nodehost.conf"]
    assert wanted["sshd_file"] == SSHD_FILE
    unit = texts["/etc/systemd/system/iri.service"]
    assert """ "{{ lookup('pipe', 'id') }}" "{% raw" "50%%"\n""".replace("{% raw", "{%% raw") in unit
    assert texts["/etc/default/iri"].endswith('MODE="a \\"b\\" \\$c"\n')
    assert "nodegate-ready" in texts["/etc/keepalived/keepalived.conf"]
    assert {item["path"]: item["mode"] for item in wanted["files"]}["/etc/consul.d/gossip.hcl"] == "0600"
    assert wanted["units"][-1]["name"] == "nodehost-consul.service"


@needs_program("nft")
@needs_program("systemd-analyze")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for nft")
def test_the_files_that_the_role_writes_are_accepted_by_their_programs(
    source: FleetFile, tmp_path: Path
) -> None:
    texts = texts_of(written(source, tmp_path))
    firewall = texts["/etc/nftables.conf"]
    done = subprocess.run(
        ["nft", "-c", "-f", "-"], input=firewall, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    _systemd_finds_units_shut_in(texts, tmp_path)


def _systemd_finds_units_shut_in(texts: dict[str, str], folder: Path) -> None:
    for name in ("iri.service", "nodehost-consul.service"):
        place = folder / name
        place.write_text(texts[f"/etc/systemd/system/{name}"])
        done = subprocess.run(
            ["systemd-analyze", "security", "--offline=true", "--threshold=40", str(place)],
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert done.returncode == 0, (done.stdout + done.stderr)[-800:]


def test_ansible_takes_the_playbook(tmp_path: Path) -> None:
    done = play(tmp_path, "--syntax-check", "-i", "localhost,", str(ROLE / "site.yml"))
    assert done.returncode == 0, done.stderr


def test_the_administrator_has_sudo_before_he_is_there() -> None:
    """An existing user without our file for sudo is somebody else's, also for the run after an interrupted one."""
    tasks = yaml.safe_load((ROLE / "roles/nodehost/tasks/change.yml").read_text())
    names = [task["name"] for task in tasks]
    assert names.index("Let the administrator use sudo") < names.index("Add the administrator")


def test_the_role_has_built_in_modules_only() -> None:
    known = {
        "name",
        "when",
        "loop",
        "loop_control",
        "register",
        "changed_when",
        "failed_when",
        "check_mode",
        "diff",
        "block",
        "rescue",
        "ignore_unreachable",
        "vars",
    }
    for path in (ROLE / "roles/nodehost/tasks").glob("*.yml"):
        ahead = list(yaml.safe_load(path.read_text()))
        while ahead:
            task = ahead.pop()
            ahead += [*task.get("block", []), *task.get("rescue", [])]
            modules = set(task) - known
            assert all(module.startswith("ansible.builtin.") for module in modules), (path.name, modules)


@needs_program("ssh")
def test_an_unreachable_host_is_reported_with_both_ports(
    source: FleetFile, tmp_path: Path, unused_ports: list[int]
) -> None:
    final, first = unused_ports
    text = FLEET.replace('user = "ops"', f'user = "ops"\nport = {final}\nfirst_port = {first}')
    (tmp_path / "fleet.toml").write_text(text)
    (report,) = provision(read_fleet(tmp_path / "fleet.toml"), Options(limit=("gate1",)))
    assert report.outcome == "unreachable"
    assert f"port {final}: " in report.message
    assert f"port {first}: " in report.message


@pytest.fixture
def unused_ports() -> list[int]:
    from support import free_port

    return [free_port(), free_port()]


def test_no_module_is_imported_from_the_working_directory(tmp_path: Path) -> None:
    """On a host, that is the home of the user who logs in."""
    shutil.copytree(ROLE / "roles", tmp_path / "roles")
    (tmp_path / "roles/nodehost/tasks/main.yml").write_text(
        TASKS.replace("nodehost_wanted", "[nodehost_look, nodehost_put]")
    )
    (tmp_path / "play.yml").write_text(PLAYBOOK)
    variables = json.dumps({"out": str(tmp_path / "out"), "ansible_python_interpreter": sys.executable})
    done = play(tmp_path, "-i", "gate1,", "-c", "local", "-e", variables, "play.yml")
    assert done.returncode == 0, done.stdout + done.stderr
    look, put = json.loads((tmp_path / "out").read_text())
    (tmp_path / "json.py").write_text("raise SystemExit('the wrong module')\n")
    for _, *arguments in (look, put):
        done = subprocess.run(
            [sys.executable, *arguments], input="", cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert "JSONDecodeError" in done.stderr, "it gets as far as reading its input"
