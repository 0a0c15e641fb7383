"""Inspects a member of a Consul cluster that provisioning builds, and reconciles the cluster with the fleet file.

The `cluster` argument of the functions has these keys:
- `unit`: Consul's systemd unit.
- `members`: the names of all members.
- `ca_file`, `gossip_file`, `tokens_file`: paths on this host.
- `rotation`: the current step of a secret rotation, or empty.
- `server` (on a server): its `name`, the `count` of servers, the `gossip_key`, the management `token` with its
  `accessor`, and the `policies` by name, each with `rules` and its token's `accessor` and `secret`.
- `gateway` (on a gateway): its `token`, `token_file` and `service`. `digest` is the name of a metadata key that marks
  the Consul services which the gateway has registered for nodes.
"""

from __future__ import annotations

import json
import re
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .facts import Item, output, text_of

API = "http://127.0.0.1:8500/v1"
PREFIX = "nodehost-"
"""Marks the policies and tokens that provisioning manages."""
INITIAL_TOKENS = ("Initial Management Token", "Master Token")
"""The descriptions that current and old versions of Consul give to the management token of their configuration."""
JOIN = "join the Consul cluster"
REGISTER = "register the gateway's services with its new token"
TRUST, USE, REVOKE = "trust", "use", "revoke"
"""The steps of a rotation."""
FORBIDDEN = 403
UNHEALTHY = 429
"""The HTTP status of Autopilot's health report if any server is unhealthy."""
ALIVE, FAILED = 1, 4
"""Serf's status codes for a member."""
HEALTH_INTERVAL = 3.0
"""Seconds between polls: long enough for a server's restart to appear in the leader's health report."""
SERVER_WAIT = 900.0
"""Seconds that a new server waits for the others, which may still be installing packages."""
AGENT_WAIT = 120.0
CRASH_LOOP = 2
"""If systemd restarts Consul this many times while provisioning waits for it, Consul counts as failed."""
LOG_LINES = 8

PEM = re.compile(r"-----BEGIN [A-Z ]+-----[^-]+-----END [A-Z ]+-----")
SECRET = re.compile(
    r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|[A-Za-z0-9+/]{22,}=+|" + PEM.pattern
)
"""Matches secrets to mask in logs: a token, a gossip key, or a PEM certificate or key."""
ROTATE = "`nodegate provision --rotate-secrets`"


class Change(NamedTuple):
    """One request to Consul's API. `text` describes it without secrets."""

    text: str
    method: str
    path: str
    body: Any = None


def request(path: str, token: str = "", method: str = "GET", body: Any = None) -> Any:
    """Call the local agent, and return its JSON. Raises OSError and ValueError."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"X-Consul-Token": token, "Content-Type": "application/json"}
    call = urllib.request.Request(API + path, data, headers, method=method)  # noqa: S310  # a fixed URL
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(call, timeout=15) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        with error:
            if error.code != UNHEALTHY:
                raise
            return json.load(error)


def accepts(token: str) -> bool:
    """True if the cluster knows the token. Raises like `request`."""
    try:
        request("/acl/token/self", token)
    except urllib.error.HTTPError as error:
        if error.code != FORBIDDEN:
            raise
        return False
    return True


def held_management_token(cluster: Item) -> str:
    """The management token in this host's present configuration; empty if it has none."""
    with suppress(ValueError, KeyError):
        tokens = json.loads(text_of(cluster["tokens_file"]))["acl"]["tokens"]
        return str(tokens.get("initial_management") or tokens["master"])
    return ""


def management_token(cluster: Item) -> str:
    """The Consul management token to use for this server's API requests. Raises OSError and ValueError.

    While secrets are being rotated, the cluster may not accept the new token yet. The old token is then read from the
    server's configuration, so a rotation works without the old secrets file."""
    token = str(cluster["server"]["token"])
    if cluster["rotation"] == TRUST and not accepts(token):
        return held_management_token(cluster)
    return token


def servers(token: str) -> list[Item]:
    """The servers in the cluster's health report. Raises like `request`."""
    return request("/operator/autopilot/health", token)["Servers"] or []  # a new leader has no report yet


def has_joined(cluster: Item) -> bool:
    """True if the cluster has a leader and, on a server, this host is a healthy voter. Raises like `request`."""
    if "server" not in cluster:
        return bool(request("/status/leader"))
    name = cluster["server"]["name"]
    report = servers(management_token(cluster))
    return any(each["Name"] == name and each["Healthy"] and each["Voter"] for each in report)


def member_states(token: str) -> dict[str, int]:
    return {each["Name"]: each["Status"] for each in request("/agent/members", token)}


def removed_members(cluster: Item) -> list[str]:
    """On a server, the members that are down and that the fleet no longer has."""
    if "server" not in cluster:
        return []
    with suppress(OSError, ValueError):
        states = member_states(management_token(cluster))
        return sorted(name for name in states if states[name] == FAILED and name not in cluster["members"])
    return []


def forget(cluster: Item, names: list[str]) -> bool:
    """Force the named members out of the cluster. Returns True once none of them is a server. Raises like `request`."""
    token = management_token(cluster)
    for name in sorted(set(names) & set(member_states(token))):
        request(f"/agent/force-leave/{name}?prune", token, "PUT")
    return not any(each["Name"] in names for each in servers(token))


def acl_additions(server: Item, token: str) -> Iterator[Change]:
    """The requests that make the missing policies and tokens. Raises like `request`."""
    policies = {each["Name"]: each["ID"] for each in request("/acl/policies", token)}
    tokens = {each["AccessorID"]: each["Description"] for each in request("/acl/tokens", token)}
    for short_name, each in server["policies"].items():
        name = PREFIX + short_name
        policy = {"Name": name, "Rules": each["rules"]}
        if name not in policies:
            yield Change(f"add the policy {name}", "PUT", "/acl/policy", policy)
        elif request(f"/acl/policy/{policies[name]}", token)["Rules"] != each["rules"]:
            yield Change(f"change the policy {name}", "PUT", f"/acl/policy/{policies[name]}", policy)
        held = {
            accessor: request(f"/acl/token/{accessor}", token)["SecretID"]
            for accessor, description in tokens.items()
            if description == name or accessor == each["accessor"]
        }
        if held.get(each["accessor"]) != each["secret"]:
            # Consul cannot change a token's accessor or secret, and both must be unique. Delete any token that has the
            # wanted accessor or secret before creating the new one.
            for accessor, secret in held.items():
                if accessor == each["accessor"] or secret == each["secret"]:
                    yield Change(f"revoke the token {name}", "DELETE", f"/acl/token/{accessor}")
            body = token_body(each["accessor"], each["secret"], name, policy=name)
            yield Change(f"add the token {name}", "PUT", "/acl/token", body)
    if token != server["token"]:
        body = token_body(server["accessor"], server["token"], INITIAL_TOKENS[0], policy="global-management")
        yield Change("add the new management token", "PUT", "/acl/token", body)


def token_body(accessor: str, secret: str, description: str, *, policy: str) -> Item:
    return {
        "AccessorID": accessor,
        "SecretID": secret,
        "Description": description,
        "Policies": [{"Name": policy}],
    }


def acl_removals(server: Item) -> Iterator[Change]:
    """The requests that remove the tokens and policies that are no longer wanted. Raises like `request`."""
    accessors = {each["accessor"] for each in server["policies"].values()}
    accessors.add(request("/acl/token/self", server["token"])["AccessorID"])
    for each in request("/acl/tokens", server["token"]):
        name = each["Description"]
        if each["AccessorID"] not in accessors and (name.startswith(PREFIX) or name in INITIAL_TOKENS):
            what = "old management token" if name in INITIAL_TOKENS else f"token {name}"
            yield Change(f"revoke the {what}", "DELETE", f"/acl/token/{each['AccessorID']}")
    wanted = {PREFIX + name for name in server["policies"]}
    for each in request("/acl/policies", server["token"]):
        if each["Name"].startswith(PREFIX) and each["Name"] not in wanted:
            yield Change(f"remove the policy {each['Name']}", "DELETE", f"/acl/policy/{each['ID']}")


