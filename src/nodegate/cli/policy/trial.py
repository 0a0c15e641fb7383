"""`nodegate policy try` and `nodegate policy replay`: dry runs of a policy, without traffic."""

from __future__ import annotations

import ipaddress
import os
import sys
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Literal

import typer
from typer import Argument, Option

from nodegate.base.text.formats import plural
from nodegate.cli.policy import tables
from nodegate.cli.policy.sources import SHIPPED, ResolvedPolicy, load_file, resolve_policy
from nodegate.cli.shared import output
from nodegate.cli.shared.options import DaemonOptions, JsonOptions
from nodegate.daemon.state import default_state_dir
from nodegate.errors import BadDocument, Malformed, Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.library import refresh_keys
from nodegate.kinds import conventions_of
from nodegate.model import Heights
from nodegate.model.access_line import parse_line
from nodegate.monitoring.telemetry.access_log import raw_lines
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.compiler.replay import Replay
from nodegate.policy.key_requirement import with_key_required
from nodegate.policy.values import Policy
from nodegate.views.models import StatusDocument

EXIT_UNEXPECTED = 1
"""Exit code if the decision differs from --expect."""


def try_(
    *,
    kind: Annotated[str | None, Option("--kind", "-k", help="Kind of node, such as iri or evm.")] = None,
    pool: Annotated[
        str | None, Option(help="Pool of that kind whose active policy and key requirement apply.")
    ] = None,
    body: Annotated[
        str,
        Option("--body", "-b", help="Request body; @FILE reads it from a file, and @- from standard input."),
    ] = "",
    header: Annotated[
        list[str] | None,
        Option("--header", "-H", metavar="'NAME: VALUE'", help="Request header. Repeatable."),
    ] = None,
    from_: Annotated[
        str | None, Option("--from", metavar="IP", help="Source address of the client's connection.")
    ] = None,
    method: Annotated[str, Option("--method", "-X", help="HTTP method.")] = "POST",
    path: Annotated[str, Option(help="Request path, with its query string.")] = "/",
    height: Annotated[
        int | None,
        Option(min=0, help="Height of the chain head, for open-ended block ranges (default: the gateway's)."),
    ] = None,
    file: Annotated[
        str | None,
        Option(
            "--policy",
            metavar="FILE|shipped",
            help="Use this policy file, or the shipped policy (default: the active policy).",
        ),
    ] = None,
    bare: Annotated[
        bool, Option("--bare", help="Send only the given headers, without the default ones.")
    ] = False,
    expect: Annotated[
        Literal["allow", "refuse"] | None, Option(help="Exit with 1 if the result differs from this.")
    ] = None,
    options: JsonOptions,
) -> None:
    """Test one request against a policy, without sending it.

    Shows whether it is allowed, and its rule, cost, lane and share of the client's rate limit.
    """
    if kind is None and file in {None, SHIPPED}:
        message = "name the kind of node, such as --kind iri, or give --policy FILE"
        raise BadDocument.at("--kind", message)
    if pool is not None and file is not None:
        raise BadDocument.at("--pool", "a pool has its active policy: omit --policy")
    found = resolve_policy(kind or "", file, options, pool)
    pools = found.pools if pool is None else (pool,)
    policy, where = _as_enforced(found, pools)
    if file is None and options.admin is None:
        _load_stored_keys(options)
    headers = []
    for text in header or []:
        name, colon, value = text.partition(":")
        if not colon or not name.strip():
            raise BadDocument.at("--header", f"write 'NAME: VALUE', not {text!r}")
        headers.append((name.strip(), value.strip().encode("utf-8", "surrogateescape")))
    try:
        peer = None if from_ is None else str(ipaddress.ip_address(from_))
    except ValueError as error:
        raise BadDocument.at("--from", f"{from_!r} is not an IP address") from error
    given = {name.lower() for name, _ in headers}
    defaults = {} if bare or method.upper() == "OPTIONS" else conventions_of(policy.kind).headers
    assumed = {name: value for name, value in defaults.items() if name.lower() not in given}
    headers += [(name, value.encode()) for name, value in assumed.items()]
    request = GuardRequest(
        method=method,
        target=path.encode("utf-8", "surrogateescape"),
        headers=headers,
        body=_body(body),
        peer=peer,
        heights=Heights(head=_head(policy.kind, options, pools) if height is None else height),
    )
    decision = validate_request(policy, request)
    document = decision.document()
    if decision.facts is not None:
        document["budget"] = _budget(
            policy, decision.facts.cost, decision.client.key, decision.client.trusted
        )
    document |= {"policy": where, "assumed": assumed}
    if not options.printed(document):
        output.console().print(output.facts_table(_facts(document)))
    if expect is not None and document["verdict"] != expect:
        raise typer.Exit(EXIT_UNEXPECTED)


