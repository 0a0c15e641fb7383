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

from nodegate.cli.up import ConfigFile
from nodegate.common.errors import BadDocument, Unavailable
from nodegate.common.settings import load_settings
from nodegate.common.settings.checks import checked_address
from nodegate.common.systemfile.text import UnusableFile, read_text
from nodegate.tools.host.services import CONFIG, closed_to, own_program, uses_jit
from nodegate.tools.render import Rendered
from nodegate.tools.render.consul import ConsulHost, render_consul
from nodegate.tools.render.dns import NearestGateway, parse_site, render_dns
from nodegate.tools.render.grafana import render_grafana
from nodegate.tools.render.keepalived import Vrrp, render_keepalived
from nodegate.tools.render.prometheus import Scrape, render_prometheus
from nodegate.tools.render.systemd import Host, render_systemd

Output = Annotated[
    Path | None,
    Option("--output", "-o", metavar="DIR", help="Directory to write the files to (default: print them)."),
]


def deliver(files: Iterable[Rendered], output: Path | None) -> None:
    """Write or print the files, with the install path of each. Raises Unavailable if a write fails."""
    for file in files:
        if output is None:
            print(f"# ---- {file.install} (mode {file.mode:04o})")
            print(file.text)
            continue
        path = output / file.path
        draft = path.with_name(f".{path.name}.new")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            draft.unlink(missing_ok=True)
            draft.touch(mode=0o600, exist_ok=False)  # a secret must never be readable by others, even briefly
            draft.write_text(file.text, encoding="utf-8")
            draft.chmod(file.mode)
            draft.replace(path)
        except OSError as error:
            raise Unavailable(f"{path} cannot be written: {error.strerror}") from error
        typer.echo(f"{path} -> {file.install}", err=True)


render = typer.Typer(no_args_is_help=True)


@render.command()
def keepalived(
    *,
    address: Annotated[
        list[str],
        Option(help="Virtual IP with its prefix length, such as 192.0.2.100/24; may be repeated.")
    ],
    interface: Annotated[str, Option(help="Network interface that carries it, such as eth0.")],
    own: Annotated[str, Option(help="This gateway's own address on that interface.")],
    peer: Annotated[list[str], Option(help="Another gateway's own address; may be repeated.")],
    priority: Annotated[
        int, Option(help="1 to 254, different on each gateway; the highest holds the address.")
    ] = 100,
    router_id: Annotated[
        int, Option(help="1 to 255; the same on all gateways, unique on the network.")
    ] = 51,
    advert: Annotated[
        float, Option(help="Seconds between VRRP advertisements; the address moves when three are missed.")
    ] = 0.2,
    preempt: Annotated[
        bool, Option("--preempt/--no-preempt", help="Let a gateway that recovers take the address back.")
    ] = False,
    ready: Annotated[int, Option(help="Healthy nodes that a gateway needs to keep the address.")] = 1,
    pool: Annotated[str | None, Option(help="Count only the nodes of this pool (default: all pools).")] = None,
    name: Annotated[str, Option(help="Name of the instance, and of this host in keepalived's log.")] = "nodegate",
    script_user: Annotated[
        str, Option(help="User that runs the health script.")
    ] = "root",
    health: Annotated[
        str | None, Option(metavar="ADDR", help="HOST:PORT of gateway.health (default: from the configuration file).")
    ] = None,
    config: ConfigFile = None,
    output: Output = None,
) -> None:  # fmt: skip
    """Write keepalived's configuration for a virtual IP (VRRP), its health script and a drop-in for its unit.

    The gateway must have `gateway.health` set. Firewalls between the gateways must let IP protocol 112 pass.
    """
    vrrp = Vrrp(
        addresses=address, interface=interface, own=own, peers=peer, priority=priority, router_id=router_id,
        advert=advert, preempt=preempt, ready=ready, pool=pool, name=name, script_user=script_user,
        health=_health(health, config),
    )  # fmt: skip
    deliver(render_keepalived(vrrp), output)


