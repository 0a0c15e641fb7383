"""The installed services restart with 1,000 nodes, also with the unit of an earlier release."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from support import until_sync
from support.hosts import hostimage, hostlab, netlab
from support.hosts.wayout import way_out
from support.nodes.rebased_pool import rpc
from support.packages.checkout import bring_checkout

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(2400)]

NODES = 1000
FIRST_PORT = 20_000
HOME = f"/home/{hostimage.USER}"
DROP_INS = "/etc/systemd/system/nodegate-haproxy.service.d"
SETTINGS = """
[gateway]
listen = ["*:80"]
[probe]
interval = 20
timeout = 15
"""
"""With a low port, HAProxy has a capability that the daemon lacks."""
INSTALLATION = (
    "sudo apt-get update && sudo apt-get --yes --no-install-recommends install curl pipx",
    "pipx install uv && pipx ensurepath",
    "uv tool install .",
    f"sudo systemd-run {HOME}/.local/bin/nodegate lab nodes --kind evm --count {NODES} --base-port {FIRST_PORT} --interval 12",
    'sudo "$(command -v nodegate)" install nodegate.toml',
)


def test_haproxy_restarts_and_fits_its_unit(tmp_path: Path) -> None:
    with netlab.network(1) as net, way_out(net.address) as way, hostlab.host(net.hosts[0], tmp_path) as host:
        way.show(host.root)
        bring_checkout(host)
        ports = range(FIRST_PORT, FIRST_PORT + NODES)
        nodes = (f'[[nodes]]\nkind = "evm"\nurl = "http://127.0.0.1:{port}"\n' for port in ports)
        host.put(f"{HOME}/nodegate.toml", SETTINGS + "".join(nodes))
        for command in INSTALLATION:
            done = host.as_user(command)
            # `install` ends with the status, which is not yet `ok` while the nodes are added.
            assert done.returncode == 0 or "run, with /etc/nodegate" in done.stderr, done.stderr
        until_sync(lambda: configuration(host).count(" server ") >= 10 * NODES, within=600, every=5)
        restart(host)
        assert "open files" not in status(host)

        host.must("rm", f"{DROP_INS}/00-nodegate-open-files.conf")
        host.must("systemctl", "daemon-reload")
        restart(host)
        until_sync(lambda: "limit of open files is 10,100" in status(host), within=120, every=2)


def configuration(host: hostlab.Debian) -> str:
    return host.must("cat", "/var/lib/nodegate/haproxy/haproxy.cfg")


def status(host: hostlab.Debian) -> str:
    return host.inside("/usr/local/bin/nodegate", "status", "--json").stdout


def restart(host: hostlab.Debian) -> None:
    call = ("curl", "--silent", "--json", json.dumps(rpc("eth_gasPrice")), "http://127.0.0.1")
    start = time.monotonic()
    host.must("systemctl", "restart", "nodegate-haproxy")
    until_sync(lambda: '"result"' in host.inside(*call).stdout, within=120, every=0.2)
    seconds = time.monotonic() - start
    unit = host.must("systemctl", "show", "nodegate-haproxy", "--property=LimitNOFILE,NRestarts").split()
    print(f"{configuration(host).count(' server ')} servers, {' '.join(unit)}: served after {seconds:.1f} s")
    assert "NRestarts=0" in unit
