"""`nodegate render`: files for other programs."""

from __future__ import annotations

import base64
import os
import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import typer
from typer import Option

from nodegate.base.files.private import write_private
from nodegate.base.files.text import read_text
from nodegate.cli.shared.options import errors_at
from nodegate.cli.up import ConfigFile
from nodegate.errors import BadDocument, Unavailable
from nodegate.host.copies import keep_copy
from nodegate.host.services import CONFIG, closed_to, own_program, uses_jit
from nodegate.render import Rendered
from nodegate.render.consul import ConsulHost, render_consul
from nodegate.render.dns import NearestGateway, parse_site, render_dns
from nodegate.render.grafana import render_grafana
from nodegate.render.keepalived import Vrrp, render_keepalived
from nodegate.render.prometheus import Scrape, render_prometheus
from nodegate.render.systemd import Host, render_systemd
from nodegate.settings.checks import checked_address
from nodegate.settings.load import load_settings

CountedPool = Annotated[str | None, Option(help="Count only the nodes of this pool (default: all pools).")]
Output = Annotated[
    Path | None,
    Option("--output", "-o", metavar="DIR", help="Directory to write the files to (default: print them)."),
]


def deliver(files: Iterable[Rendered], output: Path | None) -> None:
    """Write or print the files, with the install path of each. A file with other content is kept as a copy, because
    it may be the operator's own, or have their edits. Raises Unavailable if a write fails."""
    for file in files:
        if output is None:
            print(f"# ---- {file.install} (mode {file.mode:04o})")
            print(file.text)
            continue
        path = output / file.path
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.is_file() and path.read_bytes() != file.text.encode():
                typer.echo(f"the former {path} is kept as {keep_copy(path)}", err=True)
            write_private(path, file.text)  # a secret must never be readable by others, even briefly
            path.chmod(file.mode)
        except OSError as error:
            raise Unavailable(f"{path} cannot be written: {error.strerror}") from error
        typer.echo(f"{path} -> {file.install}", err=True)


render = typer.Typer(
    no_args_is_help=True, help="Generate configuration files for the software around a gateway."
)


@render.command()
def keepalived(
    *,
    address: Annotated[
        list[str],
        Option(
            metavar="IP/PREFIX", help="Virtual IP with its prefix length, such as 192.0.2.100/24. Repeatable."
        ),
    ],
    interface: Annotated[str, Option(help="Network interface for the virtual IP, such as eth0.")],
    own: Annotated[str, Option(metavar="IP", help="This gateway's own address on that interface.")],
    peer: Annotated[list[str], Option(metavar="IP", help="Another gateway's own address. Repeatable.")],
    priority: Annotated[
        int,
        Option(
            help="VRRP priority, 1 to 254 and different on each gateway. The highest holds the virtual IP."
        ),
    ] = 100,
    router_id: Annotated[
        int, Option(help="VRRP router ID, 1 to 255: the same on all gateways, and unique on the network.")
    ] = 51,
    advert: Annotated[
        float, Option(help="Time between VRRP advertisements. The virtual IP moves when three are missed.")
    ] = 0.2,
    preempt: Annotated[
        bool, Option("--preempt/--no-preempt", help="Let a recovered gateway take the virtual IP back.")
    ] = False,
    ready: Annotated[int, Option(help="Minimum healthy nodes for a gateway to keep the virtual IP.")] = 1,
    pool: CountedPool = None,
    name: Annotated[
        str, Option(help="Name of the VRRP instance, and of this host in keepalived's log.")
    ] = "nodegate",
    script_user: Annotated[str, Option(help="User that runs the health script.")] = "root",
    health: Annotated[
        str | None,
        Option(
            metavar="HOST:PORT", help="Address of `gateway.health` (default: from the configuration file)."
        ),
    ] = None,
    config: ConfigFile = None,
    output: Output = None,
) -> None:
    """Generate a keepalived configuration for a virtual IP (VRRP).

    The files include a health script and a systemd drop-in. The gateway must have `gateway.health` set. Firewalls
    between the gateways must allow IP protocol 112.
    """
    vrrp = Vrrp(
        addresses=address,
        interface=interface,
        own=own,
        peers=peer,
        priority=priority,
        router_id=router_id,
        advert=advert,
        preempt=preempt,
        ready=ready,
        pool=pool,
        name=name,
        script_user=script_user,
        health=_health(health, config),
    )
    deliver(render_keepalived(vrrp), output)