def replay(
    *,
    log: Annotated[Path, Argument(metavar="ACCESS-LOG", help="A gateway's access log (JSON lines).")],
    new: Annotated[Path, Argument(metavar="NEW-POLICY", help="Policy file (TOML).")],
    kind: Annotated[
        str | None, Option("--kind", "-k", help="Kind of node, if the file does not name it.")
    ] = None,
    against: Annotated[
        str | None,
        Option(
            metavar="FILE|shipped",
            help="Policy that was active when the log was written (default: the active policy).",
        ),
    ] = None,
    top: Annotated[int, Option(min=1, help="Number of clients, keys and methods to show.")] = 10,
    options: JsonOptions,
) -> None:
    """Replay an access log against a new policy.

    Shows which clients, keys and methods it would have treated differently.
    """
    loaded = load_file(new, kind)
    former = resolve_policy(loaded.policy.kind, against, options)
    run = Replay(former.policy, loaded.policy, former.key_required_pools)
    malformed = _feed(run, log)
    document = run.document(top=top) | {"malformed": malformed, "against": former.where}
    for name in ("first", "last"):
        at = document[name]
        document[name] = at and datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
    if not options.printed(document):
        _print_replay(document)


def _as_enforced(found: ResolvedPolicy, pools: Collection[str]) -> tuple[Policy, str]:
    """Return the policy as the gateway enforces it in `pools`, and a description of its source. If the setting
    `gateway.key_required` applies to any of these pools, the returned policy requires an API key."""
    closed = [pool for pool in found.key_required_pools if pool in pools]
    if not closed:
        return found.policy, found.where
    return with_key_required(found.policy), f"{found.where}, with gateway.key_required in {', '.join(closed)}"


def _load_stored_keys(options: DaemonOptions) -> None:
    """Load the local gateway's API keys into the guard, which would otherwise refuse each of them as unknown."""
    state = options.state or default_state_dir(os.environ)
    refresh_keys(Paths(directory=state / "haproxy").api_keys)


def _head(kind: str, options: DaemonOptions, pools: Collection[str]) -> int | None:
    """The highest block height that the gateway reports for `pools`, or for all pools of `kind` if `pools` is empty.
    None if no gateway responds or no height is known."""
    if options.no_daemon():
        return None
    try:
        rows = options.call(StatusDocument, "GET", "status").pools
    except Unavailable:
        return None
    chosen = [row for row in rows if (row.name in pools if pools else kind in row.kinds)]
    return max((row.height for row in chosen if row.height is not None), default=None)


def _feed(run: Replay, log: Path) -> int:
    """Pass each line of the access log `log` to `run`, and return the number of malformed lines. Raises Unavailable if
    the file cannot be read, and Malformed if no line is valid."""
    malformed = good = 0
    if not log.is_file():
        raise Unavailable(f"{log} cannot be read: it is not a file; a gateway's is STATE/access.log")
    for raw in raw_lines(log):
        try:
            line = parse_line(raw)
        except Malformed:
            malformed += 1
            continue
        good += 1
        run.feed(line)
    if malformed and not good:
        raise Malformed(f"{log} is not a nodegate access log: none of its {malformed} lines is valid")
    return malformed


