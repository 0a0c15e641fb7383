"""`nodegate check`: probes one node once, with the exit codes of a Nagios or Consul check.

Exit 0 passing, 1 warning (degraded), 2 critical, 3 if the check itself failed (wrong usage, a local error).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from enum import IntEnum
from pathlib import Path
from typing import Annotated, Any

import typer
from typer import Argument, Option

from nodegate.base.documents import load
from nodegate.base.kind_files import KindFiles
from nodegate.base.plugins import package_of, unknown_kind_message
from nodegate.cli.shared.kinds import use_checked_kinds
from nodegate.daemon.clock import SteadyClock
from nodegate.errors import Malformed, NodegateError
from nodegate.health.rules import assess, format_reasons
from nodegate.kinds import PACKAGE, adapter_of, adapters, conventions_of, option_faults
from nodegate.kinds.detect import candidates, is_node, typed_node
from nodegate.kinds.files.abilities import Ability, abilities_of
from nodegate.kinds.files.adapter import FileKind, InspectedValue
from nodegate.kinds.policies import load_policy
from nodegate.kinds.reads import comparison_note
from nodegate.model import (
    INDEXES_FEATURE,
    Criteria,
    Failure,
    Node,
    Observation,
    Reading,
    Scalar,
    Seconds,
    Status,
)
from nodegate.nodes.probe import second_api
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.probe.inspection import inspect_node
from nodegate.nodes.probe.once import probe_once, with_exact_history
from nodegate.nodes.probe.target import Target
from nodegate.planner.upstream import at_verified_url
from nodegate.settings.checks import checked_node_url
from nodegate.settings.nodes import options_without_key
from nodegate.settings.sections import ProbeSettings
from nodegate.views.state_index import state_index_advice

# Consul keeps 4 KB of a check's output, Nagios one line of it.
MAX_LINE_CHARS = 1000
MIN_GRPC_TIMEOUT = 0.5


class Result(IntEnum):
    """Exit codes, with Consul's names (Nagios: OK, WARNING, CRITICAL, UNKNOWN)."""

    PASSING = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckReport:
    node: Node
    result: Result
    reasons: tuple[str, ...]
    observation: Observation
    values: tuple[InspectedValue, ...] = ()
    abilities: tuple[Ability, ...] = ()
    grpc_port: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CriteriaOptions:
    """The options of `nodegate check` that override a node's health thresholds. Each field overrides the field of
    `Criteria` with the same name."""

    min_peers: Annotated[
        int | None, Option("-n", "--min-neighbours", min=0, help="Minimum number of peers (neighbours).")
    ] = None
    min_version: Annotated[
        str | None, Option("-m", "--min-version", help="Minimum version of the node software.")
    ] = None
    max_lag: Annotated[int | None, Option(min=0, help="Maximum lag, in blocks or milestones.")] = None
    max_latency: Annotated[
        float | None,
        Option("-w", "--max-latency", min=0.001, help="Response time above which the result is a warning."),
    ] = None
    max_head_age: Annotated[
        float | None, Option(min=0.001, help="Maximum age of the node's latest block.")
    ] = None
    app: Annotated[
        str | None, Option("-r", "--app", metavar="NAME", help="Name that the node software must report.")
    ] = None
    chain: Annotated[
        str | None,
        Option(
            help="Chain that the node must be on: a decimal chain ID, a network name or a coordinator address."
        ),
    ] = None
    require_pow: Annotated[bool, Option("-p", "--pow", help="Require the node to offer proof of work.")] = (
        False
    )

    def apply_to(self, defaults: Criteria) -> Criteria:
        given = (
            (name, value) for name, value in asdict(self).items() if value is not None and value is not False
        )
        return replace(defaults, **dict(given))


