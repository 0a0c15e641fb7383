"""Concurrent audits: gather facts, probe from outside, evaluate. One host's failure never stops the others."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from nodegate.errors import Malformed, NodegateError, Unavailable
from nodegate.host.doctor.evaluation import evaluate_facts
from nodegate.host.doctor.exposure import (
    as_json,
    exposed,
    first_requests,
    has_exposure_check,
    next_requests,
)
from nodegate.host.doctor.facts import Expect, HostFacts, Result
from nodegate.host.doctor.firewall import kernel_rules
from nodegate.host.doctor.gather.outside import probe_target
from nodegate.host.doctor.hosts import Host, address_of, offered_methods, run_script, script
from nodegate.host.doctor.published import published_ports
from nodegate.model import Answer, Instant, Seconds

MAX_CONCURRENT_HOSTS = 16
"""The most hosts to audit at once. Each needs one ssh process and takes a few seconds."""
MAX_PUBLISHED_PROBES = 32
"""Maximum published ports to probe from outside. Any further ones are judged by the firewall rules alone."""
MAX_ROUNDS = 4
"""Maximum request/response rounds of the API exposure check. IRI needs three."""

Progress = Callable[[str, str], None]
"""Called with a host's name and its new stage."""
Values = dict[str, dict[str, Any]]
_BAD_OUTPUT_ERRORS = (NodegateError, KeyError, TypeError, ValueError, AttributeError)
"""Errors that malformed output of a remote host can cause."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Audit:
    """One host's results, or the `error` that prevented them. `seconds` is the duration."""

    host: str
    results: tuple[Result, ...] = ()
    error: NodegateError | None = None
    system: str = ""
    seconds: float = 0.0


async def audit(
    hosts: Sequence[Host], expect: Expect, *, prober: Host | None = None, now: Instant, progress: Progress
) -> tuple[Audit, ...]:
    """Audit the hosts and return the results in order. `prober` tests them from outside (None: this machine, for
    remote hosts). Certificates are checked against `now`."""
    limit = asyncio.Semaphore(MAX_CONCURRENT_HOSTS)
    clock = asyncio.get_running_loop().time
    started = clock()

    async def one(host: Host) -> tuple[Values | NodegateError, float]:
        async with limit:
            began = clock()
            progress(host.name, "asked")
            try:
                found = await _facts(host, prober, expect)
            except NodegateError as error:
                progress(host.name, "failed")
                return error, clock() - began
            if not host.is_local:
                found["clock_ahead"] = clock_ahead(found, now + began - started, now + clock() - started)
            progress(host.name, "answered")
            return found, clock() - began

    names = [host.name for host in hosts]
    gathered = await asyncio.gather(*(one(host) for host in hosts))
    known = {name: found for name, (found, _) in zip(names, gathered, strict=True) if isinstance(found, dict)}
    holders = await _fact(_vip_holders(known))
    audits = []
    for name, (found, seconds) in zip(names, gathered, strict=True):
        if isinstance(found, NodegateError):
            audits.append(Audit(host=name, error=found, seconds=seconds))
            continue
        facts = HostFacts(values={**found, "vrrp_holders": holders}, now=now)
        identity = facts.maybe("identity")
        system = ""
        if isinstance(identity, dict):
            system = str(identity.get("system", ""))
        results = evaluate_facts(facts, expect.for_host(found))
        audits.append(Audit(host=name, results=results, system=system, seconds=seconds))
    return tuple(audits)


async def _facts(host: Host, prober: Host | None, expect: Expect) -> Values:
    """Gather a host's facts, including the external probe. Raises NodegateError if the host returns none."""
    values, offers = await asyncio.gather(
        run_script(host, script("main", expect.script_params(questions=first_requests()))),
        _fact(offered_methods(host)),
    )
    if broken := [name for name, fact in values.items() if not isinstance(fact, dict)]:
        raise Malformed(f"{host.name}: facts of an unexpected form: {', '.join(map(str, broken[:3]))}")
    return {**values, "ssh_offers": offers, **await _outside(host, prober, expect.for_host(values), values)}