def _body(text: str) -> bytes:
    if not text.startswith("@"):
        return text.encode("utf-8", "surrogateescape")
    if text == "@-":
        return sys.stdin.buffer.read()
    try:
        return Path(text[1:]).read_bytes()
    except OSError as error:
        raise BadDocument.at("--body", f"{text[1:]} cannot be read: {error.strerror}") from error


def _budget(policy: Policy, cost: int, key: str | None, trusted: bool) -> dict[str, Any]:
    """For each window of the client's rate limit, the share that one request of `cost` compute units uses, and how many
    such requests fit. Empty for a `trusted` client, which has no limit."""
    limits = policy.budget_of(key)
    windows = {"10s": limits.per_10s, "1m": limits.per_1m}
    return {
        window: {"units": units, "share": round(cost / units, 4), "requests": units // cost if cost else None}
        for window, units in windows.items()
        if units is not None and not trusted
    }


def _facts(document: dict[str, Any]) -> dict[str, object]:
    client = document["client"]
    facts: dict[str, object] = {"verdict": document["verdict"]}
    if document["verdict"] == "refuse":
        facts |= {name: document[name] for name in ("rule", "reason", "status")}
    elif "calls" in document:
        facts |= {f"call {number}": _call(call) for number, call in enumerate(document["calls"], 1)}
    elif "outcome" in document:
        facts["outcome"] = document["outcome"]
    else:
        facts |= {
            "method": ", ".join(document["methods"]),
            "class, lane": f"{document['class']}, {document['lane']}",
            "cost": plural(document["cost"], "unit"),
            "budget": "; ".join(
                f"{use['share']:.1%} of {use['units']} units in {window}"
                for window, use in document["budget"].items()
            )
            or "no limit",
            "rate": _windows(document["rate"]),
            "rate of all": _windows(document["rate_overall"]),
            "timeout": f"{document['timeout']:g} s",
            "failover": "allowed" if document["idempotent"] else "never",
        }
    if client["address"] is not None:
        counted = ""
        if client["counted_as"] != client["address"]:
            counted = f", counted as {client['counted_as']}"
        if client["trusted"]:
            counted += ", exempt"
        facts["client"] = client["address"] + counted
    if client["key"] is not None:
        facts["key"] = client["key"]
    if document["assumed"]:
        facts["assumed"] = ", ".join(f"{name}: {value}" for name, value in document["assumed"].items())
    return facts | {"policy": document["policy"]}


def _call(call: dict[str, Any]) -> str:
    if call["verdict"] == "refuse":
        return f"refuse, by the rule {call['rule']}: {call['reason']}"
    return f"allow {call['method']}, {plural(call['cost'], 'unit')}"


def _windows(rate: dict[str, int]) -> str:
    return ", ".join(f"{count} in {window}" for window, count in rate.items()) or "no limit"


def _print_replay(document: dict[str, Any]) -> None:
    evaluated = document["requests"]
    kind = document["kind"]
    period = f"{evaluated:,} of {kind}, from {document['first']} to {document['last']}"
    facts: dict[str, object] = {
        "requests": period if evaluated else f"none of {kind}",
        "against": f"{document['against']}; it agrees with the log on {document['agrees']:,} of {evaluated:,}",
        "now refused": f"{document['now_refused']:,}",
        "now allowed": f"{document['now_allowed']:,}",
        "cost": f"{document['cost_after']:,} units, was {document['cost_before']:,}",
        "clients": f"{document['clients_that_differ']:,} are treated differently",
    }
    for reason, count in document["not_judged"].items():
        facts[f"not evaluated: {count:,}"] = reason
    if document["other_kinds"]:
        facts["left out"] = f"{document['other_kinds']:,} lines of other kinds"
    if document["malformed"]:
        facts["malformed"] = f"{document['malformed']:,} lines could not be read"
    screen = output.console()
    screen.print(output.facts_table(facts))
    for title, name in (("METHOD", "methods"), ("CLIENT", "clients"), ("KEY", "keys")):
        if document[name]:
            screen.print()
            output.show(tables.tallies_listing(title, document[name]))
