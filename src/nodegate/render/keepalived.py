"""Virtual IP with VRRP: keepalived's configuration, its health script, and a drop-in for its unit.

The timings are measured (docs/benchmarks.md): a dead host is replaced after three adverts, and with an advert
interval below 0.2 s the health script determines the failover time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_interface
from typing import TypeVar

from nodegate.base.net.addresses import local_host_port, split_host_port
from nodegate.render import Rendered, raise_option_errors, unit_file

Address = IPv4Address | IPv6Address
T = TypeVar("T")

CHECKS_PER_RUN = 5
"""Checks per run of the health script, which keepalived starts at most once a second."""
CHECK_INTERVAL = 0.18
"""Seconds that the health script sleeps after each check, so that its five checks take about one second."""
CHECK_TIMEOUT = 0.4
"""Seconds for HAProxy to respond; it normally takes a millisecond."""

_INTERFACE = re.compile(r"[A-Za-z0-9_.:-]{1,15}")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,60}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Vrrp:
    """One gateway's VRRP settings.

    - `addresses`: the virtual IPs, with their prefix length.
    - `own`: this host's address on `interface`.
    - `peers`: the other gateways. Adverts are sent to them by unicast, because networks often drop multicast.
    - `priority`: 1 to 254; the highest is preferred. With `preempt`, a recovered gateway takes the address back.
    - `advert`: the seconds between adverts.
    - `health`: HOST:PORT of the setting `gateway.health`.
    - `pool`, `ready`: the gateway is healthy if this pool (None: all pools) has at least `ready` ready nodes.
    - `script_user`: runs the health script. Unless it is root, the config test `keepalived -t` of 2.2.7 kills itself
      with SIGTERM even on a valid configuration. Normal operation is not affected.
    """

    addresses: Sequence[str]
    interface: str
    own: str
    peers: Sequence[str]
    health: str
    name: str = "nodegate"
    priority: int = 100
    router_id: int = 51
    advert: float = 0.2
    preempt: bool = False
    pool: str | None = None
    ready: int = 1
    script_user: str = "root"


def render_keepalived(vrrp: Vrrp, *, directory: str = "/etc/keepalived") -> tuple[Rendered, ...]:
    """Render one gateway's files. Raises BadDocument with all invalid options."""
    raise_option_errors(_option_errors(vrrp))
    script = f"{directory}/nodegate-ready"
    return (
        Rendered(
            path="keepalived.conf", install=f"{directory}/keepalived.conf", text=_configuration(vrrp, script)
        ),
        Rendered(path="nodegate-ready", install=script, text=_script(vrrp), mode=0o755),
        unit_file("keepalived.service.d/nodegate.conf", DROP_IN),
    )


DROP_IN = """\
# A killed keepalived leaves the virtual IP on this host while another gateway takes it too, so two hosts
# have the same address. Restarting keepalived fixes that.
[Unit]
StartLimitIntervalSec=0

[Service]
Restart=always
RestartSec=1
"""

SCRIPT = """\
#!/bin/bash
# Exits with 0 while this gateway responds and enough nodes are ready. Two checks in a row must fail, so that one slow
# response does not move the address. bash sends the request itself: a check costs about a millisecond of CPU.
look() {{
    exec 3<>/dev/tcp/{host}/{port} || return 1
    printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' >&3 || return 1
    IFS=' ' read -r -t {within} _ status _ <&3 && [ "$status" = 200 ]
}}
exec 2>/dev/null
bad=0
for _ in {looks}; do
    if look; then bad=0; else bad=$((bad + 1)); fi
    [ $bad -lt 2 ] || exit 1
    sleep {between}
done
exit 0
"""


def _script(vrrp: Vrrp) -> str:
    host, port = split_host_port(local_host_port(vrrp.health))
    # Poll over IPv4 if the host's own address is IPv4, because IPv6 may be disabled there.
    if vrrp.health.startswith("[::]:") and ip_address(vrrp.own).version == 4:
        host = "127.0.0.1"
    return SCRIPT.format(
        host=host,
        port=port,
        path=f"/{vrrp.pool or ''}?ready={vrrp.ready}",
        within=CHECK_TIMEOUT,
        between=CHECK_INTERVAL,
        looks=" ".join(str(number) for number in range(CHECKS_PER_RUN)),
    )


