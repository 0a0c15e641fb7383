"""The commands of the README and the installation guide, word for word on a fresh Debian 13."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from support import until_sync
from support.hosts import hostimage, hostlab, netlab
from support.hosts.provisionbed import HOME, LARGE
from support.hosts.wayout import way_out
from support.manual import Page
from support.packages.bytecode import LIST_UNCOMPILED
from support.packages.checkout import bring_checkout
from support.shell import HostShell

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(1800)]

NODES = ("127.0.0.1:8545", "127.0.0.1:8546")
"""The README's simulated nodes."""
README = Page.read("../README.md")
GUIDE = Page.read("guides/install.md")
ALERTS = Page.read("guides/alerts.md")


async def test_following_the_readme_gives_a_gateway_and_then_services(tmp_path: Path) -> None:
    with (
        netlab.network(1) as net,
        way_out(net.address) as way,
        # Nothing of ours needs the packages: another test has this root file system made, too.
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT, more=LARGE) as host,
    ):
        way.show(host.root)
        bring_checkout(host)
        shell = HostShell(host, stdin="")
        for start in ("sudo apt update", "pipx install uv", "uv tool install"):
            await shell.run(_command(README, start))
        assert host.must(f"/{HOME}/.local/share/uv/tools/nodegate/bin/python", *LIST_UNCOMPILED) == ""
        assert " 0 failed" in await shell.run("nodegate demo --once")
        curl = _command(README, "curl")
        lab = f"/{HOME}/.local/bin/nodegate"
        # As a service, because the guide's gateway needs these nodes too.
        host.must("systemd-run", "--quiet", lab, *_command(README, "nodegate lab").split()[1:-1])
        up = _command(README, "nodegate up").removesuffix(" &")
        await shell.run(f"{{ {up}; }} > up.log 2>&1 &")
        _answers(host, curl)
        await shell.run("nodegate down")

        assert "the user nodegate may not enter /home/ops" in host.ssh(lab, "render", "systemd").stderr
        for start in ("sudo apt update", "pipx install uv"):
            await shell.run(_command(GUIDE, start))
        init = _command(GUIDE, "nodegate init")
        services = _command(GUIDE, 'sudo "$(command -v nodegate)" install')
        urls = " ".join(f"http://{address}" for address in NODES)
        await HostShell(host, stdin=f"{urls}\n\n\n").run(init)
        assert "2   2         0     0        0        2" in await shell.run(services), "status"
        _answers(host, curl)
        assert host.must("systemctl", "is-enabled", "nodegate", "nodegate-haproxy") == "enabled\nenabled\n"

        traffic = host.must("systemctl", "show", "nodegate-haproxy", "--property=MainPID")
        assert (
            host.must("readlink", f"/proc/{traffic.strip().partition('=')[2]}/exe") == "/usr/sbin/haproxy\n"
        )
        assert host.inside("systemctl", "is-active", "haproxy").stdout == "inactive\n"
        # Adding an extra is the same as an upgrade.
        await shell.run(_command(ALERTS, "uv tool install --reinstall"))
        await shell.run(_command(ALERTS, 'sudo "$(command -v nodegate)" install'))
        assert host.must("systemctl", "show", "nodegate-haproxy", "--property=MainPID") == traffic, (
            "an upgrade"
        )
        host.must("/opt/nodegate/bin/python", "-c", "import apprise")
        assert host.must("/opt/nodegate/bin/python", *LIST_UNCOMPILED) == ""
        # sudo has left no file in the tool's directory that its owner cannot remove.
        await shell.run("uv tool uninstall nodegate")
        status = await shell.run("sudo nodegate status")
        assert not re.search("tried|lacks `|reloaded", status), (
            "HAProxy's trial works in the services' sandbox"
        )


def _command(page: Page, start: str) -> str:
    """The page's first command that starts with these words."""
    return next(line for line in page.commands() if line.startswith(start))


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
