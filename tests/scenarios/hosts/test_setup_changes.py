"""A server after its first day: other answers to `nodegate setup`, an upgrade, and `nodegate uninstall`."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from nodegate import __version__
from nodegate.errors import Conflict, Unsafe
from nodegate.host.provision.wheel import own_wheel
from released.sources import last_release, sources_of
from support import free_port, until_sync
from support.daemon.portal_rig import MailServer, portal_toml, submit
from support.gateway import Gateway
from support.hosts import hostimage, hostlab, netlab
from support.hosts.acme import AcmeServer, needs_pebble
from support.hosts.setupbed import (
    AGAIN,
    SIMULATOR,
    SSH_PORT,
    install_nodegate,
    login_methods,
    start_service,
    typed,
)
from support.hosts.wayout import way_out
from support.manual import Page

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(2400), needs_pebble]

PACKAGES = (
    "curl", "pipx", "ca-certificates", "socat", "certbot", "ansible-core", "logrotate", "unattended-upgrades",
    "systemd-timesyncd",
)  # fmt: skip
NODEGATE = "sudo ~/.local/bin/nodegate"
SETUP = f"{NODEGATE} setup --yes"
UNINSTALL = f"{NODEGATE} uninstall --yes"
ADD_HAPROXY = "apt-get --yes install haproxy && systemctl disable --now haproxy"
ONE, TWO = "one.example.org", "two.example.org"
OWNER = "you@example.org"
NODE_PORTS = {"rebased": 9000, "evm": 8545, "rebased-grpc": 50051}
PORTS = (22, 80, 443, *NODE_PORTS.values(), 14267, SSH_PORT)
BRIDGES = {"docker0": "172.17.0", "br-compose": "172.18.0", "guests": "172.19.0"}
PLACES = (
    "/etc/apt/apt.conf.d /etc/letsencrypt/live /etc/letsencrypt/renewal /etc/nftables* /etc/nodegate /etc/ssh /etc/sudoers.d "
    "/etc/sysctl.d /etc/systemd /etc/sysusers.d /usr/local/bin /usr/local/sbin /var/lib/nodehost"
)


@contextmanager
def server(
    folder: Path, *kinds: str, user: str = hostimage.USER, is_old: bool = False
) -> Iterator[hostlab.Debian]:
    """A host with nodes whose APIs are open to all, and with this nodegate or the last release. All names lead to it."""
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], folder, suite=hostimage.NEXT, more=PACKAGES) as host,
    ):
        way.show(host.root)
        acme = AcmeServer(net.hosts[1], folder, names_at=host.address)
        acme.start()
        acme.be_asked_by(host)
        acme.be_trusted_by(host)
        host.must("sh", "-c", f"echo {host.address} {ONE} {TWO} >> /etc/hosts")
        host.put("/root/.ssh/authorized_keys", host.key.with_suffix(".pub").read_text(), 0o600)
        install_nodegate(host, user, released_wheel(host.root / "srv/old") if is_old else None)
        for kind in kinds:
            port = NODE_PORTS[kind]
            start_service(host, kind, f"{SIMULATOR} --kind={kind} --base-port={port + 10_000} --control=0")
            relay = f"/usr/bin/socat TCP4-LISTEN:{port},fork,reuseaddr TCP4:127.0.0.1:{port + 10_000}"
            start_service(host, f"{kind}-api", relay)
        ports = [f":{NODE_PORTS[kind] + 10_000}" for kind in kinds]
        until_sync(
            lambda: all(each in host.must("ss", "-ltn") for each in ports),
            within=180,
            what="the nodes listen",
        )
        yield host


def released_wheel(folder: Path) -> Path:
    folder.mkdir()
    script = "import sys, pathlib; from nodegate.host.provision import wheel; p = pathlib.Path(sys.argv[1]); print(wheel.own_wheel(p, releases=p))"
    environ = os.environ | {"PYTHONPATH": str(sources_of(last_release()))}
    return Path(
        subprocess.check_output([sys.executable, "-c", script, folder], env=environ, text=True).strip()
    )


def state_of(host: hostlab.Debian) -> set[str]:
    """The host's files, settings, units, open ports and certificates, as lines that can be compared."""
    files = host.inside(
        "sh", "-c", f"find {PLACES} ! -type d ! -name '*.kept-*' ! -name README"
    ).stdout.split()
    lines = {f"file {name}" for name in files}
    for name in (each for each in files if each.startswith("/etc/nodegate/") and each.endswith(".toml")):
        lines |= {f"{name} {each}" for each in settings_in(tomllib.loads(host.must("cat", name)))}
    sums = host.inside(
        "sh", "-c", "sha256sum /etc/nftables.conf /etc/ssh/sshd_config* /etc/systemd/system/*.service"
    )
    lines |= {
        f"content {line}"
        for line in sums.stdout.splitlines()
        if "nftables" not in line or not is_set_up(host)
    }
    units = host.must("systemctl", "list-unit-files", "--no-legend", "--state=enabled,masked")
    lines |= {f"unit {' '.join(line.split()[:2])}" for line in units.splitlines()}
    lines |= {f"open {port}" for port in PORTS if host.answers(port, within=0.5)}
    names = host.inside(
        "openssl", "x509", "-in", "/etc/nodegate/certificate.pem", "-noout", "-ext", "subjectAltName"
    )
    lines |= {f"certificate {word}" for word in names.stdout.split() if word.startswith("DNS:")}
    return lines | {f"user {line.partition(':')[0]}" for line in host.must("getent", "passwd").splitlines()}


