"""Converts the fleet file and its loaded inputs to the role variables of one host. Pure."""

from __future__ import annotations

from typing import Any

from nodegate.common.addresses import split_host_port
from nodegate.common.errors import BadDocument, NodegateError
from nodegate.common.settings import GatewaySettings
from nodegate.tools.host.provision.document import Fleet, Host
from nodegate.tools.host.provision.firewall import CONSUL_PORTS, accept_rules, openings_by_port, ssh_rules
from nodegate.tools.host.provision.inputs import OWN, Inputs
from nodegate.tools.host.provision.node import Build, add_node, parents
from nodegate.tools.host.provision.reading import FleetFile, own_address
from nodegate.tools.host.rules import role_variables
from nodegate.tools.render import Rendered
from nodegate.tools.render.consul import ConsulHost, render_consul
from nodegate.tools.render.keepalived import Vrrp, render_keepalived
from nodegate.tools.render.systemd import CONTROL, JIT_DROP_INS, TRAFFIC, render_systemd
from nodegate.tools.render.systemd import Host as Machine

WHEEL = "/var/lib/nodehost/"
GATEWAY = "/opt/nodegate"
COMMAND = "/usr/local/bin/nodegate"
"""The wrapper in every user's PATH."""
HAPROXY_SYSTEMS = ("debian 13",)
"""Systems (os-release ID and VERSION_ID) whose HAProxy package is installed. Debian 12's is too old."""
PRIORITY = 150
"""VRRP priority of the first host; each later host gets ten less."""


def host_variables(source: FleetFile, inputs: Inputs, host: Host) -> dict[str, Any]:
    """All variables of one host. Raises BadDocument for what a renderer (keepalived, Consul) refuses."""
    fleet = source.fleet
    build = Build(source, inputs, host)
    for part, add in _PARTS.items():
        if part in fleet.parts(host):
            build.begin(part)
            add(build)
    return {
        **role_variables(),
        "nodehost_admin": fleet.ssh.user,
        "nodehost_admin_keys": list(inputs.keys),
        "nodehost_own_key": inputs.own_key or "",
        "nodehost_ssh_port": host.ssh_port or fleet.ssh.port,
        "nodehost_ssh_from": list(fleet.firewall.ssh_from),
        "nodehost_ssh_rules": ssh_rules(fleet, host),
        "nodehost_accept_rules": accept_rules(fleet, host, inputs.settings),
        "nodehost_openings": openings_by_port(fleet, host, inputs.settings),
        "nodehost_needs": _needs(fleet, host) | {"glibc": build.glibc},
        "nodehost_tor4": list(inputs.tor4),
        "nodehost_tor6": list(inputs.tor6),
        "nodehost_answers": host.model_dump(mode="json", include={"keep", "adopt", "give_up"}),
        "nodehost_rollback": fleet.firewall.rollback,
        "nodehost_system": fleet.system.model_dump(mode="json"),
        **build.variables,
    }


def _needs(fleet: Fleet, host: Host) -> dict[str, Any]:
    """What the host must have already, because provisioning does not install it. Programs are by their setting."""
    parts = fleet.parts(host)
    programs = {}
    interfaces = []
    if (node := fleet.node) and "node" in parts:
        if node.kind == "iri" and not node.java_package:
            programs["node.java"] = node.java
        elif node.kind != "iri" and node.command:
            programs["node.command"] = node.command[0]
    if fleet.gateway and "gateway" in parts and fleet.gateway.program:
        programs["gateway.program"] = fleet.gateway.program
    if (consul := fleet.consul) and "consul" in parts and not consul.package:
        programs["consul.program"] = consul.program
    if fleet.keepalived and "keepalived" in parts:
        interfaces.append(fleet.keepalived.interface)
    return {"programs": programs, "interfaces": interfaces}


def _add_gateway(build: Build) -> None:
    gateway = build.fleet.gateway
    settings = build.inputs.settings
    assert gateway is not None
    assert settings is not None
    build.user("nodegate", "/var/lib/nodegate", "nodegate")
    for address in settings.gateway.listen_addresses:
        build.bind(*split_host_port(address))
    build.directory("/etc/nodegate")
    build.directory("/etc/sysusers.d")
    config = "/etc/nodegate/nodegate.toml"
    build.upload(gateway.config, config, owner="nodegate", mode="0600")
    restart_on = [config]
    for remote, local in gateway.files.items():
        for parent in parents(remote):
            build.directory(f"/etc/nodegate/{parent}")
        build.upload(local, f"/etc/nodegate/{remote}", owner="nodegate", mode="0600")
    if gateway.program is None:
        requirement = gateway.package or ""
        name = gateway.wheel
        if gateway.own_extras is not None:
            name = OWN
        if name is not None:
            wheel = build.inputs.uploads[name]
            # Keyed by content, so that a different wheel of the same version is installed too.
            directory = f"{WHEEL}{wheel.sha256[:16]}"
            requirement = f"{directory}/{wheel.path.name}"
            build.directory(directory)
            build.upload(name, requirement)
            restart_on.append(requirement)
            requirement += gateway.own_extras or ""
        build.variables["nodehost_pip"] = requirement
        build.claim("data", GATEWAY)
        restart_on.append(f"{GATEWAY}/.provisioned")
        build.variables["nodehost_packages"].append("python3-venv")
        build.file(COMMAND, COMMAND_TEXT.format(program=f"{GATEWAY}/bin/nodegate"), mode="0755")
    if settings.gateway.acme is not None:
        build.variables["nodehost_packages"].append("certbot")
    if settings.gateway.haproxy is None:
        build.variables["nodehost_packages"].append({"name": "haproxy", "systems": list(HAPROXY_SYSTEMS)})
        for file in JIT_DROP_INS:
            build.file(file.install, file.text, systems=list(HAPROXY_SYSTEMS))
    _add_gateway_units(build, gateway.program, settings.gateway, restart_on)