def _configuration(vrrp: Vrrp, script: str) -> str:
    shared = [ip_interface(text) for text in vrrp.addresses]
    version = ip_address(vrrp.own).version
    first = [f"{item.with_prefixlen} dev {vrrp.interface}" for item in shared if item.version == version]
    others = [f"{item.with_prefixlen} dev {vrrp.interface}" for item in shared if item.version != version]
    silence = 3 * vrrp.advert + vrrp.advert * (256 - vrrp.priority) / 256
    global_defs = [
        f"router_id {vrrp.name}",
        "vrrp_version 3",
        "enable_script_security",
        f"script_user {vrrp.script_user}",
        "vrrp_garp_master_refresh 10",
    ]
    health_check = [
        f'script "{script}"',
        "interval 1",
        "timeout 3",
        "fall 1",  # one failed run is enough, because the script fails only after two failed checks
        "rise 2",
    ]
    instance = [
        "state BACKUP",
        f"interface {vrrp.interface}",
        f"virtual_router_id {vrrp.router_id}",
        f"priority {vrrp.priority}",
        *([] if vrrp.preempt else ["nopreempt"]),
        f"advert_int {vrrp.advert:g}",
        f"unicast_src_ip {vrrp.own}",
        *_block("unicast_peer", [str(ip_address(peer)) for peer in vrrp.peers]),
        *_block("virtual_ipaddress", first),
        *(_block("virtual_ipaddress_excluded", others) if others else []),
        *_block("track_script", ["nodegate_ready"]),
    ]
    lines = [
        "# A virtual IP in front of several gateways (VRRP version 3, which has no passwords: keep untrusted hosts",
        "# off this network). Firewalls between the gateways must let IP protocol 112 pass, else each of them takes",
        f"# the address. Silence of {silence:.2f} s makes the next gateway take it.",
        *_block("global_defs", global_defs),
        *_block("vrrp_script nodegate_ready", health_check),
        *_block(f"vrrp_instance {vrrp.name}", instance),
    ]
    return "\n".join(lines) + "\n"


def _block(head: str, lines: Sequence[str]) -> list[str]:
    return [f"{head} {{", *(f"    {line}" for line in lines), "}"]


def _option_errors(vrrp: Vrrp) -> Iterator[tuple[str, str]]:
    own = _parsed(vrrp.own, ip_address)
    bounds = (
        ("--priority", vrrp.priority, 1, 254),
        ("--router-id", vrrp.router_id, 1, 255),
        ("--advert", vrrp.advert, 0.02, 40),
        ("--ready", vrrp.ready, 0, 100_000),
    )
    names = (
        ("--interface", vrrp.interface, _INTERFACE),
        ("--name", vrrp.name, _NAME),
        ("--script-user", vrrp.script_user, _NAME),
    )
    if own is None:
        yield "--own", f"{vrrp.own!r} is not an IP address"
    yield from _address_errors(vrrp, own)
    yield from _peer_errors(vrrp, own)
    for option, value, minimum, maximum in bounds:
        if not minimum <= value <= maximum:
            yield option, f"{value:g} is not from {minimum:g} to {maximum:g}"
    for option, text, pattern in names:
        if pattern.fullmatch(text) is None:
            yield option, f"{text!r} is not a valid name for keepalived"


def _address_errors(vrrp: Vrrp, own: Address | None) -> Iterator[tuple[str, str]]:
    option = "--address"
    if not vrrp.addresses:
        yield option, "name at least one shared address, such as 192.0.2.100/24"
    shared = {text: _parsed(text, ip_interface) if "/" in text else None for text in vrrp.addresses}
    for text, item in shared.items():
        if item is None:
            yield option, f"{text!r} is not an address with its prefix length, such as 192.0.2.100/24"
        elif item.ip == own:
            yield option, f"{vrrp.own} is this host's own address; a shared one belongs to no host"
    known = [item for item in shared.values() if item is not None]
    if own is not None and known and all(item.version != own.version for item in known):
        yield option, f"none of the shared addresses is an IPv{own.version} address as --own is"


def _peer_errors(vrrp: Vrrp, own: Address | None) -> Iterator[tuple[str, str]]:
    if not vrrp.peers:
        yield "--peer", "name the other gateways: one --peer each"
    for text in vrrp.peers:
        peer = _parsed(text, ip_address)
        if peer is None or (own is not None and peer.version != own.version):
            yield "--peer", f"{text!r} is not an IP address of the same family as --own"
        elif peer == own:
            yield "--peer", f"{text} is this gateway itself (--own)"


def _parsed(text: str, read: Callable[[str], T]) -> T | None:
    try:
        return read(text)
    except ValueError:
        return None
