"""On servers with a past, a new login works wherever `provision` is cut short: at once, and after a reboot."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from support import until_sync
from support.hosts import hostlab
from support.hosts.usedhost import NEW, OLD, WEBSITE, UsedHost, used_host

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600)]
pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")

CONFIG = "/etc/ssh/sshd_config"
SOCKET = "systemctl disable --now ssh.service; systemctl enable --now ssh.socket"
PASTS = {
    "socket": SOCKET,
    "socket-at-next-boot": "systemctl enable ssh.socket",
    "cloud-init-allowusers-match": f"""
        echo 'PasswordAuthentication yes' > {CONFIG}.d/50-cloud-init.conf
        printf 'AllowUsers root admin\\nMatch Group sftp\\n  ForceCommand internal-sftp\\n' >> {CONFIG}
        systemctl restart ssh""",
    "ufw-fail2ban": f"""
        ufw allow 22/tcp; ufw allow {WEBSITE}/tcp; ufw --force enable
        systemctl enable --now fail2ban""",
    "vpn": "",
}
STEPS = {
    "timer set": [OLD],
    "both ways written": [OLD],
    "both ways loaded": [OLD, NEW],
    "first login": [OLD, NEW],
    "new way written": [NEW],
    "new way loaded": [NEW],
    "second login": [NEW],
}
"""The commands of the host's guard before its last one, and the logins that work after each."""
STALLING_FLOCK = """\
#!/bin/sh
if [ -e /run/steps ] && [ "$1" = 9 ]; then
    left=$(cat /run/steps)
    if [ "$left" = 0 ]; then rm /run/steps; echo $$ > /run/stalled; exec sleep infinity; fi
    echo $((left - 1)) > /run/steps
fi
exec /usr/bin/flock "$@"
"""
"""Each of the guard's commands begins with its lock, so this stops a run after an exact number of them."""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[UsedHost]:
    with used_host(tmp_path) as site:
        site.answers = f'keep = ["{WEBSITE}/tcp", "51820/udp"]'
        site.host.put("/usr/local/bin/flock", STALLING_FLOCK, 0o755)
        yield site


def interrupt(site: UsedHost, step: str) -> None:
    """Start a run, and kill it after that step."""
    site.sh(f"echo {list(STEPS).index(step) + 1} > /run/steps")
    stalled = Path(f"/proc/{site.host.leader}/root/run/stalled")
    with site.start() as run:
        until_sync(lambda: stalled.exists() or run.poll() is not None, within=hostlab.INSTALLS, what=step)
        assert run.poll() is None, run.communicate()
        for pid in set(site.owner.pids()) - {each.pid for each in site.tunnel}:
            with suppress(psutil.NoSuchProcess):
                psutil.Process(pid).kill()
    site.sh("kill $(cat /run/stalled); rm /run/stalled")


def settings(site: UsedHost) -> str:
    places = "/etc/ssh /etc/ufw /etc/nftables.conf /etc/systemd/system/*.d"
    return site.sh(
        f"find {places} -type f -exec sha256sum {{}} + | sort; nft list tables | grep nodehost || true"
    )


@pytest.mark.parametrize("past", PASTS)
def test_a_login_and_the_owners_service_outlive_each_interruption(site: UsedHost, past: str) -> None:
    site.sh(PASTS[past])
    if past == "vpn":
        site.connect_tunnel()
    before = settings(site)
    for step in [*STEPS, "complete"]:
        if past == "socket-at-next-boot":
            site.sh("systemctl stop ssh.socket ssh.service; systemctl start ssh.service")
        if step in STEPS:
            interrupt(site, step)
        else:
            site.provision()
        if past == "vpn":
            site.connect_tunnel()
        assert all(map(site.logs_in, STEPS.get(step, [NEW]))), step
        site.until_reachable()

        later = OLD if step in STEPS else NEW
        site.reboot(later)
        assert site.logs_in(later), step
        site.until_reachable()
        assert (settings(site) == before) == (step in STEPS), step
    assert not site.host.answers(OLD[1])
    assert "passwordauthentication no" in site.sh("sshd -T")
    site.provision(outcome="same")