def is_set_up(host: hostlab.Debian) -> bool:
    return (host.root / "var/lib/nodehost/made.json").exists()


def settings_in(value: object, key: str = "") -> Iterator[str]:
    """Each value of a document with its key. The order in lists does not count."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from settings_in(each, f"{key}.{name}")
    elif isinstance(value, list):
        for each in value:
            yield from settings_in(each, key)
    else:
        yield f"{key} = {json.dumps(value)}"


def succeeds(host: hostlab.Debian, command: str, **options: object) -> str:
    code, text = typed(host, command, **options)  # type: ignore[arg-type]
    assert code == 0, text
    return " ".join(text.split())


def prepare(host: hostlab.Debian, script: str) -> None:
    done = host.inside("sh", "-c", script, timeout=hostlab.INSTALLS)
    assert done.returncode == 0, done.stderr


def differences_after(
    host: hostlab.Debian,
    base: dict[str, str],
    changes: list[dict[str, str]],
    state: Callable[[hostlab.Debian], set[str]] = state_of,
    *,
    confirms_login: bool = False,
) -> dict[str, set[str]]:
    """What differs from a first run, after each of the `changes` to the `base` answers and after the way back."""

    def run(command: str) -> None:
        succeeds(host, command, port=22 if host.answers(22) else SSH_PORT)

    def after_run(answers: dict[str, str]) -> set[str]:
        run(" ".join([SETUP, *(f"{option} {value}" for option, value in answers.items())]))
        if confirms_login:
            assert "SSH accepts only keys" in succeeds(host, AGAIN, user=answers["--admin"], port=SSH_PORT)
        return state(host)

    # `uninstall` leaves the package, and only the run that installs it masks its unit.
    prepare(host, ADD_HAPROXY)
    first_of_base = after_run(base)
    differences = {}
    for change in changes:
        ((option, value),) = change.items()
        second = after_run(base | change)
        assert second != first_of_base
        run(f"{UNINSTALL} --purge --restore-ssh")
        if confirms_login:
            # The plan has left the new port and the new user, which a first run would not find.
            run(f"{UNINSTALL} --restore-ssh")
            prepare(host, f"userdel --force --remove {value}; rm /etc/sudoers.d/nodehost-{value}")
        differences[f"{option} {base[option]} -> {value}"] = second ^ after_run(base | change)
        differences[f"{option} {value} -> {base[option]}"] = first_of_base ^ after_run(base)
    print(*(f"matrix: {name}: {sorted(lines) or 'equal'}" for name, lines in differences.items()), sep="\n")
    return differences


def test_a_changed_answer_ends_where_a_first_run_would(tmp_path: Path) -> None:
    base = {"--domain": ONE, "--node": "http://127.0.0.1:9000", "--email": OWNER, "--admin": "ops"}
    changes = [{"--domain": TWO}, {"--node": "http://127.0.0.1:8545"}, {"--email": "''"}]
    with server(tmp_path, "rebased", "evm") as host:
        assert not any(differences_after(host, base, changes).values())


def test_a_withdrawn_domain_ends_where_a_first_run_would(tmp_path: Path) -> None:
    kept_for_present_clients = {
        "open 14267",
        "/etc/nodegate/fleet.toml .firewall.open.port = 14267",
        '/etc/nodegate/nodegate.toml .gateway.listen = "[::]:14267"',
        '/etc/nodegate/nodegate.toml .gateway.listen = "[::]:443"',
        '/etc/nodegate/nodegate.toml .gateway.tls_listen = "[::]:443"',
    }
    with server(tmp_path, "rebased") as host:
        differences = differences_after(host, {"--domain": ONE}, [{"--domain": "''"}])
    assert differences.pop(f"--domain '' -> {ONE}") == kept_for_present_clients
    assert not any(differences.values())


async def test_a_changed_pool_or_grpc_ends_where_a_first_run_would(tmp_path: Path) -> None:
    with server(tmp_path, "rebased", "rebased-grpc") as host, MailServer() as mails:
        pool = Gateway(toml='[pools.main]\nkind = "rebased"\n', start=False)
        pool.listen = f"{host.ssh('echo $SSH_CLIENT').stdout.split()[0]}:{free_port()}"
        page = f"http://{pool.listen}/join"
        portal = portal_toml(mails.port, f"127.0.0.1:{free_port()}", public_url=page, more='path = "/join"')
        pool.config.write_text(pool.config.read_text() + portal.replace("127.0.0.0/8", f"{host.address}/32"))
        loop = asyncio.get_running_loop()

        def with_memberships(host: hostlab.Debian) -> set[str]:
            status = json.loads(host.inside("nodegate", "status", "--json").stdout)
            listed = asyncio.run_coroutine_threadsafe(pool.api("GET", "/api/v1/registrations"), loop).result()
            active = sum(each["state"] == "active" for each in listed["registrations"])
            pages = [each["page"] for each in status["memberships"]]
            return state_of(host) | {f"member of {pages}", f"the pool lists {active}"}

        base = {"--pool": page, "--email": OWNER, "--grpc": "50051"}
        changes = [{"--pool": "''"}, {"--grpc": "''"}]
        async with pool:
            await pool.start()
            runs = asyncio.create_task(
                asyncio.to_thread(differences_after, host, base, changes, with_memberships)
            )
            confirmed = set()
            while not runs.done():
                for link in {mail.link for mail in mails.mails if "Confirm" in mail.subject} - confirmed:
                    await submit(link)
                    confirmed.add(link)
                await asyncio.wait([runs], timeout=0.5)
            assert not any(runs.result().values())


def test_a_changed_administrator_ends_where_a_first_run_would(tmp_path: Path) -> None:
    with server(tmp_path, "rebased") as host:
        differences = differences_after(
            host, {"--admin": "ops"}, [{"--admin": "keeper"}], confirms_login=True
        )
    assert not any(differences.values())


def test_obstacles_are_named_before_any_change_and_an_interruption_is_repaired(tmp_path: Path) -> None:
    with server(tmp_path, "rebased", "evm") as host:
        host.put("/etc/ssh/sshd_config.d/00-cloud.conf", "PasswordAuthentication yes\n")
        host.must(
            "systemd-run",
            "--quiet",
            "--unit=website",
            "/usr/bin/python3",
            "-m",
            "http.server",
            "-d",
            "/mnt",
            "80",
        )
        until_sync(lambda: host.answers(80), what="the website runs")
        before = state_of(host)
        chosen = f"{SETUP} --node http://127.0.0.1:9000"
        for command, error, advice in (
            (SETUP, Conflict, "--node rebased=http://127.0.0.1:9000"),
            (f"{chosen} --domain {ONE}", Conflict, "behind-a-proxy.md"),
            (chosen, Unsafe, "00-cloud.conf sets"),
        ):
            code, text = typed(host, command)
            assert (code, advice in text, state_of(host)) == (error.exit_code, True, before)
        # The owner could neither upgrade nor remove an installation with folders of root's.
        assert host.must("find", f"/home/{hostimage.USER}/.local", "-type", "d", "-user", "root") == ""

        host.must("rm", "/etc/ssh/sshd_config.d/00-cloud.conf")
        host.must("systemctl", "stop", "website")
        host.put("/var/lib/dpkg/updates/0000", "")  # as an interrupted dpkg leaves it
        text = succeeds(host, f"{chosen} --domain {ONE}")
        assert "Publish the rebased node at http://127.0.0.1:9000" in text
        assert ("bundled" in text, "critical" in text) == (False, False)


def test_containers_keep_their_access_to_the_node(tmp_path: Path) -> None:
    with server(tmp_path, "rebased") as host:
        for bridge, subnet in BRIDGES.items():
            add_container(host, bridge, subnet)
        assert (host.answers(9000), bridges_that_reach(host, 9000)) == (True, set(BRIDGES))
        assert "containers on this server keep their access" in succeeds(host, SETUP)
        assert (host.answers(9000), bridges_that_reach(host, 9000)) == (False, {"docker0", "br-compose"})


def add_container(host: hostlab.Debian, bridge: str, subnet: str) -> None:
    """A network namespace behind a bridge, as Docker makes it. Both have the same name."""
    for command in (
        f"link add {bridge} up type bridge",
        f"address add {subnet}.1/24 dev {bridge}",
        f"netns add {bridge}",
        f"link add v{bridge} up master {bridge} type veth peer name eth0 netns {bridge}",
        f"-n {bridge} address add {subnet}.2/24 dev eth0",
        f"-n {bridge} link set eth0 up",
    ):
        host.must("ip", *command.split())


def bridges_that_reach(host: hostlab.Debian, port: int) -> set[str]:
    def reaches(bridge: str) -> bool:
        call = ("socat", "/dev/null", f"TCP:{BRIDGES[bridge]}.1:{port},connect-timeout=5")
        return host.inside("nsenter", f"--net=/run/netns/{bridge}", *call).returncode == 0

    return set(filter(reaches, BRIDGES))


@pytest.mark.parametrize("firewall", ["nftables", "own-rules", "ufw", "firewalld"])
def test_uninstall_leaves_only_what_its_plan_names(tmp_path: Path, firewall: str) -> None:
    commands = {
        "nftables": "true",
        "own-rules": "echo 'table inet mine {}' >> /etc/nftables.conf && systemctl enable --now nftables",
        "ufw": "apt-get --yes install ufw && ufw allow 22/tcp && ufw allow 9000/tcp && ufw --force enable",
        "firewalld": "apt-get --yes install firewalld && firewall-cmd --permanent --add-port=9000/tcp && firewall-cmd --reload",
    }
    with server(tmp_path, "rebased") as host:
        # With the package, the comparison shows only nodegate's own files.
        prepare(host, f"{commands[firewall]} && {ADD_HAPROXY}")
        before = state_of(host)
        succeeds(host, f"{SETUP} --domain {ONE}")
        succeeds(host, SETUP, port=SSH_PORT)
        assert not host.answers(22)

        plan = succeeds(host, UNINSTALL, port=SSH_PORT)
        left = state_of(host) ^ before
        assert {line for line in left if line.startswith("open ")} == {"open 22", f"open {SSH_PORT}"}
        assert {line for line in left if line.startswith(("unit ", "content ", "certificate "))} == set()
        for path in (Path(line.split()[1]) for line in left if line.startswith("file ")):
            assert any(f"{each}" in plan for each in (path, *path.parents[:-2])), path
        assert "password" not in login_methods(host, SSH_PORT)

        assert f"public at https://{ONE}/" in succeeds(host, SETUP, port=SSH_PORT)

        plan = succeeds(host, f"{UNINSTALL} --purge --restore-ssh", port=SSH_PORT)
        assert f"Port {SSH_PORT} stays open too" in plan
        assert ("password" in login_methods(host, 22), host.answers(SSH_PORT)) == (True, True)
        succeeds(host, f"{UNINSTALL} --restore-ssh")
        assert {
            line for line in state_of(host) ^ before if "/var/lib/nodehost/replaced/" not in line
        } == set()


@pytest.mark.parametrize(("user", "command"), [("root", "install"), (hostimage.USER, "setup")])
def test_an_upgrade_from_the_last_release_reaches_the_service(
    tmp_path: Path, user: str, command: str
) -> None:
    clean, by_guide, _ = Page.read("guides/rolling-upgrades.md").section("Upgrade a gateway").commands()
    with server(tmp_path, "rebased", user=user, is_old=True) as host:
        for domain in (ONE, TWO):
            succeeds(host, f"{SETUP} --domain {domain}", user=user)
        assert f"version {__version__}" not in host.inside("nodegate", "status").stdout

        wheel = own_wheel(host.root / "srv", releases=host.root / "srv")
        succeeds(host, clean, user=user)
        succeeds(host, f"uv tool install --reinstall /srv/{wheel.name}", user=user)
        succeeds(host, by_guide.replace("install", command), user=user)
        assert f"version {__version__}" in host.inside("nodegate", "status").stdout

        # That release has kept the former domain's certificate.
        host.inside(
            "certbot",
            "renew",
            f"--cert-name={ONE}",
            "--force-renewal",
            "--no-random-sleep-on-renew",
            timeout=120,
        )
        assert {line for line in state_of(host) if line.startswith("certificate")} == {
            f"certificate DNS:{TWO}"
        }
