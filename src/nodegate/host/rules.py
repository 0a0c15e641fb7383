"""Host hardening rules, enforced by `nodegate provision` and audited by `nodegate doctor`.

A rule states a requirement and its reason. `Wanted` holds the values, so the role and the audit cannot drift apart.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum

from nodegate.haproxy.runtime.binary import ACCEPTED_LINES


class Severity(StrEnum):
    """The severity of a failed rule, with the same levels as events and alerts."""

    INFO = "info"
    WARNING = "warning"
    CRITICAL = "critical"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """The target values of a hardened host.

    Ports are TCP. The role moves SSH to `ssh_port`; the default is not 22, because scanners target that. The
    node's API port is only for the gateway; clients use `client_port`. `fd_limit` covers a full node's database,
    peers and clients: stalled requests exhaust the default 1024 within an hour.
    """

    ssh_port: int = 19522
    ssh_permit_root_login: str = "no"
    ssh_password_authentication: str = "no"  # noqa: S105  # an sshd_config value, not a password
    ssh_kbd_interactive_authentication: str = "no"
    ssh_permit_empty_passwords: str = "no"
    ssh_pubkey_authentication: str = "yes"
    ssh_x11_forwarding: str = "no"
    ssh_max_auth_tries: int = 6  # maximum; OpenSSH's default, since each key in ssh-agent takes one attempt
    ssh_login_grace_time: int = 60  # maximum seconds; 0 (unlimited) fails
    firewall_policy: str = "drop"  # the input chain's policy; a final reject rule passes too
    client_port: int = 14267  # the gateway's public port
    node_port: int = 14265  # the node's API port, which must not be public
    admin_port: int = 9780  # the admin API's port, which must not be public
    vrrp_protocol: int = 112  # VRRP's IP protocol number, for gateways that share a virtual IP
    fd_limit: int = 16384  # minimum file descriptor limit of the node's running process
    fd_use: float = 0.8  # maximum fraction of the file descriptor limit in use
    sandbox_exposure: float = 5.0  # maximum `systemd-analyze security` score: 0 (safest) to 10
    restart: tuple[str, ...] = ("always", "on-failure")
    close_wait: int = 50  # maximum connections that the client has closed but the node has not
    owed: int = 50  # maximum connections whose request still waits for the node to read or answer it
    clock_difference: float = 5.0  # maximum offset from the auditing machine's clock, in seconds
    # Required kernel settings. As in sysctl.d(5), `*` matches every interface, as well as `all` and `default`.
    sysctl: tuple[str, ...] = (
        "net.ipv4.tcp_syncookies=1",
        "net.ipv4.conf.*.accept_redirects=0",
        "net.ipv6.conf.*.accept_redirects=0",
        "net.ipv4.conf.*.accept_source_route=0",
        "net.ipv6.conf.*.accept_source_route=0",
    )
    database_free: float = 5.0  # minimum free GiB on the file system with the node's data
    disk_free: float = 0.1  # minimum free fraction of each file system's bytes and inodes
    memory_free: float = 0.1  # minimum MemAvailable, as a fraction of the total memory
    certificate_days: int = 21  # minimum days until a certificate expires; ACME clients renew at 30
    haproxy_version: str = "2.8"  # minimum version
    journal_max_use: str = "500M"  # SystemMaxUse of journald
    secret_mode: int = 0o077  # permission bits that a file with secrets must not have
    socket_mode: int = 0o002  # permission bits that a control socket must not have: write for others


WANTED = Wanted()


@dataclass(frozen=True, slots=True)
class Rule:
    """One rule. `why` and `mend` (the remedy) are shown to the operator; `source` cites the origin of the rule or
    its threshold. The function of the same name in `nodegate.host.doctor` evaluates it."""

    id: str
    severity: Severity
    source: str
    title: str
    why: str
    mend: str


def role_variables() -> Mapping[str, object]:
    """The values as variables for Ansible (`-e @file.json`): `wanted_ssh_port` and so on, plain JSON types."""
    wanted = asdict(WANTED).items()
    return {f"wanted_{name}": list(value) if isinstance(value, tuple) else value for name, value in wanted}


_C = Severity.CRITICAL
_W = Severity.WARNING
_I = Severity.INFO
_GUIDE = "security guides for IRI nodes: firewall on, SSH on another port with keys only, no root, no needless commands"
_SSHD = "sshd_config(5)"
_MEASURED = "measured on Debian hosts"

RULES = tuple(
    Rule(*row)
    for row in (
        (
            "ssh-root-login",
            _C,
            f"{_SSHD}; {_GUIDE}",
            "root cannot log in over SSH",
            "Everybody knows root's name, so one key or password gives away the whole machine.",
            "Set `PermitRootLogin no` in /etc/ssh/sshd_config.d/, check with `sshd -t`, reload ssh; log in as a user with sudo.",
        ),
        (
            "ssh-passwords",
            _C,
            f"{_SSHD}; {_GUIDE}",
            "SSH takes keys only",
            "Every public address is under constant password guessing.",
            "Set `PasswordAuthentication no` and `KbdInteractiveAuthentication no`, after a login by key has worked.",
        ),
        (
            "ssh-keys",
            _C,
            _SSHD,
            "SSH by key works, and nobody else may write the keys",
            "Without keys that work, closing passwords locks you out; a key file that others may write lets them in.",
            "Set `PubkeyAuthentication yes`; `chmod go-w` each authorized_keys and the directories above it.",
        ),
        (
            "ssh-port",
            _W,
            _GUIDE,
            "SSH is not on port 22",
            "Scanners target port 22; another port keeps the logs readable and avoids most guessing.",
            "Set `Port` in /etc/ssh/sshd_config.d/, open it in the firewall first, reload ssh, try it, then close 22.",
        ),
        (
            "ssh-daemon",
            _W,
            _MEASURED,
            "the running SSH daemon has the configuration that is on disk",
            "`sshd -T` only reads files: a daemon that was not reloaded may still accept root and passwords.",
            "Run `systemctl reload ssh` (with socket activation: `systemctl daemon-reload` and restart ssh.socket).",
        ),
        (
            "ssh-tries",
            _W,
            _SSHD,
            "SSH ends slow and repeated logins",
            "Many attempts and a long grace time help brute-force attacks and hold connections open.",
            "Set `LoginGraceTime 60` or less. Leave `MaxAuthTries` at its default of 6: fewer can lock out users with several keys.",
        ),
        (
            "ssh-x11",
            _I,
            _SSHD,
            "SSH does not forward X11",
            "A server has no use for it. (TCP forwarding stays: tunnels reach the admin API.)",
            "Set `X11Forwarding no`.",
        ),
        (
            "ssh-records",
            _W,
            f"{_SSHD}, journald.conf(5)",
            "logins are recorded, also after a reboot",
            "After a break-in or a mistake, the log shows who logged in, with which key, and when.",
            "Set `LogLevel INFO`, and make /var/log/journal (`systemctl restart systemd-journald`).",
        ),
        (
            "selinux-mode",
            _W,
            "selinux(8)",
            "SELinux is enforcing, also after a reboot",
            "SELinux confines a compromised service only while it enforces its policy.",
            "Set `SELINUX=enforcing` in /etc/selinux/config and run `setenforce 1`. If it was disabled, relabel and reboot in permissive mode first.",
        ),
        (
            "selinux-ssh-port",
            _C,
            "semanage-port(8)",
            "SELinux lets SSH listen on its port",
            "An enforcing SELinux stops sshd from binding an unlabelled port: its next restart locks you out.",
            "Run `semanage port -a -t ssh_port_t -p tcp PORT` (package policycoreutils-python-utils).",
        ),
        (
            "kernel-network",
            _W,
            "the kernel's ip-sysctl, and lynis's recommendations",
            "the kernel ignores redirects and source routes, and uses SYN cookies",
            "Another host in the provider's network can redirect traffic; half-open connections can fill the queue.",
            "Write the settings to /etc/sysctl.d/ and run `systemctl restart systemd-sysctl`.",
        ),
        (
            "firewall-default-drop",
            _C,
            _GUIDE,
            "the firewall drops what no rule allows",
            "Every service that somebody installs later would be open to the world.",
            "Load a rule set whose input hook has `policy drop` (nftables), `ufw default deny incoming`, or a firewalld zone that is not `trusted`.",
        ),
        (
            "firewall-persistent",
            _C,
            "nft(8)",
            "the firewall comes back after a reboot",
            "Rules loaded by hand are lost on reboot, and a second firewall may then lock you out.",
            "Write the rules to /etc/nftables.conf and `systemctl enable nftables` (or enable ufw, firewalld or iptables.service). Disable all other firewalls.",
        ),
        (
            "firewall-published",
            _W,
            "Docker's manual, packet filtering and firewalls",
            "no published port bypasses the firewall",
            "Ports that Docker publishes are forwarded to the container, so the input rules of nftables, ufw and firewalld never see them.",
            "Publish on loopback (`-p 127.0.0.1:3000:3000`), or drop the port in the chain DOCKER-USER. Silence the rule if the ports are meant to be public.",
        ),
        (
            "firewall-admin-closed",
            _C,
            _GUIDE,
            "the admin API is not public",
            "Anyone who reaches it can guess tokens, and a leaked token exposes the whole fleet.",
            "Keep `gateway.admin` on 127.0.0.1, or allow its port from your own addresses only.",
        ),
        (
            "firewall-node-closed",
            _C,
            _GUIDE,
            "the node's own API port is not public",
            "Bypassing the gateway bypasses its limits: one client can stall the node.",
            "Let the node listen on 127.0.0.1, or allow its port from the gateways only. Ports that Docker publishes pass by the input rules: publish on 127.0.0.1.",
        ),
        (
            "firewall-clients-open",
            _W,
            _MEASURED,
            "clients can reach the gateway",
            "A gateway behind a closed port serves nobody.",
            "Allow the gateway's port in the input rules.",
        ),
        (
            "firewall-ssh-open",
            _C,
            _MEASURED,
            "the firewall lets the SSH daemon be reached",
            "With a dropping policy and no rule for SSH, the next connection is the last one.",
            "Allow the port that the daemon listens on before anything else.",
        ),
        (
            "api-exposed",
            _C,
            _GUIDE,
            "no restricted command is public",
            "Anyone who can change neighbours or request free work controls the node.",
            "Name them in REMOTE_LIMIT_API, or put the node behind the gateway's policy.",
        ),
        (
            "node-runs",
            _C,
            _MEASURED,
            "the node runs, and starts with the host",
            "A node that was stopped, fails to start or is not enabled serves nobody.",
            "Read `journalctl -u UNIT`, fix the error, and run `systemctl enable --now UNIT`.",
        ),
        (
            "node-answers",
            _C,
            _MEASURED,
            "the node responds",
            "A running process can still hang and leave its clients waiting.",
            "Read the node's log; restart the node if it shows nothing. Check memory and disk.",
        ),
        (
            "gateway-runs",
            _C,
            "docs/guides/install.md",
            "nodegate and its HAProxy run, and start with the host",
            "Without HAProxy clients reach nothing; without nodegate unhealthy nodes stay in rotation.",
            "Read `journalctl -u nodegate -u nodegate-haproxy`, and run `systemctl enable --now nodegate-haproxy nodegate`.",
        ),
        (
            "gateway-answers",
            _C,
            _MEASURED,
            "the gateway responds to clients",
            "A running gateway may have no healthy node.",
            "Run `nodegate status` for the cause.",
        ),
        (
            "gateway-clients",
            _W,
            _MEASURED,
            "the gateway sees its clients' own addresses",
            "Behind a proxy or NAT all clients share one rate limit, and none of them can be banned.",
            "Name the proxy in gateway.trusted_proxies or gateway.proxy_protocol; a single client of your own, in client.trusted.",
        ),
        (
            "node-user",
            _C,
            _GUIDE,
            "the node runs as an unprivileged user",
            "A flaw in the node then does not compromise the whole machine.",
            "Give its unit `User=` of its own, and let that user own only its data.",
        ),
        (
            "node-privileges",
            _W,
            "systemd.exec(5)",
            "the node can gain no privileges",
            "Capabilities and setuid programs are the next step after a break-in.",
            "Set `NoNewPrivileges=yes` and an empty `CapabilityBoundingSet=` in its unit.",
        ),
        (
            "node-sandbox",
            _W,
            "systemd-analyze(1), 5.0 is the upper end of its MEDIUM",
            "the node's unit is sandboxed",
            "`systemd-analyze security` scores about 80 sandboxing settings; most units use almost none.",
            "Add ProtectSystem=strict, ProtectHome, PrivateTmp, PrivateDevices, RestrictAddressFamilies, SystemCallFilter=@system-service and so on; `systemd-analyze security UNIT` lists what counts.",
        ),
        (
            "node-restart",
            _W,
            "systemd.service(5)",
            "the node restarts automatically",
            "A node that runs out of memory at night stays down until somebody notices.",
            "Set `Restart=always` and `RestartSec=` in its unit.",
        ),
        (
            "node-fd-limit",
            _C,
            _MEASURED,
            "the node may open enough descriptors",
            "A node without free descriptors accepts no more connections and may break its database.",
            "Set `LimitNOFILE=` in its unit and restart it; the running process counts, not the unit's text.",
        ),
        (
            "node-fd-use",
            _W,
            _MEASURED,
            "the node has descriptors left",
            "At the limit it stops accepting, usually because unanswered connections pile up.",
            "Find what holds them (`nodegate sockets`), raise `LimitNOFILE=`, restart the node.",
        ),
        (
            "node-close-wait",
            _W,
            _MEASURED,
            "no closed connections pile up in the node",
            "CLOSE_WAIT means that the client disconnected and the node did not notice: a worker is stuck.",
            "Capture what never gets a response, set the matching policy limit, restart the node.",
        ),
        (
            "node-owed",
            _W,
            _MEASURED,
            "no unread requests pile up in the node",
            "Unread requests in the node's sockets mean that all its workers are busy or stuck.",
            "Limit concurrent requests per node (the pool's `maxconn`), and find the slow command with a capture.",
        ),
        (
            "tls-certificate",
            _C,
            "RFC 5280",
            "certificates are valid",
            "Clients refuse an expired certificate; the service is down for them.",
            "Renew it (`certbot renew`, or through your CA); nodegate picks up a changed file without a reload.",
        ),
        (
            "tls-renewal",
            _W,
            "ACME clients renew with 30 days to go",
            "certificates are renewed in time",
            "A certificate that should have been renewed by now will not be renewed by itself.",
            "Look at the renewal's timer and log (`systemctl list-timers`, `certbot renew --dry-run`).",
        ),
        (
            "time-service",
            _W,
            "timedatectl(1)",
            "a time service runs",
            "Certificates, tokens, rate limits and block ages all depend on the clock.",
            "Install and enable systemd-timesyncd or chrony.",
        ),
        (
            "time-synchronized",
            _W,
            "adjtimex(2)",
            "the clock is synchronised",
            "A time service that reaches no server cannot correct the clock.",
            "Let UDP 123 out, name reachable servers, look at `timedatectl timesync-status`.",
        ),
        (
            "upgrades",
            _W,
            "Debian's unattended-upgrades",
            "security upgrades are installed automatically",
            "Most break-ins exploit flaws that were fixed long ago.",
            'Install unattended-upgrades and set `APT::Periodic::Unattended-Upgrade "1";` (dnf: enable dnf-automatic-install.timer).',
        ),
        (
            "reboot-pending",
            _I,
            "Debian's unattended-upgrades",
            "no upgrade waits for a reboot",
            "The old kernel or library is still the one that runs.",
            "Drain the node, reboot, put it back.",
        ),
        (
            "disk-space",
            _C,
            _MEASURED,
            "file systems have free space",
            "A node that cannot write loses its database, and logs stop.",
            "Free or add space; bound logs (journald `SystemMaxUse=`, logrotate).",
        ),
        (
            "database-space",
            _C,
            _MEASURED,
            "the node's database has space to grow",
            "A percentage of a small disk fills up quickly, and failed writes often corrupt the database.",
            "Add space, prune the node's database, or start from a newer snapshot.",
        ),
        (
            "memory",
            _W,
            "proc(5)",
            "enough memory is available",
            "Without headroom the OOM killer stops the largest process: the node.",
            "Bound the node's heap, add memory, or move services away.",
        ),
        (
            "journal-limit",
            _I,
            "journald.conf(5)",
            "the journal has a size limit",
            "A chatty node fills the disk that its database needs.",
            "Set `SystemMaxUse=500M` in /etc/systemd/journald.conf.d/.",
        ),
        (
            "vrrp-restart",
            _C,
            _MEASURED,
            "keepalived restarts automatically",
            "A killed keepalived leaves the virtual IP assigned, and another host claims it too.",
            "Install the drop-in that `nodegate render keepalived` writes (`Restart=always`).",
        ),
        (
            "vrrp-firewall",
            _C,
            _MEASURED,
            "the firewall lets the gateways hear each other",
            "Gateways that cannot hear each other all claim the virtual IP.",
            "Allow IP protocol 112 between them (nftables: `meta l4proto 112 accept`).",
        ),
        (
            "vrrp-address",
            _C,
            _MEASURED,
            "exactly one host holds the virtual IP",
            "With no holder nobody is served; with two, clients reach either at random.",
            "Look at protocol 112 in both firewalls and at keepalived's log; restart keepalived on the host that should not have it.",
        ),
        (
            "haproxy-version",
            _W,
            "HAProxy's release table",
            "HAProxy is new enough",
            "nodegate needs features of 2.8, and older versions get no more fixes.",
            f"Install your distribution's HAProxy ({ACCEPTED_LINES}), or use the one that comes with nodegate.",
        ),
        (
            "haproxy-fixes",
            _I,
            "HAProxy's list of known bugs",
            "HAProxy has the latest fixes",
            "Most releases of a stable branch include security fixes.",
            f"Install or upgrade your distribution's HAProxy, which nodegate prefers if it is {ACCEPTED_LINES}, and restart HAProxy.",
        ),
        (
            "nodegate-version",
            _W,
            "docs/guides/install.md",
            "nodegate has the same version as here",
            "Gateways of a cluster should run the same version, except during an upgrade.",
            "Upgrade the older one; HAProxy keeps serving meanwhile.",
        ),
        (
            "socket-modes",
            _C,
            "HAProxy's management guide",
            "control sockets are closed to other users",
            "Anyone who can write to HAProxy's runtime socket can disable every node.",
            "`chmod 0600` the socket and 0700 its directory; in a haproxy.cfg of your own: `mode 660`.",
        ),
        (
            "secret-modes",
            _C,
            _GUIDE,
            "secrets are readable by their owner only",
            "Tokens, keys and passwords that every user may read are no secrets.",
            "`chmod 0600` the named files, and give them to the user that reads them.",
        ),
    )
)
BY_ID: Mapping[str, Rule] = {rule.id: rule for rule in RULES}