async def _outside(host: Host, prober: Host | None, expect: Expect, values: Mapping[str, Any]) -> Values:
    """Test the ports and the API of `host` from the machine `prober` (None: this one), and return the facts found.

    If `host` is this machine and there is no `prober`, the facts are unknown."""
    if prober is None and host.is_local:
        unknown = {"unknown": "a host cannot see itself from outside: name another one with --from HOST"}
        return {"outside": unknown, "exposed": unknown}
    prober = prober or Host()
    open_to_clients = (expect.wanted.client_port, expect.wanted.node_port)
    try:
        found = values.get("ssh_listeners", {}).get("value") or ()
        ports = {*open_to_clients, expect.wanted.admin_port, *(int(item["port"]) for item in found)}
        ports |= set(_published_tcp_ports(values)[:MAX_PUBLISHED_PROBES])
        if host.is_local:
            target = own_address(values)
        else:
            target = await address_of(host)
        states = dict((await _probe(prober, {"target": target, "ports": sorted(ports)}))["ports"])
        responses = {
            port: await _collect_responses(prober, target, port, expect.kind)
            for port in open_to_clients
            if states.get(str(port)) == "open"
        }
    except _BAD_OUTPUT_ERRORS as error:
        unknown = {"unknown": f"nothing could be seen from outside: {error}"}
        return {"outside": unknown, "exposed": unknown}
    statuses = {
        str(port): found[0][0]
        if isinstance(found[0], list)
        else str(found[0])  # the first request failed, so report its error message instead of a status
        for port, found in responses.items()
        if found
    }
    name = "this machine" if prober.is_local else prober.name
    return {
        "outside": {"value": {"name": name, "ports": states, "answers": statuses}},
        "exposed": await _fact(_exposed(responses, expect.kind)),
    }


def _published_tcp_ports(values: Mapping[str, Any]) -> list[int]:
    ruleset = kernel_rules(HostFacts(values=values, now=Instant(0.0)))
    if not ruleset:
        return []
    return [each.first for each in published_ports(ruleset) if each.protocol == "tcp"]


async def _probe(prober: Host, params: Mapping[str, object]) -> dict[str, Any]:
    """Run the external probe: in process on this machine, or as a script on another host."""
    if prober.is_local:
        return await asyncio.to_thread(probe_target, params)
    return await run_script(prober, script("outside", params))


async def _collect_responses(prober: Host, target: str, port: int, kind: str) -> list[Any]:
    """Send the requests that reveal which commands a node of this `kind` accepts, from `prober` to `target`'s `port`.

    Returns one entry per request: `[status, base64 body]`, or an error message."""
    found: list[Any] = []
    rounds = MAX_ROUNDS if has_exposure_check(kind) else 0
    for _ in range(rounds):
        try:
            requests = next_requests(kind, tuple(_parse_response(item, port) for item in found))
        except NodegateError:  # a malformed response, which `_exposed` reports
            break
        if not requests:
            break
        params = {"target": target, "port": port, "questions": [as_json(item) for item in requests]}
        found += (await _probe(prober, params))["answers"]
    return found


async def _exposed(responses: Mapping[int, Sequence[Any]], kind: str) -> dict[str, Any]:
    """Work out which commands are publicly accepted, from each port's `responses` to the test requests.

    Returns the ports (`asked`) and the `commands`. Raises NodegateError if the responses are inconclusive."""
    commands = [
        command
        for port, found in responses.items()
        if has_exposure_check(kind)
        for command in exposed(kind, tuple(_parse_response(item, port) for item in found))
    ]
    return {"asked": list(responses), "commands": list(dict.fromkeys(commands))}


def _parse_response(item: Any, port: int) -> Answer:
    if not isinstance(item, list):
        raise Unavailable(f"port {port} was open and gave no response: {item}")
    return Answer(status=int(item[0]), body=base64.b64decode(item[1]), duration=Seconds(0.0))


async def _fact(pending: Awaitable[Any]) -> dict[str, Any]:
    """Wrap a locally gathered value, or its error, as a fact."""
    try:
        return {"value": await pending}
    except _BAD_OUTPUT_ERRORS as error:
        return {"unknown": str(error)}


def clock_ahead(values: Mapping[str, Any], began: float, ended: float) -> dict[str, Any]:
    """Compute how many seconds the host's clock is ahead of this machine's (negative: behind), from the host's facts.

    `began` and `ended` are the local times around the gathering of those facts. Any host time between them counts as 0.
    """
    try:
        remote_time = float(values["identity"]["value"]["now"])
    except (KeyError, TypeError, ValueError):
        return {"unknown": "the host did not report its time"}
    return {"value": remote_time - min(max(remote_time, began), ended)}


def own_address(values: Mapping[str, Any]) -> str:
    """This host's first address that is not link-local. Raises Unavailable if there is none."""
    for item in values.get("addresses", {}).get("value") or ():
        if not str(item["address"]).startswith("fe80"):
            return str(item["address"])
    raise Unavailable("this host has no address that others could reach")


async def _vip_holders(known: Mapping[str, Values]) -> dict[str, list[str]]:
    """Map each virtual IP to the audited hosts that hold it. Raises Unavailable with fewer than two gateways."""
    shared: dict[str, list[str]] = {}
    members = 0
    for values in known.values():
        state = values.get("keepalived", {}).get("value")
        members += bool(state)
        shared.update({address: [] for address in (state or {}).get("addresses") or ()})
    if members < 2:
        raise Unavailable("check all gateways together to see which holds the virtual IP")
    for name, values in known.items():
        held = {item["address"] for item in values.get("addresses", {}).get("value") or ()}
        for address, hosts in shared.items():
            if address in held:
                hosts.append(name)
    return shared