def check(
    url: Annotated[str, Argument(help="URL of the node's API, such as http://192.0.2.1:8545.")],
    *,
    kind: Annotated[str | None, Option(help="Kind of node, such as evm (default: detected).")] = None,
    kind_file: Annotated[
        Path | None,
        Option(metavar="FILE", help="Kind file to validate and try, instead of --kind. Implies --verbose."),
    ] = None,
    verbose: Annotated[
        bool,
        Option("--verbose", "-v", help="Try every read of the node's kind file, and list its abilities."),
    ] = False,
    timeout: Annotated[
        float, Option("-t", "--timeout", min=0.05, max=300, help="Timeout for the whole probe.")
    ] = 5.0,
    wanted: CriteriaOptions,
    ignore_limits: Annotated[
        bool, Option("-i", "--ignore-limits", help="Do not test whether administrative methods are exposed.")
    ] = False,
    insecure: Annotated[bool, Option("-k", "--insecure", help="Do not verify the TLS certificate.")] = False,
    option: Annotated[
        list[str] | None,
        Option(
            "-o",
            "--option",
            metavar="KEY=VALUE",
            help="Option for this kind of node, such as path=/health. Repeatable.",
        ),
    ] = None,
    as_json: Annotated[bool, Option("--json", help="Print JSON.")] = False,
) -> None:
    """Check one node's health, without a gateway.

    The exit codes suit Nagios and Consul: 0 passing, 1 warning, 2 critical, 3 usage error.
    """
    if kind_file is not None:
        if kind is not None:
            raise typer.BadParameter(
                "the file's name is the kind; leave out --kind", param_hint="--kind-file"
            )
        kind = kind_file.stem
        use_checked_kinds(KindFiles(documents={kind: load(kind_file)}))
    given = _parse_options(option or ())
    nodes = _candidate_nodes(
        url, kind, given, insecure=insecure, pow_=wanted.require_pow, limits=not ignore_limits
    )
    try:
        report = asyncio.run(_check(nodes, wanted, timeout, detect_kind=kind is None))
        if verbose or kind_file is not None:
            report = asyncio.run(_with_values(report, timeout))
    except Exception as error:  # exit code 1, Python's own for a crash, would be read as a warning
        message = str(error)
        if not isinstance(error, NodegateError):
            package = package_of(kind or "") or PACKAGE
            message = f"a bug in the package {package}: {type(error).__name__}: {error}"
        typer.echo(_line(f"UNKNOWN - the check itself failed: {message}"))
        raise typer.Exit(Result.UNKNOWN) from error
    found = ""
    if kind is None and report.node.kind:
        found = f"; found to be {report.node.kind} at {report.node.url}"
    if report.grpc_port is not None:
        found += f", with gRPC on port {report.grpc_port}"
    # Detection found no node, so report the URL that the user typed instead of a guessed one.
    if not report.node.kind:
        report = replace(report, node=replace(report.node, url=typed_node(url).url))
    if as_json:
        typer.echo(json.dumps(_document(report)))
    else:
        typer.echo("\n".join(map(_line, [_format_report(report) + found, *_details(report)])))
    raise typer.Exit(report.result)


async def _check(
    nodes: Sequence[Node], wanted: CriteriaOptions, timeout: float, *, detect_kind: bool
) -> CheckReport:
    """Probe a node and evaluate its health. With `detect_kind`, `nodes` are guesses at its kind and URL, and the guess
    that responds is evaluated. Otherwise `nodes` has one element."""
    settings = ProbeSettings(timeout=timeout)
    clock = SteadyClock()
    started = clock.now()
    if detect_kind:
        node, observation = await detect(nodes, settings, clock)
    else:
        node = nodes[0]
        observation = await probe_once(adapter_of(node.kind), node, settings, clock)
    observation = await with_exact_history(observation, node, settings, clock)
    reading = observation.outcome
    reasons: tuple[str, ...]
    if isinstance(reading, Failure):
        result = Result.CRITICAL
        reasons = (reading.text,)
    elif detect_kind and not is_node(reading):
        message = "an HTTP service responds, but is not a known kind of node; --kind http checks only HTTP"
        result = Result.WARNING
        reasons = (message,)
    else:
        criteria = wanted.apply_to(adapter_of(node.kind).criteria)
        findings = assess(reading, criteria, now=observation.at, latency=observation.latency)
        is_down = any(finding.severity is Status.DOWN for finding in findings)
        if is_down:
            result = Result.CRITICAL
        elif findings:
            result = Result.WARNING
        else:
            result = Result.PASSING
        reasons = format_reasons(findings)
    report = CheckReport(node=node, result=result, reasons=reasons, observation=observation)
    if not detect_kind or isinstance(reading, Failure):
        return report
    # Give the gRPC probe at least MIN_GRPC_TIMEOUT, because kind detection may have used up the timeout on a URL that
    # never responded.
    left = min(second_api.TIMEOUT, max(MIN_GRPC_TIMEOUT, timeout - (clock.now() - started)))
    return replace(report, grpc_port=await second_api.find_grpc(node, reading.chain, clock, timeout=left))