def keyring(token: str) -> Item:
    """The LAN keyring: each gossip key with the number of live members that have it. Raises like `request`."""
    return dict(next(each for each in request("/operator/keyring", token) if not each["WAN"]))


def keyring_changes(cluster: Item, token: str) -> Iterator[Change]:
    """The keyring requests for the current step of a rotation. Raises like `request`."""
    key = cluster["server"]["gossip_key"]
    ring = keyring(token)
    changes = []
    if ring["Keys"].get(key) != ring["NumNodes"]:
        changes.append(Change("install the new gossip key", "POST", "/operator/keyring", {"Key": key}))
    if ring.get("PrimaryKeys", {}).get(key) != ring["NumNodes"]:
        changes.append(Change("use the new gossip key", "PUT", "/operator/keyring", {"Key": key}))
    if cluster["rotation"] == REVOKE:
        changes += [
            Change("remove an old gossip key", "DELETE", "/operator/keyring", {"Key": old})
            for old in sorted(set(ring["Keys"]) - {key})
        ]
    # Consul notifies only the living members, and one that misses a change is locked out.
    states = member_states(token)
    absent = [name for name in cluster["members"] if states.get(name, ALIVE) != ALIVE]
    if changes and absent:
        raise ValueError(f"the gossip key cannot change while Consul is down on {', '.join(absent)}")
    yield from changes


def service_changes(gateway: Item) -> Iterator[Change]:
    """Yield the requests that re-register the gateway's Consul services with its new token.

    This is needed because the agent syncs each service and check with the token that registered it. The requests also
    clear a meta key, which prompts the gateway to register the service again with its checks. That would drop checks
    added by others, such as maintenance mode, so a node's service with such checks keeps the meta key.

    Raises OSError and ValueError."""
    checks = request("/agent/checks", gateway["token"]).values()
    others = {
        each["ServiceID"] for each in checks if not each["CheckID"].startswith(("service:", "_nodegate"))
    }
    for name, service in request("/agent/services", gateway["token"]).items():
        meta = dict(service["Meta"] or {})
        if service["Service"] == gateway["service"]:
            meta.pop("started", None)
        elif gateway["digest"] not in meta:
            continue
        elif name not in others:
            meta[gateway["digest"]] = ""
        body = {key: service[key] for key in ("ID", "Tags", "Address", "Port", "Weights") if key in service}
        body.update(Name=service["Service"], Meta=meta)
        yield Change(f"register {name} with the new token", "PUT", "/agent/service/register", body)


def changes(cluster: Item) -> Iterator[tuple[Change, str]]:
    """Each pending request, and the token for it. Raises like `request`."""
    step = cluster["rotation"]
    if "server" in cluster:
        token = management_token(cluster)
        yield from ((each, token) for each in acl_additions(cluster["server"], token))
        if step:
            yield from ((each, token) for each in keyring_changes(cluster, token))
        # While secrets are being rotated, revoke old tokens only in the last step. Until then, hosts still use them,
        # and a new leader would recreate the old management token from its configuration.
        if step not in {TRUST, USE}:
            yield from ((each, token) for each in acl_removals(cluster["server"]))
    if "gateway" in cluster and (step == USE or REGISTER in cluster.get("pending", ())):
        yield from ((each, cluster["gateway"]["token"]) for each in service_changes(cluster["gateway"]))


def pending(cluster: Item) -> list[str]:
    """Describe what `main` would do."""
    if not cluster:
        return []
    with suppress(OSError, ValueError):
        if has_joined(cluster):
            # While secrets are being rotated, always report work instead of querying for it. Otherwise a failed query
            # could make this host skip a step of the rotation.
            if cluster["rotation"]:
                return [f"{cluster['rotation']} secrets in Consul"]
            gateway = cluster.get("gateway")
            has_new_token = gateway and text_of(gateway["token_file"]).strip() not in {"", gateway["token"]}
            return [change.text for change, _ in changes(cluster)] + ([REGISTER] if has_new_token else [])
    return [JOIN]


