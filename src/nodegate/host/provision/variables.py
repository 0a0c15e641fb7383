"""Converts the fleet file and its loaded inputs to the role variables of one host. Pure."""

from __future__ import annotations

from typing import Any

from nodegate.base.net.addresses import split_host_port
from nodegate.host.provision import acl, gateway_config
from nodegate.host.provision.consul import add_consul
from nodegate.host.provision.document import Fleet, Host
from nodegate.host.provision.firewall import accept_rules, openings_by_port, ssh_rules
from nodegate.host.provision.inputs import OWN, Inputs
from nodegate.host.provision.node import Build, add_node, parents
from nodegate.host.provision.reading import FleetFile, required_address
from nodegate.host.rules import role_variables
from nodegate.render.keepalived import Vrrp, render_keepalived
from nodegate.render.systemd import CONTROL, JIT_DROP_INS, TRAFFIC, render_systemd
from nodegate.render.systemd import Host as Machine
from nodegate.settings.sections import GatewaySettings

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
        "nodehost_local": host.local,
        "nodehost_own_key": inputs.own_key or "",
        "nodehost_ssh_port": host.ssh_port or fleet.ssh.port,
        "nodehost_ssh_from": list(fleet.firewall.ssh_from),
        "nodehost_ssh_rules": ssh_rules(fleet, host),
        "nodehost_accept_rules": accept_rules(fleet, host, inputs.settings),
        "nodehost_openings": openings_by_port(fleet, host, inputs.settings),
        "nodehost_trusted_interfaces": list(fleet.firewall.trusted_interfaces),
        "nodehost_needs": _needs(fleet, host) | {"glibc": build.glibc},
        "nodehost_tor4": list(inputs.tor4),
        "nodehost_tor6": list(inputs.tor6),
        "nodehost_answers": host.model_dump(mode="json", include={"keep", "adopt", "give_up"}),
        "nodehost_rollback": fleet.firewall.rollback,
        "nodehost_system": fleet.system.model_dump(mode="json"),
        **build.variables,
    }


def _needs(fleet: Fleet, host: Host) -> dict[str, Any]:
    """The programs, interfaces and addresses that the host must already have. Programs are keyed by their setting."""
    parts = fleet.parts(host)
    programs = {}
    interfaces = []
    if (node := fleet.node) and "node" in parts:
        if node.jar is not None and not node.java_package:
            programs["node.java"] = node.java
        elif node.command:
            programs["node.command"] = node.command[0]
    if fleet.gateway and "gateway" in parts and fleet.gateway.program:
        programs["gateway.program"] = fleet.gateway.program
    if (consul := fleet.consul) and "consul" in parts and not consul.package:
        programs["consul.program"] = consul.program
    if fleet.keepalived and "keepalived" in parts:
        interfaces.append(fleet.keepalived.interface)
    addresses = [required_address(host)] if {"consul", "keepalived"} & set(parts) else []
    return {"programs": programs, "interfaces": interfaces, "addresses": addresses}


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
    _add_gateway_config(build, config)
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
            # Name the directory after the wheel's checksum, so that a changed wheel of the same version is reinstalled.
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


def _add_gateway_config(build: Build, path: str) -> None:
    """Add nodegate.toml at `path`, and the token and the certificate that the fleet file implies."""
    fleet, inputs = build.fleet, build.inputs
    gateway = fleet.gateway
    assert gateway is not None
    assert inputs.settings is not None
    if gateway.config is not None and not gateway_config.is_completed(fleet):
        build.upload(gateway.config, path, owner="nodegate", mode="0600")
        return
    text = gateway_config.completed(inputs.config, fleet, build.host)
    if inputs.secrets is None:
        build.file(path, text, owner="nodegate", mode="0600")
    else:
        # Do not rename a gateway that is already in the cluster under its default name. `former` tells the host to use
        # the text without `cluster.name` if it has a Consul token and its nodegate.toml lacks the NAMED marker.
        former = {"content": text, "with_file": gateway_config.TOKEN_PATH, "without": gateway_config.NAMED}
        named = gateway_config.with_name(text, build.host)
        build.file(path, named, owner="nodegate", mode="0600", former=former)
        token = inputs.secrets.tokens[acl.gateway_policy(build.host)].secret
        build.file(gateway_config.TOKEN_PATH, f"{token}\n", owner="nodegate", mode="0600")
    if gateway.domain is not None:
        command = [gateway.program or f"{GATEWAY}/bin/nodegate", "certificate", "get", gateway.domain]
        command += ["--state", "/var/lib/nodegate", *(["--email", gateway.email] if gateway.email else [])]
        file = str(inputs.settings.gateway.tls_certificate)
        build.variables["nodehost_certificate"] = {"domain": gateway.domain, "file": file, "command": command}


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
        own=required_address(build.host),
        health=settings.gateway.health,
        peers=[required_address(host) for host in group if host is not build.host],
        pool=table.pool,
        ready=table.ready,
        priority=max(1, PRIORITY - 10 * group.index(build.host)),
        router_id=table.router_id,
        advert=table.advert,
    )
    build.variables["nodehost_packages"].append("keepalived")
    build.directory("/etc/keepalived")
    build.directory("/etc/systemd/system/keepalived.service.d")
    paths = build.rendered(build.render("keepalived", lambda: render_keepalived(vrrp)))
    build.unit("keepalived.service", *paths)


COMMAND_TEXT = """\
#!/bin/sh
# nodegate with the state directory of this host's gateway.
NODEGATE_STATE="${{NODEGATE_STATE:-/var/lib/nodegate}}" exec {program} "$@"
"""

_PARTS = {"node": add_node, "gateway": _add_gateway, "keepalived": _add_keepalived, "consul": add_consul}
