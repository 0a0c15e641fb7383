"""`nodegate install` on a Debian 12 that has a past, and then is upgraded to Debian 13."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

import pytest

from support import until_sync
from support.hosts import hostimage, hostlab, netlab
from support.hosts.wayout import way_out
from support.manual import Page
from support.packages.checkout import bring_checkout

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(2400)]

GUIDE = Page.read("guides/install.md")
INSTALL = 'sudo "$(command -v nodegate)" install nodegate.toml'
APT = "sudo DEBIAN_FRONTEND=noninteractive apt-get --yes --no-install-recommends"
UNIT = "/etc/systemd/system/nodegate.service"
PACKAGED = "/usr/lib/systemd/system/nodegate-haproxy.service"
WEB_SERVER = "[Service]\nExecStart=/usr/bin/python3 -m http.server --directory /srv {port}\n"
CONFIG = '[[nodes]]\nkind = "http"\nurl = "http://127.0.0.1:8000"\n'
OWNERS_FILES = {
    UNIT: WEB_SERVER.format(port=14267),
    PACKAGED: WEB_SERVER.format(port=8001),
    "/etc/systemd/system/haproxy.service": WEB_SERVER.format(port=8000),
    "/etc/systemd/system/web.service": WEB_SERVER.format(port=9780),
    "/var/lib/nodegate/notes": "notes",
    "/opt/nodegate/pyvenv.cfg": "another environment",
    "/opt/nodegate.old/notes": "notes",
    "/srv/index.html": "the node",
}


def test_install_keeps_what_the_host_had_and_is_repaired_after_a_new_python(tmp_path: Path) -> None:
    with (
        netlab.network(1) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], tmp_path) as host,
    ):
        way.show(host.root)
        bring_checkout(host)
        run(host, f"{APT} update && {APT} install curl pipx")
        run(host, "pipx install uv && pipx ensurepath")
        run(host, "uv tool install '.[alerts]'")
        install_on_used_host(host)
        run(host, "sudo nodegate keys add acme")
        upgrade_debian(host)
        repair(host.reboot())


def install_on_used_host(host: hostlab.Debian) -> None:
    host.put(f"/home/{hostimage.USER}/nodegate.toml", CONFIG)
    for path, text in OWNERS_FILES.items():
        host.put(path, text, 0o640)
    host.must("systemctl", "add-wants", "multi-user.target", "haproxy")
    host.must("systemctl", "start", "nodegate", "haproxy", "web")
    until_sync(lambda: all(map(host.answers, (14267, 8000, 9780))), what="the owner's services listen")

    listing = ("find", "/etc", "/opt", "/usr/local", "/var/lib/nodegate", "-printf", "%p %C@\n")
    before = host.must(*listing)
    refusal = host.as_user(INSTALL)
    assert refusal.returncode == 9, refusal.stderr
    assert host.must(*listing) == before
    assert re.findall(r"--give-up (\S+)", refusal.stderr) == [
        UNIT,
        PACKAGED,
        "/var/lib/nodegate",
        "/opt/nodegate",
    ]
    assert "in web.service" in refusal.stderr

    host.must("systemctl", "stop", "web")
    run(
        host,
        f"{INSTALL} --give-up {UNIT} --give-up {PACKAGED} --give-up /opt/nodegate --adopt /var/lib/nodegate",
    )
    wait_for_traffic(host)
    moved = {UNIT: f"{UNIT}.kept-1", "/opt/nodegate/pyvenv.cfg": "/opt/nodegate.kept-1/pyvenv.cfg"}
    for path, text in OWNERS_FILES.items():
        assert host.must("cat", moved.get(path, path)) == text

    traffic = ("systemctl", "show", "nodegate-haproxy", "--property=MainPID")
    process = host.must(*traffic)
    host.must("tee", "--append", UNIT, text="# edited\n")
    run(host, "sudo nodegate install")
    assert host.must("cat", f"{UNIT}.kept-2").endswith("# edited\n")
    assert host.must(*traffic) == process
    assert repair_command(host, "nodegate") == ""


def upgrade_debian(host: hostlab.Debian) -> None:
    sources = ("/etc/apt/sources.list", "/etc/apt/sources.list.d/security.list")
    host.must("sed", "--in-place", f"s/{hostimage.SUITE}/{hostimage.NEXT}/g", *sources)
    run(host, f"{APT} update && {APT} -o DPkg::Options::=--force-confold dist-upgrade")
    # Without python3-venv, as on a host that did not get uv through pipx.
    run(host, f"{APT} purge python3.11-minimal python3.13-venv")
    assert host.must("python3", "--version").startswith("Python 3.13")


def repair(host: hostlab.Debian) -> None:
    (command,) = {
        until_sync(partial(repair_command, host, unit), what=f"advice from {unit}", every=0.5)
        for unit in ("nodegate", "nodegate-haproxy")
    }
    assert command in GUIDE.commands()
    run(host, command)
    wait_for_traffic(host)
    assert "acme" in run(host, "sudo nodegate keys list")
    host.must("/opt/nodegate/bin/python", "-c", "import apprise")
    assert host.must("systemctl", "is-active", "haproxy") == "active\n"
    # uv's installation works again, and is still the user's.
    run(host, "~/.local/bin/nodegate version")
    assert run(host, "find .local -user root") == ""
    assert "nodegate v" in run(host, "uv tool list")


def repair_command(host: hostlab.Debian, unit: str) -> str:
    journal = host.must("journalctl", "--unit", unit, "--priority=err", "--output=cat")
    advice = re.search(r"To repair it, run: (.+)", journal)
    return advice[1] if advice else ""


def wait_for_traffic(host: hostlab.Debian) -> None:
    request = ("curl", "--silent", "http://127.0.0.1:14267/")
    until_sync(lambda: host.inside(*request).stdout == "the node", what="the gateway serves", every=0.5)


def run(host: hostlab.Debian, command: str) -> str:
    done = host.as_user(command)
    # `install` ends with the status, and exits with 1 if a busy machine has delayed the probes.
    is_installed = done.returncode == 1 and "run, with /etc/nodegate" in done.stderr
    assert done.returncode == 0 or is_installed, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout
