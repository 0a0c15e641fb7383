"""What a host is like once the guide has made it a public node."""

from __future__ import annotations

import json
import re
import urllib.request

from nodegate.host.provision.variables import GATEWAY
from support import TEST_TIMEOUT, until_sync
from support.hosts.provisionbed import Bed

SSH_PORT = 19522
API = 14265
CLIENTS = 14267
ADMIN = 9780


def ssh_has_moved_and_root_is_refused(bed: Bed) -> None:
    host = bed.host
    assert host.ssh("sudo", "whoami", user="admin", port=SSH_PORT).stdout == "root\n"
    assert "Permission denied" in host.ssh("true", user="root", port=SSH_PORT).stderr
    assert not host.answers(22)


def node_and_gateway_run_unprivileged(bed: Bed) -> None:
    for unit, user in (("iri", "iri"), ("nodegate", "nodegate"), ("nodegate-haproxy", "nodegate")):
        pid = pid_of(bed, unit)
        assert bed.host.must("stat", "--format=%U", f"/proc/{pid}").strip() == user
    pid = pid_of(bed, "iri")
    assert re.search(r"Max open files +\d+ +16384", bed.host.must("cat", f"/proc/{pid}/limits"))
    assert "jvm" in bed.host.must("readlink", f"/proc/{pid}/exe"), "a real JVM, in the unit's sandbox"
    environ = bed.host.must("cat", f"/proc/{pid}/environ")
    assert "NEIGHBORS=tcp://198.51.100.20:15600 tcp://198.51.100.21:15600\0" in environ


def only_the_gateway_is_open(bed: Bed) -> None:
    until_sync(lambda: _asked(bed.host.address), what="a node answers through the gateway")
    # Something that listens everywhere, and that nobody allowed.
    bed.host.must("systemd-run", "--quiet", "--unit=stray", "/usr/bin/python3", "-m", "http.server", "8899")
    until_sync(lambda: ":8899" in bed.host.must("ss", "-ltn"), what="the stray service listens")
    script = "import socket,sys\nfor port in map(int,sys.argv[2:]):\n try: socket.create_connection((sys.argv[1],port),2).close(); print(port)\n except TimeoutError: print('dropped',port)"
    ports = [str(port) for port in (CLIENTS, SSH_PORT, 8899, API, ADMIN, 22)]
    seen = bed.own.must("python3", "-c", script, bed.host.address, *ports).splitlines()
    assert seen == [
        str(CLIENTS),
        str(SSH_PORT),
        "dropped 8899",
        f"dropped {API}",
        f"dropped {ADMIN}",
        "dropped 22",
    ]


def traffic_outlives_nodegate(bed: Bed) -> None:
    """The two units of the gateway, each restarted by systemd alone."""
    control = pid_of(bed, "nodegate")
    traffic = pid_of(bed, "nodegate-haproxy")
    bed.host.must("systemctl", "restart", "nodegate")
    assert pid_of(bed, "nodegate") != control
    assert _asked(bed.host.address)  # while nodegate starts
    _is_well(bed)
    assert pid_of(bed, "nodegate-haproxy") == traffic
    bed.host.must("systemctl", "restart", "nodegate-haproxy")
    until_sync(lambda: _asked(bed.host.address), what="HAProxy serves again")
    assert pid_of(bed, "nodegate-haproxy") != traffic
    _is_well(bed)
    for unit in ("nodegate", "nodegate-haproxy"):
        said = bed.host.must("systemd-analyze", "security", "--no-pager", f"{unit}.service")
        exposure = re.search(r"Overall exposure level for \S+: ([0-9.]+)", said)
        assert exposure is not None, said
        print("exposure of", unit, "from 0 to 10:", exposure[1])
        assert float(exposure[1]) < 2


def pid_of(bed: Bed, unit: str) -> str:
    return bed.host.must("systemctl", "show", unit, "--property=MainPID", "--value").strip()


def _is_well(bed: Bed) -> None:
    """nodegate is up, and has HAProxy in its hands."""
    status = (f"{GATEWAY}/bin/nodegate", "status", "--state", "/var/lib/nodegate")
    said = until_sync(lambda: _ended_well(bed, *status), what="nodegate status has nothing to say")
    print(said)


def _ended_well(bed: Bed, *command: str) -> str:
    done = bed.host.inside(*command)
    return done.stdout if done.returncode == 0 else ""


def _asked(address: str) -> bool:
    request = urllib.request.Request(
        f"http://{address}:{CLIENTS}/",
        data=b'{"command": "getNodeInfo"}',
        headers={"X-IOTA-API-Version": "1", "Content-Type": "application/json"},
    )
    try:
        with urllib.request.urlopen(request, timeout=TEST_TIMEOUT) as answer:
            return "latestMilestoneIndex" in json.load(answer)
    except OSError:
        return False


def a_bundle_has_the_nodes_own_words(bed: Bed) -> None:
    """But no secret from its environment. A separate unit logs the secret: a bundle takes the unit that `--unit` names."""
    host = bed.host
    bundle = "/root/bundle.tar.gz"
    host.put("/etc/default/leaky", "API_TOKEN=planted-4711\n", 0o600)
    words = (
        "--quiet",
        "--service-type=oneshot",
        "--remain-after-exit",
        "--unit=leaky",
        "--property=EnvironmentFile=/etc/default/leaky",
    )
    host.must("systemd-run", *words, "sh", "-c", "echo listening with $API_TOKEN")
    journal = ("journalctl", "--quiet", "--unit=leaky")  # where words come a moment after they were said
    until_sync(lambda: "with planted-4711" in host.must(*journal), what="the journal has the secret")
    for options, said in (
        ((), "listening on "),
        (("--unit", "leaky"), "listening with [removed: known secret]"),
    ):
        host.must(f"{GATEWAY}/bin/nodegate", "support", "--no-doctor", "--output", bundle, *options)
        name = options[-1] if options else "iri"
        text = host.must(
            "tar", "--extract", "--to-stdout", "--wildcards", f"--file={bundle}", f"*/journal/{name}.log"
        )
        assert said in text
        host.must("rm", bundle)
