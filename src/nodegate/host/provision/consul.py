"""Role variables for a host's Consul: an agent of an existing cluster, or a member of one that provisioning builds. Pure."""

from __future__ import annotations

import json

from nodegate.base.net.addresses import host_port, is_ipv6
from nodegate.host.provision import acl
from nodegate.host.provision.firewall import GOSSIP_PORT, consul_ports
from nodegate.host.provision.gateway_config import TOKEN_FILE, TOKEN_PATH
from nodegate.host.provision.kinds import KINDS
from nodegate.host.provision.node import Build
from nodegate.host.provision.reading import required_address
from nodegate.host.provision.rotation import Step
from nodegate.host.provision.secrets import MANAGEMENT, Secrets
from nodegate.model.companions import LABEL as GRPC_LABEL
from nodegate.nodes.registry.consul.services import DIGEST_META_KEY
from nodegate.render.consul import ConsulHost, render_consul

UNIT = "nodehost-consul.service"
FOLDER = "/etc/consul.d"
TLS = f"{FOLDER}/tls"
CA_FILE = f"{TLS}/ca.pem"
GOSSIP_FILE = f"{FOLDER}/gossip.hcl"
TOKENS_FILE = f"{FOLDER}/tokens.json"


def add_consul(build: Build) -> None:
    fleet, host = build.fleet, build.host
    table = fleet.consul
    assert table is not None
    secrets = build.inputs.secrets
    agent = ConsulHost(
        node=acl.member_name(host),
        bind=required_address(host),
        join=table.join if secrets is None else None,
        key=build.inputs.gossip_key if secrets is None else secrets.gossip_key,
        servers=len(fleet.servers) if host in fleet.servers else 0,
        datacenter=table.datacenter,
        tls=TLS if table.ca or secrets else None,
        modern=table.modern,
    )
    build.user("consul", "/var/lib/consul", "Consul agent")
    for port in consul_ports(fleet, host):
        build.bind(agent.bind, port)
    build.directory("/var/lib/consul", owner="consul", mode="0700")
    build.directory(FOLDER, owner="consul", mode="0750")
    if agent.tls is not None:
        build.directory(TLS, owner="consul", mode="0750")
    if table.ca is not None:
        build.upload(table.ca, CA_FILE, owner="consul")
    if table.binary is not None:
        build.upload(table.binary, table.program, mode="0755")
    elif table.package:
        build.variables["nodehost_packages"].append(table.package)
    paths = build.rendered(build.render("consul", lambda: render_consul(agent)), owner="consul")
    if secrets is not None:
        paths += _add_membership(build, secrets, modern=table.modern)
    unit = f"/etc/systemd/system/{UNIT}"
    build.file(unit, CONSUL_UNIT.format(program=table.program))
    binaries = [table.program] if table.binary else []
    build.unit(UNIT, unit, *paths, *binaries)


def _add_membership(build: Build, secrets: Secrets, *, modern: bool) -> list[str]:
    """Add the files of a member of the fleet's own cluster. Returns those whose change needs a restart."""
    fleet, host = build.fleet, build.host
    rotation = build.inputs.rotation
    step = rotation.step if rotation else ""
    files = _secret_files(build, secrets, modern=modern)
    for path, text in files.items():
        build.file(path, text, owner="consul", mode="0600")
    old_ca = rotation.old_ca if rotation and step is not Step.REVOKE else ""
    build.file(CA_FILE, old_ca + secrets.ca.certificate, owner="consul", mode="0600")
    # A change of the server list in join.json deliberately does not restart Consul, which reads it only at startup. The
    # list changes when a lost server is replaced, and restarting another server then would lose the quorum.
    servers = {"retry_join": [_join_address(required_address(each)) for each in fleet.servers]}
    build.file(f"{FOLDER}/join.json", _json(servers), owner="consul", mode="0640")
    cluster: dict[str, object] = {
        "unit": UNIT,
        "members": [acl.member_name(each) for each in fleet.running("consul")],
        "ca_file": CA_FILE,
        "gossip_file": GOSSIP_FILE,
        "tokens_file": TOKENS_FILE,
        "rotation": str(step),
    }
    if host in fleet.servers:
        cluster["server"] = _server(build, secrets)
        build.directory(f"/etc/systemd/system/{UNIT}.d")
        build.file(f"/etc/systemd/system/{UNIT}.d/rejoin.conf", REJOIN_DROP_IN)
    if gateway := _gateway(build, secrets):
        cluster["gateway"] = gateway
    build.variables["nodehost_consul"] = cluster
    if step is not Step.TRUST:
        return [CA_FILE, *files]
    # In the first step of a secret rotation, the host keeps its current secret files. It only learns to trust the new
    # CA, for which a reload of Consul is enough.
    for file in build.variables["nodehost_part_files"]:
        if file["path"] in {GOSSIP_FILE, TOKEN_PATH, *files}:
            file["keep"] = True
    return list(files)


