"""Inspects a member of a Consul cluster that provisioning builds, and brings the cluster's ACLs up to date.

The `cluster` has Consul's `unit` and its `ca_file`. On a server, `server` has its `name`, the `count`
of servers, the management `token`, and the `policies` by name, each with `rules` and its token's `accessor` and `secret`.
"""

from __future__ import annotations

import json
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .facts import Item, has_other_content, text_of

API = "http://127.0.0.1:8500/v1"
PREFIX = "nodehost-"
"""Marks the policies and tokens that provisioning manages."""
JOIN = "join the Consul cluster"
UNHEALTHY = 429
"""The status of a health report if any server is unhealthy."""
HEALTH_INTERVAL = 3.0
"""Seconds after which the leader's health report shows a restart."""
SERVER_WAIT = 900.0
"""Seconds that a new server waits for the others, which may still be installing packages."""
AGENT_WAIT = 120.0


class Change(NamedTuple):
    """One request to Consul's API. `text` describes it without secrets."""

    text: str
    method: str
    path: str
    body: Any = None


def request(path: str, token: str = "", method: str = "GET", body: Any = None) -> Any:
    """Call the local agent, and return its JSON. Raises OSError and ValueError."""
    data = None if body is None else json.dumps(body).encode()
    call = urllib.request.Request(API + path, data, {"X-Consul-Token": token}, method=method)  # noqa: S310  # a fixed URL
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(call, timeout=15) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        if error.code != UNHEALTHY:
            raise
        return json.load(error)


def health(server: Item) -> Any:
    return request("/operator/autopilot/health", server["token"])


def has_joined(cluster: Item) -> bool:
    """True if the cluster has a leader, and a server also has its vote. Raises like `request`."""
    server = cluster.get("server")
    if server is None:
        return bool(request("/status/leader"))
    return is_voter(server, health(server))


def is_voter(server: Item, report: Item) -> bool:
    """True if the cluster's health report lists the server as a healthy voter."""
    servers = report["Servers"] or ()  # a new leader has no report yet
    return any(each["Name"] == server["name"] and each["Healthy"] and each["Voter"] for each in servers)


def acl_changes(server: Item) -> Iterator[Change]:
    """The requests that make the ACLs as wanted. Raises like `request`."""
    wanted = {PREFIX + name: each for name, each in server["policies"].items()}
    policies = {each["Name"]: each["ID"] for each in request("/acl/policies", server["token"])}
    tokens = {each["AccessorID"]: each["Description"] for each in request("/acl/tokens", server["token"])}
    for name, each in wanted.items():
        policy = {"Name": name, "Rules": each["rules"]}
        if name not in policies:
            yield Change(f"add the policy {name}", "PUT", "/acl/policy", policy)
        elif request(f"/acl/policy/{policies[name]}", server["token"])["Rules"] != each["rules"]:
            yield Change(f"change the policy {name}", "PUT", f"/acl/policy/{policies[name]}", policy)
        if each["accessor"] not in tokens:
            token = {"AccessorID": each["accessor"], "SecretID": each["secret"], "Description": name}
            yield Change(
                f"add the token {name}", "PUT", "/acl/token", {**token, "Policies": [{"Name": name}]}
            )
    accessors = {each["accessor"] for each in wanted.values()}
    for accessor, name in tokens.items():
        if name.startswith(PREFIX) and accessor not in accessors:
            yield Change(f"revoke the token {name}", "DELETE", f"/acl/token/{accessor}")
    for name, policy_id in policies.items():
        if name.startswith(PREFIX) and name not in wanted:
            yield Change(f"remove the policy {name}", "DELETE", f"/acl/policy/{policy_id}")


def pending(cluster: Item) -> list[str]:
    """Describe what `main` would do."""
    if not cluster:
        return []
    with suppress(OSError, ValueError):
        if has_joined(cluster):
            return [each.text for each in acl_changes(cluster["server"])] if "server" in cluster else []
    return [JOIN]


def consul_refusals(wanted: Item, *, restarts: bool) -> Iterator[str]:
    """Yield each reason why a change of this host would break the cluster."""
    cluster = wanted["consul"]
    if not cluster:
        return
    (ca,) = (item for item in wanted["files"] if item["path"] == cluster["ca_file"])
    if text_of(ca["path"]) and has_other_content(ca):
        yield (
            f"{ca['path']} is that of another Consul cluster: restore the file *.secrets.json beside the fleet "
            "file, with which this host was provisioned"
        )
    server = cluster.get("server")
    if not restarts or not server or server["count"] <= 1:
        return
    with suppress(OSError, ValueError):
        report = health(server)
        if is_voter(server, report) and not report["FailureTolerance"]:
            yield (
                "this change restarts Consul, which would lose its majority because another server is down: start that "
                "one, or first replace it in a run without other changes"
            )


def settle(cluster: Item) -> bool:
    """Apply the pending changes if the host has joined, and print each. Returns False otherwise. Raises like `request`."""
    if not has_joined(cluster):
        return False
    server = cluster.get("server", {})
    for change in acl_changes(server) if server else ():
        request(change.path, server["token"], change.method, change.body)
        print(json.dumps({"item": change.text}), flush=True)
    return True


def main() -> None:
    """Wait until this host has joined the cluster, and its ACLs are up to date."""
    cluster = json.load(sys.stdin)
    deadline = time.monotonic() + (SERVER_WAIT if "server" in cluster else AGENT_WAIT)
    problem = ""
    while time.monotonic() < deadline:
        time.sleep(HEALTH_INTERVAL)
        try:
            if settle(cluster):
                return
            problem = "it has not joined"
        except (OSError, ValueError) as error:  # also if another new server has just made the same change
            problem = str(error)
    sys.exit(
        f"Consul does not work here ({problem}): allow ports 8300 and 8301 between the hosts in your provider's "
        f"firewall, provision a new host together with the servers, and see `journalctl -u {cluster['unit']}`"
    )