def test_the_timer_restores_the_state_from_before_two_interrupted_runs(site: UsedHost) -> None:
    site.sh(SOCKET)
    before = settings(site)
    site.tables = "[firewall]\nrollback = 600"
    interrupt(site, "new way loaded")
    site.tables = "[firewall]\nrollback = 20"
    interrupt(site, "both ways written")
    until_sync(lambda: not (site.host.root / "var/lib/nodehost/kept").exists(), what="the rollback")
    assert site.logs_in(OLD)
    assert settings(site) == before

    site.tables = "[firewall]\nrollback = 600"
    interrupt(site, "second login")
    site.provision()
    site.sh("systemctl disable ssh.socket; systemctl enable ssh.service")
    site.reboot(NEW)
    assert site.logs_in(NEW)


def test_a_rejected_new_login_leaves_the_old_one_open_and_gets_nobody_banned(site: UsedHost) -> None:
    site.sh(f"cp {CONFIG} /root; systemctl enable --now fail2ban")
    site.sh(f"printf 'Match LocalPort {NEW[1]}\\n  AllowGroups wheel\\n' >> {CONFIG}")
    assert "AllowGroups leaves out admin" in site.refusal()

    site.sh(
        f"cp /root/sshd_config {CONFIG}; printf 'Match User admin\\n  AuthorizedKeysFile none\\n' >> {CONFIG}"
    )
    before = settings(site)
    message = site.provision(outcome="failed")["message"]
    assert message.startswith("SSH and firewall were put back")
    assert "Permission denied" in message
    assert site.logs_in(OLD)
    assert settings(site) == before
    assert site.owner.address not in site.sh("fail2ban-client banned")


def test_a_rollback_reopens_a_port_that_the_configuration_no_longer_names(site: UsedHost) -> None:
    site.sh(f"echo 'Port {NEW[1]}' > {CONFIG}.d/never-loaded.conf")
    site.sh(
        f"nft 'table inet provider {{ chain input {{ type filter hook input priority 0; tcp dport {NEW[1]} drop; }}; }}'"
    )
    assert "SSH did not return to port 22" in site.provision(outcome="failed")["message"]
    assert site.logs_in(OLD)


def test_the_port_of_the_owners_vpn_cannot_be_given_up_from_inside(site: UsedHost) -> None:
    site.connect_tunnel()
    site.tables = '[firewall]\nssh_from = ["203.0.113.0/30"]'
    site.answers = 'give_up = ["51820/udp"]'
    site.answer(site.refusal(), "give up")
    site.provision()
    site.connect_tunnel()
    assert site.logs_in(NEW)
    assert not site.host.answers(WEBSITE)
    site.answers = ""
    assert "51820/udp" in site.refusal()


def test_the_printed_login_works_with_a_full_agent_and_after_a_switch_to_the_socket(
    site: UsedHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = site.folder / "agent"
    site.owner.spawn("ssh-agent", "-D", "-a", agent)
    until_sync(agent.exists, what="the agent")
    monkeypatch.setenv("SSH_AUTH_SOCK", str(agent))
    for number in range(7):
        site.owner.run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", site.folder / f"key{number}")
        assert site.owner.run("ssh-add", site.folder / f"key{number}").returncode == 0
    site.owner.run("ssh-keygen", "-p", "-N", "a passphrase", "-f", site.host.key)
    assert f"`ssh-add {site.host.key}`" in site.provision(outcome="unreachable")["message"]
    site.owner.run("ssh-keygen", "-p", "-P", "a passphrase", "-N", "", "-f", site.host.key)

    login = shlex.split(site.provision()["login"])
    site.sh(SOCKET)
    options = ("-n", "-o", f"UserKnownHostsFile={site.folder}/known_hosts", "-o", "BatchMode=yes")
    assert site.owner.run(*login, *options, "whoami").stdout == "admin\n"