def _join_address(address: str) -> str:
    """Format an address for `retry_join`. Consul requires brackets around an IPv6 address."""
    return host_port(address, GOSSIP_PORT) if is_ipv6(address) else address


def _secret_files(build: Build, secrets: Secrets, *, modern: bool) -> dict[str, str]:
    """The host's tokens, and a server's certificate and key, by path."""
    host = build.host
    tokens = {"agent": secrets.tokens[acl.agent_policy(host)].secret}
    files = {}
    if host in build.fleet.servers:
        tokens["initial_management" if modern else "master"] = secrets.tokens[MANAGEMENT].secret
        files[f"{TLS}/cert.pem"] = secrets.servers[host.name].certificate
        files[f"{TLS}/key.pem"] = secrets.servers[host.name].key
    files[TOKENS_FILE] = _json({"acl": {"tokens": tokens}})
    # Write node.json even on a host without a node. Removing the node then changes the file, which restarts Consul and
    # so deregisters the node.
    files[f"{FOLDER}/node.json"] = _json({"services": _node_services(build, secrets)})
    return files


def _server(build: Build, secrets: Secrets) -> dict[str, object]:
    """The Ansible variables for a Consul server: the gossip key, ACL policies and tokens that the cluster must have."""
    return {
        "name": acl.member_name(build.host),
        "count": len(build.fleet.servers),
        "gossip_key": secrets.gossip_key,
        "token": secrets.tokens[MANAGEMENT].secret,
        "accessor": secrets.tokens[MANAGEMENT].accessor,
        "policies": {
            name: {"rules": rules, **secrets.tokens[name].model_dump()}
            for name, rules in acl.policies(build.fleet).items()
        },
    }


def _gateway(build: Build, secrets: Secrets) -> dict[str, str] | None:
    """The Ansible variables that name the gateway's Consul token and identify the services that it registers.

    None if the host has no gateway, or if the gateway uses a token that provisioning did not make."""
    settings = build.inputs.settings
    if settings is None or "gateway" not in build.fleet.parts(build.host):
        return None
    file = settings.registry.token_file
    if file is None or file.name != TOKEN_FILE:
        return None
    return {
        "token": secrets.tokens[acl.gateway_policy(build.host)].secret,
        "token_file": TOKEN_PATH,
        "service": settings.cluster.service,
        "digest": DIGEST_META_KEY,
    }


def _node_services(build: Build, secrets: Secrets) -> list[dict[str, object]]:
    """The registration of the host's node. There is none for the kind `command`, whose API is unknown."""
    node, host = build.fleet.node, build.host
    if node is None or node.kind == "command" or "node" not in build.fleet.parts(host):
        return []
    meta = {"nodegate-kind": KINDS[node.kind].gateway if node.kind in KINDS else node.kind}
    if node.grpc_port is not None:
        meta[f"nodegate-label_{GRPC_LABEL}"] = str(node.grpc_port)
    service = {
        "id": acl.member_name(host),
        "name": acl.NODE_SERVICE,
        "port": node.port,
        "meta": meta,
        "token": secrets.tokens[acl.node_policy(host)].secret,
    }
    return [service]


def _json(document: object) -> str:
    return json.dumps(document, indent=2) + "\n"


# Lets a Consul server rejoin after it was down for longer than server_rejoin_age_max, by deleting server_metadata.json
# as the manual advises. Raising that setting instead would restart every server, and older releases would reject it.
# See https://developer.hashicorp.com/consul/docs/reference/agent/configuration-file/general
REJOIN_DROP_IN = """\
# Written by `nodegate provision`. A server that was off for longer than server_rejoin_age_max, a week, starts only
# without this file. The limit keeps retired servers out, which the other hosts' firewalls do here.
[Service]
ExecStartPre=/bin/rm -f /var/lib/consul/server_metadata.json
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