def rotation_texts(wanted: Item) -> dict[str, str]:
    """Return `{path: text}` of a CA file that trusts both the host's current CAs and the new one.

    Empty unless a rotation of Consul's secrets is in one of its first two steps, and the host already has a CA."""
    cluster = wanted["consul"]
    if not cluster or cluster["rotation"] not in {TRUST, USE}:
        return {}
    held = PEM.findall(text_of(cluster["ca_file"]))
    if not held:
        return {}
    trusted = dict.fromkeys([*held, wanted_cas(wanted)[-1]])
    return {cluster["ca_file"]: "".join(f"{each}\n" for each in trusted)}


def wanted_cas(wanted: Item) -> list[str]:
    """The certificates in the desired CA bundle. During a rotation, the new CA is the last."""
    (file,) = (item for item in wanted["files"] if item["path"] == wanted["consul"]["ca_file"])
    return PEM.findall(file["content"])


def needs_rotation(cluster: Item) -> bool:
    """True if a server would get a management token or a gossip key that the cluster is not known to accept."""
    server = cluster["server"]
    gossip = text_of(cluster["gossip_file"])
    has_new_token = held_management_token(cluster) not in {"", server["token"]}
    has_new_key = bool(gossip) and server["gossip_key"] not in gossip
    try:
        if has_new_token and not accepts(server["token"]):
            return True
        # Look for the wanted gossip key in the running cluster's keyring, because Consul ignores the key in its
        # configuration after its first start.
        has_new_host = not member_states(server["token"]).keys() >= set(cluster["members"])
        return (has_new_key or has_new_host) and server["gossip_key"] not in keyring(server["token"])["Keys"]
    except (OSError, ValueError):
        return has_new_token or has_new_key


def secrets_conflict(wanted: Item) -> str:
    """The reason why the secrets file does not match this host or its cluster; empty if it matches."""
    cluster = wanted["consul"]
    if not cluster or cluster["rotation"]:
        return ""
    if PEM.findall(text_of(cluster["ca_file"])) not in ([], wanted_cas(wanted)):
        return (
            f"{cluster['ca_file']} is that of another Consul cluster: restore the file *.secrets.json beside the fleet "
            f"file, with which this host was provisioned. If it is lost, run {ROTATE}"
        )
    if "server" in cluster and needs_rotation(cluster):
        return (
            "the cluster has another gossip key or management token than the file *.secrets.json, and it would stay "
            f"valid: restore the file if it was edited, or replace all secrets with {ROTATE}"
        )
    return ""


def consul_refusals(wanted: Item, *, restarts: bool, is_member: bool) -> Iterator[str]:
    """Yield each reason why changing this host would break the cluster. `is_member` is true if it has joined."""
    cluster = wanted["consul"]
    if not cluster:
        return
    held = PEM.findall(text_of(cluster["ca_file"]))
    if cluster["rotation"] == TRUST and held and wanted_cas(wanted)[-1] not in held and not is_member:
        yield (
            "Consul does not work here, so this host would miss the new gossip key: start it, or remove the host from "
            f"the fleet file. Its log ends with:\n{last_log(cluster['unit'], time.time() - AGENT_WAIT)}"
        )
    if "server" not in cluster or not is_member:
        return
    with suppress(OSError, ValueError):
        if restarts and cluster["server"]["count"] > 1:
            yield from restart_refusals(cluster)
        if cluster["rotation"] == TRUST:
            yield from outsider_refusals(cluster)