@render.command()
def dns(
    *,
    host: Annotated[str, Option(help="The name that clients use, such as api.example.org.")],
    gateway: Annotated[
        list[str],
        Option(
            metavar="NAME=ADDRESS@LATITUDE,LONGITUDE",
            help="A gateway and its location, such as frankfurt=192.0.2.11@50.1,8.7; may be repeated.",
        ),
    ],
    nameserver: Annotated[list[str], Option(help="A host on which gdnsd runs; may be repeated.")],
    database: Annotated[
        str | None, Option(metavar="FILE", help="GeoIP2 city database for locating clients.")
    ] = None,
    network: Annotated[
        list[str] | None,
        Option(
            metavar="NETWORK=GATEWAY", help="Clients of this network get that gateway first; may be repeated."
        ),
    ] = None,
    health_port: Annotated[
        int, Option(min=1, max=65535, help="Port of gateway.health on all gateways.")
    ] = 9781,
    ready: Annotated[int, Option(min=0, help="Healthy nodes that a gateway needs to appear in DNS.")] = 1,
    pool: Annotated[
        str | None, Option(help="Count only the nodes of this pool (default: all pools).")
    ] = None,
    ttl: Annotated[int, Option(min=5, max=3600, help="TTL of the DNS records, in seconds.")] = 30,
    listen: Annotated[
        list[str] | None,
        Option(
            metavar="ADDRESS",
            help="Listen address of the name servers (default: all addresses); may be repeated.",
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Write gdnsd's configuration for GeoDNS: one name that resolves to each client's nearest healthy gateway.

    Each gateway must have `gateway.health` set, on an address that the name servers reach.
    """
    try:
        sites = [parse_site(text) for text in gateway]
    except ValueError as error:
        raise BadDocument.at("command line", str(error), key="--gateway") from None
    pairs = [text.rpartition("=") for text in network or ()]
    geodns = NearestGateway(
        host=host.lower().rstrip("."), nameservers=nameserver, sites=sites, database=database,
        networks={where.strip(): name.strip() for where, _, name in pairs},
        health_port=health_port, pool=pool, ready=ready, ttl=ttl, listen=listen or (),
    )  # fmt: skip
    deliver(render_dns(geodns), output)


@render.command()
def consul(
    *,
    node: Annotated[str, Option(help="This host's name in Consul.")],
    bind: Annotated[str, Option(help="Address at which the other hosts reach this one.")],
    join: Annotated[list[str], Option(help="Address of a Consul server; repeat the option for each one.")],
    servers: Annotated[
        int, Option(help="Servers in the cluster, 3 or 5, if this host is one of them; 0 for an agent.")
    ] = 0,
    datacenter: Annotated[str, Option(help="Name of the datacenter.")] = "dc1",
    gossip_key_file: Annotated[
        Path | None,
        Option(metavar="FILE", help="File with the gossip key (default: make a new key).")
    ] = None,
    tls: Annotated[
        str, Option(metavar="DIR", help="Directory with ca.pem, and on servers cert.pem and key.pem.")
    ] = "/etc/consul.d/tls",
    no_tls: Annotated[bool, Option("--no-tls", help="Do not use TLS; for private networks only.")] = False,
    data: Annotated[str, Option(metavar="DIR", help="Consul's data directory.")] = "/var/lib/consul",
    modern: Annotated[bool, Option("--modern", help="Use the syntax of Consul 1.12 and newer.")] = False,
    output: Output = None,
) -> None:  # fmt: skip
    """Write the configuration of a hardened Consul server or agent: gossip encryption, TLS, no access without a
    token, script checks from local files only.

    Make the first host's files with a new gossip key, and give its file to the others.
    """
    host = ConsulHost(
        node=node, bind=bind, join=join, servers=servers, datacenter=datacenter, data=data, modern=modern,
        tls=None if no_tls else tls, key=_key(gossip_key_file),
    )  # fmt: skip
    deliver(render_consul(host), output)


@render.command()
def systemd(
    *,
    config: ConfigFile = None,
    state: Annotated[str, Option(metavar="DIR", help="State directory, below /var/lib.")] = "/var/lib/nodegate",
    user: Annotated[str, Option(help="User that both services run as.")] = "nodegate",
    program: Annotated[
        str | None, Option(metavar="FILE", help="Path of the nodegate program (default: the one that runs now).")
    ] = None,
    output: Output = None,
) -> None:  # fmt: skip
    """Write systemd units for nodegate and for its HAProxy, both unprivileged and sandboxed.

    Whether HAProxy needs ports below 1024, and its connection limit, are read from the file of --config.
    """
    gateway = load_settings(config, os.environ).gateway
    executable, file = Path(program) if program else own_program(), config.absolute() if config else CONFIG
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
            help="Admin address of a gateway, https://HOST:PORT behind a TLS proxy; repeat it for each gateway.",
        ),
    ] = None,
    config: Annotated[
        Path | None,
        Option(
            "--config", "-c", metavar="FILE", help="Configuration file whose admin address is the target."
        ),
    ] = None,
    token_file: Annotated[
        str, Option(metavar="FILE", help="File with the token for metrics, on the machine of Prometheus.")
    ] = "/etc/prometheus/nodegate.token",  # noqa: S107 -- a path, not a token
    interval: Annotated[int, Option(min=1, max=3600, help="Seconds between scrapes.")] = 15,
    alertmanager: Annotated[
        list[str] | None, Option(metavar="HOST:PORT", help="An Alertmanager that gets the alerts.")
    ] = None,
    host: Annotated[
        bool, Option("--host", help="Add rules for the machine (node_exporter on port 9100).")
    ] = False,
    neighbours: Annotated[
        list[str] | None, Option(metavar="HOST:PORT", help="Address of `nodegate neighbours watch --serve`.")
    ] = None,
    output: Output = None,
) -> None:
    """Write Prometheus's scrape configuration and alerting rules."""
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
    """Write dashboards for Grafana, and the provisioning file that loads them."""
    deliver(render_grafana(), output)


def _health(given: str | None, config: ConfigFile) -> str:
    """The address of the health listener. Raises BadDocument if it is not configured."""
    found = given or load_settings(config, os.environ).gateway.health
    if found is None:
        message = 'set gateway.health = "127.0.0.1:9781" in nodegate.toml and name the file with --config'
        raise BadDocument.at("command line", message, key="--health")
    try:
        return checked_address(found)
    except ValueError as error:
        raise BadDocument.at("command line", str(error), key="--health") from error


def _key(file: Path | None) -> str:
    """Read the gossip key from a file, which this command may have written; without a file, generate one."""
    if file is None:
        return base64.b64encode(secrets.token_bytes(32)).decode()
    try:
        lines = [line.strip() for line in read_text(file).splitlines()]
    except UnusableFile as error:
        raise error.of(file) from error
    found = [line for line in lines if line and not line.startswith("#")]
    return found[0].removeprefix("encrypt").lstrip(" =").strip('"') if len(found) == 1 else ""