def _add_gateway_units(
    build: Build, own_program: str | None, settings: GatewaySettings, restart_on: list[str]
) -> None:
    for unit in (TRAFFIC, CONTROL):
        build.directory(f"/etc/systemd/system/{unit}.d")
    program = own_program or f"{GATEWAY}/bin/nodegate"
    repair = "" if own_program else "nodegate provision"
    build.rendered(render_systemd(Machine.of(settings, program=program, repair=repair)))
    build.unit(TRAFFIC, f"/etc/systemd/system/{TRAFFIC}")
    build.unit(CONTROL, *restart_on, f"/etc/systemd/system/{CONTROL}")


def _add_keepalived(build: Build) -> None:
    table = build.fleet.keepalived
    settings = build.inputs.settings
    assert table is not None
    assert settings is not None
    if settings.gateway.health is None:
        message = "gateway.health is not set there, and keepalived polls it"
        raise build.source.fault(("gateway", "config"), message)
    group = [host for host in build.fleet.hosts if "keepalived" in build.fleet.parts(host)]
    vrrp = Vrrp(
        addresses=table.addresses,
        interface=table.interface,
        own=_own(build.host),
        health=settings.gateway.health,
        peers=[_own(host) for host in group if host is not build.host],
        pool=table.pool,
        ready=table.ready,
        priority=max(1, PRIORITY - 10 * group.index(build.host)),
        router_id=table.router_id,
        advert=table.advert,
    )
    build.variables["nodehost_packages"].append("keepalived")
    build.directory("/etc/keepalived")
    build.directory("/etc/systemd/system/keepalived.service.d")
    paths = build.rendered(_render(build, "keepalived", lambda: render_keepalived(vrrp)))
    build.unit("keepalived.service", *paths)


def _add_consul(build: Build) -> None:
    table = build.fleet.consul
    assert table is not None
    tls = "/etc/consul.d/tls"
    agent = ConsulHost(
        node=build.host.name.replace(".", "-"),
        bind=_own(build.host),
        join=table.join,
        key=build.inputs.gossip_key,
        datacenter=table.datacenter,
        tls=tls if table.ca else None,
        modern=table.modern,
    )
    build.user("consul", "/var/lib/consul", "Consul agent")
    for port in CONSUL_PORTS:
        build.bind(_own(build.host), port)
    build.directory("/var/lib/consul", owner="consul", mode="0700")
    build.directory("/etc/consul.d", owner="consul", mode="0750")
    if table.ca is not None:
        build.directory(tls, owner="consul", mode="0750")
        build.upload(table.ca, f"{tls}/ca.pem", owner="consul")
    if table.binary is not None:
        build.upload(table.binary, table.program, mode="0755")
    elif table.package:
        build.variables["nodehost_packages"].append(table.package)
    paths = build.rendered(_render(build, "consul", lambda: render_consul(agent)), owner="consul")
    unit = "/etc/systemd/system/nodehost-consul.service"
    build.file(unit, CONSUL_UNIT.format(program=table.program))
    binaries = [table.program] if table.binary else []
    build.unit("nodehost-consul.service", unit, *paths, *binaries)


COMMAND_TEXT = """\
#!/bin/sh
# nodegate with the state directory of this host's gateway.
NODEGATE_STATE="${{NODEGATE_STATE:-/var/lib/nodegate}}" exec {program} "$@"
"""
CONSUL_UNIT = """\
# Written by `nodegate provision`: Consul's agent. The name is its own, so that a package's unit stays as it is.
[Unit]
Description=Consul agent
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
User=consul
ExecStart={program} agent -config-dir=/etc/consul.d -data-dir=/var/lib/consul
ExecReload=/bin/kill -HUP $MAINPID
KillSignal=SIGTERM
Restart=always
RestartSec=2
LimitNOFILE=16384
NoNewPrivileges=yes
CapabilityBoundingSet=
ProtectSystem=strict
ReadWritePaths=/var/lib/consul
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectControlGroups=yes
RestrictSUIDSGID=yes
RestrictNamespaces=yes
LockPersonality=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
SystemCallArchitectures=native
SystemCallFilter=@system-service

[Install]
WantedBy=multi-user.target
"""

_PARTS = {"node": add_node, "gateway": _add_gateway, "keepalived": _add_keepalived, "consul": _add_consul}


def _render(build: Build, table: str, render: Any) -> tuple[Rendered, ...]:
    """Run a renderer, and report its errors against the fleet file's `table`."""
    try:
        files: tuple[Rendered, ...] = render()
    except BadDocument as error:
        document = build.source.document
        raise BadDocument(
            document.fault((table,), f"host {build.host.name}: {fault.key.lstrip('-')}: {fault.message}")
            for fault in error.faults
        ) from error
    except NodegateError as error:
        raise build.source.fault((table,), str(error)) from error
    return files


def _own(host: Host) -> str:
    address = own_address(host)
    assert address is not None, "checked when the document was read"
    return address