@render.command()
def dns(
    *,
    host: Annotated[str, Option(help="Host name that clients use, such as api.example.org.")],
    gateway: Annotated[
        list[str],
        Option(
            metavar="NAME=ADDRESS@LATITUDE,LONGITUDE",
            help="A gateway and its location, such as frankfurt=192.0.2.11@50.1,8.7. Repeatable.",
        ),
    ],
    nameserver: Annotated[list[str], Option(metavar="HOST", help="A host on which gdnsd runs. Repeatable.")],
    database: Annotated[
        str | None, Option(metavar="FILE", help="GeoIP2 city database for locating clients.")
    ] = None,
    network: Annotated[
        list[str] | None,
        Option(
            metavar="NETWORK=GATEWAY", help="Prefer this gateway for clients in this network. Repeatable."
        ),
    ] = None,
    health_port: Annotated[
        int, Option(min=1, max=65535, help="Port of gateway.health on all gateways.")
    ] = 9781,
    ready: Annotated[
        int, Option(min=0, help="Minimum healthy nodes for a gateway to appear in DNS responses.")
    ] = 1,
    pool: CountedPool = None,
    ttl: Annotated[int, Option(min=5, max=3600, metavar="SECONDS", help="TTL of the DNS records.")] = 30,
    listen: Annotated[
        list[str] | None,
        Option(
            metavar="ADDRESS",
            help="Listen address of the name servers (default: all addresses). Repeatable.",
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Generate a gdnsd configuration for GeoDNS.

    One host name then resolves to each client's nearest healthy gateway. Each gateway must have `gateway.health`
    set to an address that the name servers can reach.
    """
    with errors_at("command line", "--gateway"):
        sites = [parse_site(text) for text in gateway]
    pairs = [text.rpartition("=") for text in network or ()]
    geodns = NearestGateway(
        host=host.lower().rstrip("."),
        nameservers=nameserver,
        sites=sites,
        database=database,
        networks={where.strip(): name.strip() for where, _, name in pairs},
        health_port=health_port,
        pool=pool,
        ready=ready,
        ttl=ttl,
        listen=listen or (),
    )
    deliver(render_dns(geodns), output)


@render.command()
def consul(
    *,
    node: Annotated[str, Option(metavar="NAME", help="This host's name in Consul.")],
    bind: Annotated[str, Option(metavar="IP", help="Address at which the other hosts reach this one.")],
    join: Annotated[
        list[str], Option(metavar="HOST", help="Address of a Consul server. Repeat it for each server.")
    ],
    servers: Annotated[
        int,
        Option(
            help="Number of Consul servers (3 or 5) if this host is one of them, or 0 for a client agent."
        ),
    ] = 0,
    datacenter: Annotated[str, Option(help="Name of the datacenter.")] = "dc1",
    gossip_key_file: Annotated[
        Path | None, Option(metavar="FILE", help="File with the gossip key (default: generate a new key).")
    ] = None,
    tls: Annotated[
        str, Option(metavar="DIR", help="Directory with ca.pem, and on servers cert.pem and key.pem.")
    ] = "/etc/consul.d/tls",
    no_tls: Annotated[bool, Option("--no-tls", help="Do not use TLS; for private networks only.")] = False,
    data: Annotated[str, Option(metavar="DIR", help="Consul's data directory.")] = "/var/lib/consul",
    modern: Annotated[bool, Option("--modern", help="Use the syntax of Consul 1.12 and newer.")] = False,
    output: Output = None,
) -> None:
    """Generate a hardened configuration for a Consul server or agent.

    It enables gossip encryption, TLS and ACLs that deny access without a token, and allows script checks only from
    local files. Generate the first host's files with a new gossip key, and pass that key's file for the other
    hosts.
    """
    host = ConsulHost(
        node=node,
        bind=bind,
        join=join,
        servers=servers,
        datacenter=datacenter,
        data=data,
        modern=modern,
        tls=None if no_tls else tls,
        key=_key(gossip_key_file),
    )
    deliver(render_consul(host), output)


@render.command()
def systemd(
    *,
    config: ConfigFile = None,
    state: Annotated[
        str, Option(metavar="DIR", help="State directory, below /var/lib.")
    ] = "/var/lib/nodegate",
    user: Annotated[str, Option(help="User that both services run as.")] = "nodegate",
    program: Annotated[
        str | None, Option(metavar="FILE", help="Path of the nodegate executable (default: this one).")
    ] = None,
    output: Output = None,
) -> None:
    """Generate sandboxed systemd units for nodegate and its HAProxy.

    Both run unprivileged. HAProxy's connection limit, and whether it needs ports below 1024, are read from the
    --config file.
    """
    gateway = load_settings(config, os.environ).gateway
    executable = Path(program or own_program())
    file = (config or CONFIG).absolute()
    for option, path, needed in (("--program", executable, executable), ("--config", file, file.parent)):
        if closed := closed_to(user, needed):
            message = f"{path}: the user {user} may not enter {closed}. `nodegate install` puts all where services may read it"
            raise BadDocument.at(option, message)
    host = Host.of(
        gateway, program=str(executable), jit=uses_jit(gateway), state=state, user=user, config=str(file)
    )
    deliver(render_systemd(host), output)


@render.command()
def prometheus(
    *,
    target: Annotated[
        list[str] | None,
        Option(
            metavar="HOST:PORT",
            help="Admin address of a gateway, or https://HOST:PORT if it is behind a TLS proxy. Repeatable.",
        ),
    ] = None,
    config: Annotated[
        Path | None,
        Option(
            "--config", "-c", metavar="FILE", help="Configuration file whose admin address is the target."
        ),
    ] = None,
    token_file: Annotated[
        str, Option(metavar="FILE", help="Path of the metrics token on the Prometheus server.")
    ] = "/etc/prometheus/nodegate.token",  # noqa: S107 -- a path, not a token
    interval: Annotated[int, Option(min=1, max=3600, metavar="SECONDS", help="Scrape interval.")] = 15,
    alertmanager: Annotated[
        list[str] | None, Option(metavar="HOST:PORT", help="Alertmanager to send alerts to. Repeatable.")
    ] = None,
    host: Annotated[
        bool, Option("--host", help="Add rules for the machine (node_exporter on port 9100).")
    ] = False,
    neighbours: Annotated[
        list[str] | None, Option(metavar="HOST:PORT", help="Address of `nodegate neighbours watch --serve`.")
    ] = None,
    output: Output = None,
) -> None:
    """Generate a Prometheus scrape configuration and alerting rules."""
    targets = target or [load_settings(config, os.environ).gateway.admin]
    scrape = Scrape(
        targets=targets,
        token_file=token_file,
        interval=interval,
        alertmanagers=alertmanager or (),
        host=host,
        neighbours=neighbours or (),
    )
    deliver(render_prometheus(scrape), output)


@render.command()
def grafana(*, output: Output = None) -> None:
    """Generate Grafana dashboards and their provisioning file."""
    deliver(render_grafana(), output)


def _health(given: str | None, config: ConfigFile) -> str:
    """The address of the health listener. Raises BadDocument if it is not configured."""
    found = given or load_settings(config, os.environ).gateway.health
    if found is None:
        message = 'set gateway.health = "127.0.0.1:9781" in nodegate.toml and name the file with --config'
        raise BadDocument.at("command line", message, key="--health")
    with errors_at("command line", "--health"):
        return checked_address(found)


def _key(file: Path | None) -> str:
    """Read Consul's gossip encryption key from `file`, or generate a key if `file` is None. The file holds either the
    bare key or an `encrypt = "KEY"` line, as `nodegate render consul` writes it."""
    if file is None:
        return base64.b64encode(secrets.token_bytes(32)).decode()
    with errors_at(file):
        lines = [line.strip() for line in read_text(file).splitlines()]
    found = [line for line in lines if line and not line.startswith("#")]
    if len(found) == 1:
        return found[0].removeprefix("encrypt").lstrip(" =").strip('"')
    return ""