async def _with_values(report: CheckReport, timeout: float) -> CheckReport:
    """If the node's kind is defined in a kind file, read each value that the file describes from the node, and add the
    results to `report`. A required value that cannot be read makes the report critical, even if only fork detection
    needs that value."""
    adapter = adapters().get(report.node.kind)
    # A latency of None means that the node did not respond.
    if not isinstance(adapter, FileKind) or report.observation.latency is None:
        return report
    target = Target.of(at_verified_url(report.node, report.observation))
    values = await inspect_node(adapter, report.node, target, ProbeSettings(timeout=timeout))
    faults = tuple(str(each.fault) for each in values if each.fault is not None and not each.optional)
    if faults and report.result is not Result.CRITICAL:
        report = replace(report, result=Result.CRITICAL, reasons=(*faults, *report.reasons))
    abilities = abilities_of(adapter.probe, load_policy(adapter.kind).policy)
    return replace(report, values=values, abilities=abilities)


def _candidate_nodes(
    url: str, kind: str | None, options: Mapping[str, Scalar], *, insecure: bool, pow_: bool, limits: bool
) -> Sequence[Node]:
    """Build the node to check from the command line. If `kind` is None, return one node for each kind and URL that
    detection should try. Raises typer.BadParameter."""
    known = adapters()
    if kind is not None and kind not in known:
        raise typer.BadParameter(unknown_kind_message(kind, known), param_hint="--kind")
    if pow_:
        known = {
            name: adapter for name, adapter in known.items() if conventions_of(name).proof_of_work is not None
        }
        if kind is not None and kind not in known:
            raise typer.BadParameter(f"kind {kind} has no proof of work", param_hint="-p")

    def all_options(kind: str) -> Mapping[str, Scalar]:
        """The probe options for `kind`: those that the flags imply, overridden by those given with -o."""
        return {
            **(conventions_of(kind).examination if limits else {}),
            **(conventions_of(kind).proof_of_work or {} if pow_ else {}),
            **options,
        }

    try:
        if kind is None:
            return candidates(url, kinds=known, tls_verify=not insecure, options=all_options)
        given = typed_node(url)
        checked = checked_node_url(given.url)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="URL") from error
    node = replace(
        given,
        id="check",
        url=checked,
        kind=kind,
        tls_verify=not insecure,
        options=options_without_key(all_options(kind), given.key),
    )
    try:
        faults = option_faults(known[kind], node)
    except Malformed as error:
        raise typer.BadParameter(str(error), param_hint="--kind") from error
    if faults:
        raise typer.BadParameter("; ".join(faults), param_hint="-o")
    return (node,)


def _parse_options(pairs: list[str] | tuple[()]) -> Mapping[str, Scalar]:
    """Parse KEY=VALUE pairs; true, false and integers are typed as in nodegate.toml."""
    options: dict[str, Scalar] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise typer.BadParameter(f"{pair!r} is not KEY=VALUE", param_hint="-o")
        if value in {"true", "false"}:
            options[key] = value == "true"
        elif value.isascii() and value.isdigit() and len(value) < 16:
            options[key] = int(value)
        else:
            options[key] = value
    return options


def _format_report(report: CheckReport) -> str:
    label = {Result.PASSING: "OK"}.get(report.result, report.result.name)
    reading = report.observation.outcome
    facts = ""
    if isinstance(reading, Reading):
        facts = ", ".join(_facts(reading, report.observation.latency))
    if not report.reasons:
        return f"{label} - {facts}"
    reasons = "; ".join(report.reasons)
    if facts:
        return f"{label} - {reasons} ({facts})"
    return f"{label} - {report.node.url}: {reasons}"


