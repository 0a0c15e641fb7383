"""systemd units for nodegate and its HAProxy: separate, unprivileged and sandboxed.

HAProxy has its own unit, so that an upgrade or crash of nodegate never affects traffic: nodegate adopts the running
HAProxy (`gateway.start_haproxy = false`). Any change to a unit's text, comments included, makes `install` restart it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePosixPath

from nodegate.base.net.addresses import split_host_port
from nodegate.render import Rendered, raise_option_errors, unit_file
from nodegate.settings.sections import GatewaySettings

CONTROL = "nodegate.service"
TRAFFIC = "nodegate-haproxy.service"
UNITS = (CONTROL, TRAFFIC)
FIRST_UNPRIVILEGED_PORT = 1024
"""Ports below this one need a capability."""

OPEN_FILES = 524_288
"""The open file limit for HAProxy, equal to systemd's default hard limit. HAProxy needs a descriptor for each node in
each lane. A high limit costs nothing, because HAProxy takes only what it needs."""

_ALLOW_JIT = """\
# The distribution's HAProxy compiles regular expressions to machine code, also when nodegate has it check a configuration.
[Service]
MemoryDenyWriteExecute=no
"""
JIT_DROP_INS = tuple(unit_file(f"{unit}.d/jit.conf", _ALLOW_JIT) for unit in UNITS)
"""systemd drop-ins that let HAProxy JIT-compile regular expressions from its next start. The setting is not in the
units themselves, because `nodegate install` restarts HAProxy when its unit changes."""

_USER = re.compile(r"[a-z_][a-z0-9_-]{0,30}")
_PATH = re.compile(r"/[A-Za-z0-9._/+@-]*")


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """The settings of one machine from which nodegate's systemd units are rendered.

    - `program`, `config`: nodegate's executable and its nodegate.toml.
    - `state`: a directory below /var/lib that systemd creates for `user`.
    - `maxconn`: HAProxy's connection limit.
    - `low_ports`: true if HAProxy listens on a port below 1024.
    - `own_haproxy`: false if the operator chose the HAProxy, which is then allowed to JIT-compile regular expressions.
    - `jit`: true if nodegate selects the distribution's HAProxy, which needs that permission too.
    - `repair`: the command that the journal suggests if `program` can no longer be loaded.
    """

    program: str
    config: str = "/etc/nodegate/nodegate.toml"
    state: str = "/var/lib/nodegate"
    user: str = "nodegate"
    maxconn: int = 4000
    low_ports: bool = False
    own_haproxy: bool = True
    jit: bool = False
    repair: str = ""

    @classmethod
    def of(
        cls, gateway: GatewaySettings, *, program: str, jit: bool = False, repair: str = "", **overrides: str
    ) -> Host:
        """Build a Host from the gateway's settings. `overrides` may set the fields `config`, `state` and `user`."""
        return cls(
            program=program,
            maxconn=gateway.maxconn,
            own_haproxy=gateway.haproxy is None,
            jit=jit,
            repair=repair,
            low_ports=any(
                split_host_port(address)[1] < FIRST_UNPRIVILEGED_PORT for address in gateway.listen_addresses
            ),
            **overrides,
        )


def render_systemd(host: Host) -> tuple[Rendered, ...]:
    """Render both units, their drop-ins and their sysusers entry. Raises BadDocument with all errors."""
    raise_option_errors(_option_errors(host))
    sysusers = f'u {host.user} - "nodegate" {host.state} /usr/sbin/nologin\n'
    return (
        unit_file(CONTROL, _nodegate(host)),
        unit_file(TRAFFIC, _haproxy(host)),
        Rendered(path="nodegate.sysusers.conf", install="/etc/sysusers.d/nodegate.conf", text=sysusers),
        _open_files_drop_in(host),
        *(JIT_DROP_INS if host.jit and host.own_haproxy else ()),
        *(_repair_drop_in(host, unit) for unit in UNITS if host.repair),
    )


def _open_files_drop_in(host: Host) -> Rendered:
    """The drop-in that raises HAProxy's limit on open files. Changing the unit itself would restart HAProxy.

    Its name sorts first, so that the operator's drop-ins override it."""
    text = f"""\
# nodegate: open files for the health checks of any number of nodes, beside the connections.
[Service]
LimitNOFILE={max(OPEN_FILES, 4 * host.maxconn)}
"""
    return unit_file(f"{TRAFFIC}.d/00-nodegate-open-files.conf", text)


