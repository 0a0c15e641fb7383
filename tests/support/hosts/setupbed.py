"""Booted hosts on which an owner has installed nodegate, and types commands."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

from nodegate.host.provision.wheel import own_wheel
from support.hosts import hostimage, hostlab

SSH_PORT = 19522
AGAIN = "sudo nodegate setup"
SIMULATOR = "/opt/simulator/bin/python -m nodegate lab nodes --count=1"
UNIT = """\
[Service]
DynamicUser=yes
LimitNOFILE=16384
Restart=always
ExecStart={command}
[Install]
WantedBy=multi-user.target
"""


def start_service(host: hostlab.Debian, name: str, command: str) -> None:
    host.put(f"/etc/systemd/system/{name}.service", UNIT.format(command=command))
    host.must("systemctl", "enable", "--now", name)


def install_nodegate(host: hostlab.Debian, user: str = hostimage.USER, wheel: Path | None = None) -> None:
    """Install this nodegate or a `wheel` as the guide does, and a copy that services can run as a simulated node."""
    wheel = wheel or own_wheel(host.root / "srv", releases=host.root / "srv")
    for command in (
        "sudo apt-get update && sudo apt-get --yes --no-install-recommends install curl pipx",
        "pipx install uv && pipx ensurepath",
        f"uv tool install /{wheel.relative_to(host.root)}",
        "sudo cp -a ~/.local/share/uv/tools/nodegate /opt/simulator",
    ):
        done = host.inside("runuser", "-l", user, "-c", command, timeout=hostlab.INSTALLS)
        assert done.returncode == 0, done.stderr


def typed(
    host: hostlab.Debian,
    command: str,
    *,
    user: str = hostimage.USER,
    port: int = 22,
    answers: str | None = None,
) -> tuple[int, str]:
    """Run a command in a new SSH login. With `answers`, it has a terminal."""
    argv = ["ssh", *host.ssh_options(port), *(["-tt"] if answers else []), f"{user}@{host.address}"]
    done = subprocess.run(
        [*argv, f"bash -lc {shlex.quote(command)} 2>&1"],
        input=answers or "",
        capture_output=True,
        text=True,
        check=False,
        timeout=hostlab.INSTALLS,
    )
    # A terminal's progress line is redrawn many times.
    text = re.sub(r"\x1b\[[?\d;]*[a-zA-Z]", "", done.stdout + done.stderr)
    text = "".join(
        line for line in text.splitlines(keepends=True) if not re.search(r"\d+ changes?\) \d|━", line)
    )
    print(f"$ {command}\n{text}")
    return done.returncode, text


def login_methods(host: hostlab.Debian, port: int) -> str:
    options = ("-o", "PubkeyAuthentication=no", *host.ssh_options(port))
    return subprocess.run(
        ["ssh", *options, f"nobody@{host.address}"], capture_output=True, text=True, check=False
    ).stderr