def _details(report: CheckReport) -> list[str]:
    reading = report.observation.reading or Reading()
    compared = filter(None, [comparison_note(report.node.kind, reading.app, reading.version)])
    if not report.abilities:
        return [*state_index_advice(reading.has_state_index, reading.features), *compared]
    values = map(_format_value, report.values)
    return [*values, "Abilities:", *map(_format_ability, report.abilities), *compared]


def _format_value(read: InspectedValue) -> str:
    if read.fault is not None:
        if read.optional:
            text = f"not reported: {read.fault.message}"
        else:
            text = f"ERROR {read.fault}"
    elif read.key == "time":
        text = datetime.fromtimestamp(read.value, UTC).isoformat(timespec="seconds")
    else:
        text = json.dumps(read.value, ensure_ascii=False).strip('"')
    if read.warning:
        text += f" ({read.warning})"
    return f"  {read.key:<15} {text}"


def _format_ability(ability: Ability) -> str:
    state = f"no, needs {ability.needs}" if ability.needs else "yes"
    return f"  {ability.name:<25} {state}"


def _facts(reading: Reading, latency: Seconds | None) -> list[str]:
    facts = [" ".join(part for part in (reading.app, reading.version) if part)]
    if reading.height is not None:
        tip = ""
        if reading.claimed_tip is not None:
            tip = f" of {reading.claimed_tip}"
        facts.append(f"height {reading.height}{tip}")
    if reading.peers is not None:
        facts.append(f"{reading.peers} peers")
    facts += _history(reading)
    if latency is not None:
        facts.append(f"{latency * 1000:.0f} ms")
    return [fact for fact in facts if fact]


def _history(reading: Reading) -> list[str]:
    """Phrases that describe how much history the node keeps, such as "objects since 100".

    Only nodes that store old versions of objects, such as IOTA's, get any. The output for other kinds stays unchanged,
    because monitoring systems read it.
    """
    if reading.first_object is None:
        return []
    starts = {
        "checkpoints": reading.first_block,
        "objects": reading.first_object,
        "indexes": reading.first_indexed,
    }
    bound = " or earlier" if reading.may_have_more else ""
    facts = [f"{name} since {first}{bound}" for name, first in starts.items() if first]
    if reading.features is not None and INDEXES_FEATURE not in reading.features:
        facts.append("no indexes")
    elif reading.has_state_index is False:
        facts.append("incomplete state index")
    return facts or ["full history"]


def _line(text: str) -> str:
    """Format one line for a monitoring system: no control characters, and no `|` (Nagios performance data)."""
    clean = "".join(character if character.isprintable() else " " for character in text).replace("|", "/")
    if len(clean) <= MAX_LINE_CHARS:
        return clean
    return f"{clean[: MAX_LINE_CHARS - 1]}…"


def _document(report: CheckReport) -> dict[str, Any]:
    observation = report.observation
    outcome = report.observation.outcome
    names = (
        "app",
        "version",
        "software_version",
        "chain",
        "height",
        "claimed_tip",
        "lag",
        "peers",
        "exposed",
        "features",
        "first_block",
        "first_object",
        "first_indexed",
        "has_state_index",
    )
    reported = {name: getattr(outcome, name, None) for name in names}
    height = reported["height"]
    tip = reported["claimed_tip"]
    return {
        "url": report.node.url,
        "kind": report.node.kind,
        "result": report.result.name.lower(),
        "exit_code": int(report.result),
        "reasons": list(report.reasons),
        "failure": outcome.kind.value if isinstance(outcome, Failure) else None,
        "address": observation.address,
        "duration_ms": round(observation.duration * 1000, 1),
        "latency_ms": None if observation.latency is None else round(observation.latency * 1000, 1),
        **reported,
        "exposed": reported["exposed"] or (),
        # The key is `software_version`, as in other JSON about nodes, where `version` is the registry record's version.
        "software_version": reported["version"],
        "lag": None if height is None or tip is None else tip - height,
        **({"grpc_port": report.grpc_port} if report.grpc_port else {}),
        **({"reads": list(map(asdict, report.values))} if report.values else {}),
        **({"abilities": list(map(asdict, report.abilities))} if report.abilities else {}),
    }
