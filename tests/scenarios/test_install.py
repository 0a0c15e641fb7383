"""The first screen of the README and the installation guide, word for word on a fresh Debian 13."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from support import hostimage, hostlab, netlab, until_sync
from support.bytecode import LIST_UNCOMPILED
from support.checkout import bring_checkout
from support.manual import Page
from support.provisionbed import HOME, INSTALLS, LARGE
from support.wayout import way_out

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(1800)]

README, GUIDE, ALERTS = map(Page.read, ("../README.md", "guides/install.md", "guides/alerts.md"))
NODES = {"192.0.2.1:8545": "127.0.0.1:8545", "192.0.2.2:8545": "127.0.0.1:8546"}
"""The README's nodes, and those of the test."""


def test_following_the_readme_gives_a_gateway_and_then_services(tmp_path: Path) -> None:
    with (
        netlab.network(1) as net,
        way_out(net.address) as way,
        # Nothing of ours needs the packages: another test has this root file system made, too.
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT, more=LARGE) as host,
    ):
        way.show(host.root)
        bring_checkout(host)
        for start in ("sudo apt update", "pipx install uv", "uv tool install"):
            _typed(host, _command(README, start))
        assert host.must(f"/{HOME}/.local/share/uv/tools/nodegate/bin/python", *LIST_UNCOMPILED) == ""
        up = _command(README, "nodegate up")
        curl = _command(README, "curl")
        lab = f"/{HOME}/.local/bin/nodegate"
        host.must(
            "systemd-run",
            "--quiet",
            lab,
            "lab",
            "nodes",
            "--kind",
            "evm",
            "--count",
            "2",
            "--base-port",
            "8545",
        )
        until_sync(
            lambda: host.inside("curl", "--silent", "127.0.0.1:8546").returncode == 0, what="the nodes answer"
        )

        _typed(host, f"{{ {up}; }} > up.log 2>&1 &")
        _answers(host, curl)
        _typed(host, "nodegate down")

        assert "the user nodegate may not enter /home/ops" in host.ssh(lab, "render", "systemd").stderr
        for start in ("sudo apt update", "pipx install uv"):
            _typed(host, _command(GUIDE, start))
        init = _command(GUIDE, "nodegate init")
        services = _command(GUIDE, 'sudo "$(command -v nodegate)" install')
        _typed(host, init, f"{' '.join(f'http://{place}' for place in NODES.values())}\n\n\n")
        assert "2   2         0     0        0        2" in _typed(host, services), "status"
        _answers(host, curl)
        assert host.must("systemctl", "is-enabled", "nodegate", "nodegate-haproxy") == "enabled\nenabled\n"

        traffic = host.must("systemctl", "show", "nodegate-haproxy", "--property=MainPID")
        assert (
            host.must("readlink", f"/proc/{traffic.strip().partition('=')[2]}/exe") == "/usr/sbin/haproxy\n"
        )
        assert host.inside("systemctl", "is-active", "haproxy").stdout == "inactive\n"
        # Adding an extra is the same as an upgrade.
        _typed(host, _command(ALERTS, "uv tool install --reinstall"))
        _typed(host, _command(ALERTS, 'sudo "$(command -v nodegate)" install'))
        assert host.must("systemctl", "show", "nodegate-haproxy", "--property=MainPID") == traffic, (
            "an upgrade"
        )
        host.must("/opt/nodegate/bin/python", "-c", "import apprise")
        assert host.must("/opt/nodegate/bin/python", *LIST_UNCOMPILED) == ""
        _typed(host, "uv tool uninstall nodegate")  # sudo has left nothing in it that its owner cannot remove
        _typed(host, "sudo nodegate status")


def _command(page: Page, start: str) -> str:
    """The page's first command that starts with these words."""
    return next(line for line in page.commands() if line.startswith(start))


def _typed(host: hostlab.Debian, line: str, answers: str = "") -> str:
    """What a line that works prints in a new terminal, with the nodes of the test."""
    for name, place in NODES.items():
        line = line.replace(name, place)
    done = host.inside("runuser", "-l", hostimage.USER, "-c", line, text=answers, timeout=INSTALLS)
    print(f"$ {line}\n{done.stdout}{done.stderr}")
    assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout


def _answers(host: hostlab.Debian, curl: str) -> None:
    """As the README shows it."""
    documented = re.search(r'^\{"jsonrpc".*"result".*$', README.text, re.MULTILINE)
    assert documented is not None

    def form() -> object:
        done = host.inside("sh", "-c", curl)
        answer = json.loads(done.stdout) if done.returncode == 0 else {}
        return {**answer, "result": str(answer.get("result"))[:2]}

    wanted = {**json.loads(documented[0]), "result": "0x"}
    until_sync(lambda: form() == wanted, what="the gateway answers")
