"""Audit output: JSON, SARIF and the exit code. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from nodegate.errors import Fault, Unavailable
from nodegate.host.doctor.facts import Result, State
from nodegate.host.doctor.run import Audit
from nodegate.host.rules import RULES, Rule, Severity

OK = 0
WARNING = 1
CRITICAL = 2
UNKNOWN = 3
"""The Nagios exit code for a result that could not be determined. If a whole host could not be audited, the exit code
is 4 instead."""

SARIF = "https://json.schemastore.org/sarif-2.1.0.json"
_LEVELS = {Severity.INFO: "note", Severity.WARNING: "warning", Severity.CRITICAL: "error"}


def exit_code(audits: Iterable[Audit]) -> int:
    """Return the exit code for all audits. Silenced results and failures of severity `info` are ignored.

    The first that applies wins: 2 (critical failure), 4 (host not audited), 1 (warning), 3 (unknown result), 0."""
    found = list(audits)
    counted = [result for audit in found for result in audit.results if result.silenced is None]
    broken = {result.rule.severity for result in counted if result.state is State.FAIL}
    if Severity.CRITICAL in broken:
        return CRITICAL
    if any(audit.error is not None for audit in found):
        return Unavailable.exit_code
    if Severity.WARNING in broken:
        return WARNING
    if any(result.state is State.UNKNOWN for result in counted):
        return UNKNOWN
    return OK


def counts(audit: Audit) -> dict[str, int]:
    """Count results by state; silenced ones count only as silenced."""
    found = [result.state.value if result.silenced is None else "silenced" for result in audit.results]
    return {name: found.count(name) for name in ("pass", "fail", "unknown", "silenced")}


def json_document(audits: Sequence[Audit], expired: Sequence[Fault]) -> dict[str, Any]:
    return {
        "exit_code": exit_code(audits),
        "hosts": [
            {
                "host": audit.host,
                "system": audit.system,
                "error": None if audit.error is None else str(audit.error),
                "seconds": round(audit.seconds, 2),
                "counts": counts(audit),
                "results": [_result(result) for result in audit.results],
            }
            for audit in audits
        ],
        "expired_silences": [str(fault) for fault in expired],
    }


def _result(result: Result) -> dict[str, Any]:
    return {
        "rule": result.rule.id,
        "severity": result.rule.severity.value,
        "state": result.state.value,
        "title": result.rule.title,
        "reason": result.text,
        "why": result.rule.why,
        "mend": result.rule.mend,
        "silenced": result.silenced,
    }


def sarif_document(audits: Sequence[Audit], *, version: str) -> dict[str, Any]:
    """SARIF 2.1.0: one run, rules in its driver, hosts as logical locations, unaudited hosts as notifications."""
    index = {rule.id: position for position, rule in enumerate(RULES)}
    failed = [audit for audit in audits if audit.error is not None]
    invocation: dict[str, Any] = {"executionSuccessful": not failed}
    if failed:
        invocation["toolExecutionNotifications"] = [
            {"level": "error", "message": {"text": f"{audit.host}: {audit.error}"}} for audit in failed
        ]
    return {
        "$schema": SARIF,
        "version": "2.1.0",
        "runs": [
            {
                "tool": {
                    "driver": {
                        "name": "nodegate doctor",
                        "version": version,
                        "rules": [_sarif_rule(rule) for rule in RULES],
                    }
                },
                "invocations": [invocation],
                "results": [
                    _sarif_result(audit.host, result, index[result.rule.id])
                    for audit in audits
                    for result in audit.results
                ],
            }
        ],
    }


def _sarif_rule(rule: Rule) -> dict[str, Any]:
    return {
        "id": rule.id,
        "shortDescription": {"text": rule.title},
        "fullDescription": {"text": rule.why},
        "help": {"text": rule.mend},
        "defaultConfiguration": {"level": _LEVELS[rule.severity]},
        "properties": {"source": rule.source},
    }


def _sarif_result(host: str, result: Result, index: int) -> dict[str, Any]:
    """Convert a rule's result to SARIF. Only a failure may have a `level` other than `none` (SARIF 3.27.10)."""
    result_kind = "review" if result.state is State.UNKNOWN else result.state.value
    level = "none"
    if result.state is State.FAIL:
        level = _LEVELS[result.rule.severity]
    document: dict[str, Any] = {
        "ruleId": result.rule.id,
        "ruleIndex": index,
        "kind": result_kind,
        "level": level,
        "message": {"text": f"{result.rule.title}: {result.text}"},
        "locations": [{"logicalLocations": [{"name": host, "fullyQualifiedName": host, "kind": "resource"}]}],
        "partialFingerprints": {"hostAndRule/v1": f"{host}/{result.rule.id}"},
    }
    if result.silenced is not None:
        reason = {"kind": "external", "status": "accepted", "justification": result.silenced}
        document["suppressions"] = [reason]
    return document
