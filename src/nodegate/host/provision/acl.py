"""The ACL policies of a Consul cluster that provisioning builds. Each has one token. Pure."""

from __future__ import annotations

from nodegate.host.provision.document import Fleet, Host

NODE_SERVICE = "full-node"
"""The service under which a node's host registers its node."""

_GATEWAY_RULES = """\
key_prefix "nodegate/"     { policy = "write" }
service_prefix ""          { policy = "read" }
service_prefix "nodegate"  { policy = "write" }
node_prefix ""             { policy = "read" }
agent_prefix ""            { policy = "read" }
"""


def member_name(host: Host) -> str:
    """The host's name in Consul, whose DNS allows no dots in it."""
    return host.name.replace(".", "-")


def agent_policy(host: Host) -> str:
    return f"agent-{member_name(host)}"


def node_policy(host: Host) -> str:
    return f"node-{member_name(host)}"


def gateway_policy(host: Host) -> str:
    return f"gateway-{member_name(host)}"


def policies(fleet: Fleet) -> dict[str, str]:
    """The rules of each ACL policy, by name. No two hosts share a token, so a lost host's tokens can be revoked."""
    rules = {}
    for host in fleet.running("consul"):
        own_node = f'node "{member_name(host)}" {{ policy = "write" }}\n'
        rules[agent_policy(host)] = own_node + 'service_prefix "" { policy = "read" }\n'
    for host in fleet.running("gateway"):
        rules[gateway_policy(host)] = _GATEWAY_RULES
    for host in fleet.running("node"):
        rules[node_policy(host)] = f'service "{NODE_SERVICE}" {{ policy = "write" }}\n'
    return rules