def _repair_drop_in(host: Host, unit: str) -> Rendered:
    """The drop-in that logs the repair command if nodegate cannot be loaded.

    It runs only after a failure, so it never delays a start, and it needs no restart to take effect."""
    message = f"nodegate cannot be loaded, as after an upgrade of Python. To repair it, run: {host.repair}"
    text = f"""\
# nodegate: names the command that repairs the installation after an upgrade of Python.
# A failed import exits with 1, and a missing interpreter with 127 or 203. The pause limits the rate of messages.
[Service]
ExecStopPost=-/bin/sh -c '\\
    case "$$EXIT_STATUS" in 1|127|203) ;; *) exit 0 ;; esac; \\
    "$$0" --version > /dev/null 2>&1 && exit 0; \\
    printf "<3>%%s\\\\n" "$$1"; \\
    sleep 1' \\
    {host.program} {_argument(message)}
"""
    return unit_file(f"{unit}.d/nodegate-repair.conf", text)


def _argument(text: str) -> str:
    """Quote one argument of a unit's command, so that systemd expands nothing in it."""
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "%": "%%", "$": "$$"})
    return f'"{text.translate(escapes)}"'


def _nodegate(host: Host) -> str:
    # Do not hide other processes if HAProxy has the capability to bind low ports. systemd's ProtectProc would then hide
    # HAProxy too, but the daemon must read HAProxy's memory use, threads and cgroup in /proc.
    sandbox = _sandbox(host, hides_processes=not host.low_ports)
    return f"""\
# nodegate: probes nodes and configures HAProxy. Stopping it leaves HAProxy serving.
[Unit]
Description=nodegate, health-aware gateway for full nodes
After=network-online.target nodegate-haproxy.service
Wants=network-online.target nodegate-haproxy.service
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={host.program} up --config {host.config} --state {host.state}
ExecReload={host.program} reload --state {host.state}
Restart=always
RestartSec=1
# The service for WebSockets goes on while nodegate restarts.
KillMode=process
# HAProxy is the other unit's; nodegate must not try to start one in this unit's sandbox.
Environment=NODEGATE_GATEWAY__START_HAPROXY=false
{sandbox}CapabilityBoundingSet=
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
OOMScoreAdjust=-100

[Install]
WantedBy=multi-user.target
"""


def _haproxy(host: Host) -> str:
    capability = "CAP_NET_BIND_SERVICE" if host.low_ports else ""
    ambient = f"AmbientCapabilities={capability}\n" if capability else ""
    files = 2 * (host.maxconn + 50) + 2000
    return f"""\
# HAProxy, which carries every byte. Upgrades of nodegate leave it alone: after one of HAProxy itself,
# restart this unit in a quiet moment.
[Unit]
Description=HAProxy of nodegate
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
# Writes a first configuration if there is none, and becomes HAProxy.
ExecStart={host.program} haproxy --config {host.config} --state {host.state}
# Requests in flight may finish.
KillSignal=SIGUSR1
KillMode=mixed
TimeoutStopSec=30
Restart=always
RestartSec=200ms
# Two for each connection, and as many again for a reload.
LimitNOFILE={files}
{_sandbox(host)}CapabilityBoundingSet={capability}
{ambient}RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
"""


def _sandbox(host: Host, *, hides_processes: bool = True) -> str:
    """Sandbox settings of both units. Home directories are hidden unless they hold the program or its configuration."""
    at_home = any(path.startswith(("/home/", "/root/")) for path in (host.program, host.config))
    state = PurePosixPath(host.state).relative_to("/var/lib")
    no_jit = "MemoryDenyWriteExecute=yes\n" if host.own_haproxy else ""
    return f"""\
User={host.user}
StateDirectory={state}
StateDirectoryMode=0700
UMask=0077
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome={"read-only" if at_home else "yes"}
PrivateTmp=yes
PrivateDevices=yes
DevicePolicy=closed
ProtectProc={"invisible" if hides_processes else "default"}
ProcSubset=pid
ProtectClock=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectControlGroups=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
RemoveIPC=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged @resources
SystemCallErrorNumber=EPERM
{no_jit}"""


def _option_errors(host: Host) -> Iterator[tuple[str, str]]:
    for option, text in (("--program", host.program), ("--config", host.config), ("--state", host.state)):
        if _PATH.fullmatch(text) is None:
            yield option, f"{text!r} is not an absolute path without spaces"
        for prefix in ("/tmp/", "/var/tmp/"):  # noqa: S108
            if text.startswith(prefix) and option != "--state":
                yield option, f"{text!r} is hidden from services, which have a {prefix}of their own"
    if not host.state.startswith("/var/lib/") or ".." in PurePosixPath(host.state).parts:
        yield "--state", f"{host.state!r} must be below /var/lib, where systemd makes it for the user"
    if _USER.fullmatch(host.user) is None:
        yield "--user", f"{host.user!r} is not a valid user name"
    elif host.user == "root":
        yield "--user", "not root: neither of them needs it"