def restart_refusals(cluster: Item) -> Iterator[str]:
    """Check that the other servers keep the quorum while this voter restarts. Raises like `request`."""
    removed = removed_members(cluster)
    report = servers(management_token(cluster))
    voters = [each for each in report if each["Voter"] and each["Name"] not in removed]
    staying = [each for each in voters if each["Healthy"] and each["Name"] in cluster["members"]]
    if cluster.get("is_concurrent"):
        yield "Consul has recovered meanwhile, so its servers must restart in turn: run the command again"
    elif len(staying) - 1 <= len(voters) // 2:
        yield (
            "this change restarts Consul, which would lose its majority because another server is down: start that "
            "one, or first replace it in a run without other changes. A server that you remove must be off"
        )


def outsider_refusals(cluster: Item) -> Iterator[str]:
    """Check that only the fleet's hosts would get the new gossip key. Raises like `request`."""
    token = management_token(cluster)
    states = member_states(token)
    outsiders = sorted(name for name in states if states[name] == ALIVE and name not in cluster["members"])
    if outsiders and cluster["server"]["gossip_key"] not in keyring(token)["Keys"]:
        yield f"{', '.join(outsiders)} is not in the fleet file, but would get the new gossip key: turn it off first"


def unit_state(unit: str) -> tuple[bool, int]:
    """Return whether the unit is failed or inactive, and how often systemd has restarted it."""
    shown = output("systemctl", "show", unit, "--property=ActiveState,NRestarts")
    facts = dict(line.partition("=")[::2] for line in shown.splitlines())
    return facts.get("ActiveState") in {"failed", "inactive"}, int(facts.get("NRestarts") or 0)


def last_log(unit: str, since: float) -> str:
    """The last distinct lines of Consul's log, or of systemd's messages if it has none. Secrets are masked."""
    output("journalctl", "--sync")
    journal = ("journalctl", f"--since=@{since:.0f}", "--no-pager", "--quiet", "--output=cat")
    text = output(*journal, f"_SYSTEMD_UNIT={unit}") or output(*journal, f"--unit={unit}")
    lines = [re.sub(r"^\s*\d{4}-\S+", "", line).strip() for line in SECRET.sub("***", text).splitlines()]
    newest_first = list(dict.fromkeys(filter(None, reversed(lines))))
    return "\n".join(reversed(newest_first[:LOG_LINES]))


def settle(cluster: Item) -> bool:
    """Apply and print the cluster's pending changes, and return True when done. Raises OSError and ValueError.

    Returns False, so that the caller retries, if this host has not joined the cluster yet."""
    if not has_joined(cluster):
        return False
    if "forget" in cluster:
        return forget(cluster, cluster["forget"])
    for change, token in changes(cluster):
        request(change.path, token, change.method, change.body)
        print(json.dumps({"item": change.text}), flush=True)
    return True


def main() -> None:
    """Wait until this host has joined the cluster, and apply the pending changes.

    Optional keys of the input:
    - `forget`: members to remove, instead of applying the changes.
    - `has_failed`: true if Consul failed to start.
    - `pending`: the result of `pending()` from before the host's files were written."""
    cluster = json.load(sys.stdin)
    unit = cluster["unit"]
    since = time.time() - HEALTH_INTERVAL
    _, earlier_restarts = unit_state(unit)
    waits_for_others = "server" in cluster and cluster.get("is_concurrent")
    deadline = time.monotonic() + (SERVER_WAIT if waits_for_others else AGENT_WAIT)
    problem = ""
    while time.monotonic() < deadline:
        time.sleep(HEALTH_INTERVAL)
        is_stopped, restarts = unit_state(unit)
        if cluster.get("has_failed") or is_stopped or restarts - earlier_restarts >= CRASH_LOOP:
            sys.exit(f"{unit} does not stay up:\n{last_log(unit, since)}")
        try:
            if settle(cluster):
                return
            problem = "it has not joined"
        except (OSError, ValueError) as error:  # another new server may just have made the same change; retry
            problem = str(error)
    sys.exit(
        f"Consul does not work here ({problem}): allow ports 8300 and 8301 between the hosts in your provider's "
        f"firewall, and provision a new host together with the servers. Its log ends with:\n{last_log(unit, since)}"
    )
