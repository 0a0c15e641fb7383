"""A scaling provider's commands: their input and output (docs/guides/autoscaling.md, "Command interface")."""

from __future__ import annotations

import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from nodegate.base.process import programs
from nodegate.errors import Malformed, Unavailable
from nodegate.planner.scaling.values import Action, ScalingDecision, ScalingFacts
from nodegate.settings.checks import NodeUrl, Scalar

VERSION = 1
MAX_OUTPUT_BYTES = 65_536
"""Maximum output read from a command."""


class Started(BaseModel):
    """The JSON output of the operator's command that starts a node. `url` may be None only if `registers_itself` is
    true, which means that the node adds itself to the registry."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True, allow_inf_nan=False)

    url: NodeUrl | None = None
    kind: str | None = None
    weight: int = Field(100, ge=0, le=256)
    maxconn: int | None = Field(None, ge=1)
    tls_verify: bool = True
    options: dict[str, Scalar] = Field(default_factory=dict)
    registers_itself: bool = False


def request_document(
    facts: ScalingFacts, decision: ScalingDecision, *, action: Action, node: str, kind: str, url: str
) -> dict[str, Any]:
    return {
        "version": VERSION,
        "action": action.value,
        "pool": facts.pool,
        "kind": kind,
        "node": node,
        "url": url or None,
        "reason": decision.why,
        "healthy": decision.healthy,
        "wanted": decision.wanted,
        "nodes": [
            {"id": item.id, "url": item.url, "status": item.status.value, "intent": item.intent.value}
            for item in facts.members
        ],
    }


def environment(document: Mapping[str, Any], inherited: Mapping[str, str]) -> dict[str, str]:
    """The environment of a scaling command: the `inherited` variables, plus a `NODEGATE_*` variable for each main field
    of the command's JSON input, `document`."""
    keys = ("action", "pool", "kind", "node", "url", "reason")
    return {**inherited, **{f"NODEGATE_{key.upper()}": str(document[key] or "") for key in keys}}


def parse_started(output: bytes) -> Started:
    """Parse a start command's output. Raises Malformed, with a message for the provider's author."""
    if len(output) > MAX_OUTPUT_BYTES:
        raise Malformed(f"the start command wrote more than {MAX_OUTPUT_BYTES} bytes")
    try:
        started = Started.model_validate_json(output)
    except ValidationError as error:
        first = error.errors(include_url=False)[0]
        problem = first["msg"]
        if path := ".".join(str(part) for part in first["loc"]):
            problem = f"{path}: {problem}"
        raise Malformed(f"the start command's output: {problem}") from error
    if started.url is None and not started.registers_itself:
        raise Malformed("the start command's output: url is missing, and registers_itself is not true")
    return started


async def call(
    command: Sequence[str],
    *,
    environ: Mapping[str, str],
    stdin: bytes,
    timeout: float,
    limit: int,
    directory: Path,
) -> bytes:
    """Run `command`; return at most `limit` + 1 bytes of its output. Raises Unavailable, with the last line of its
    standard error, if it cannot start, fails, or exceeds `timeout` seconds. Cancelling the call terminates it."""
    ended = await programs.run(
        command,
        environ=environ,
        stdin=stdin,
        timeout=timeout,
        directory=directory,
        limit=limit + 1,
        end_by=(signal.SIGTERM, signal.SIGKILL),
    )
    if ended.code == 0:
        return ended.output
    if ended.code is None:
        how = f"took longer than {timeout:g} s"
    elif ended.code > 0:
        how = f"ended with exit code {ended.code}"
    else:
        how = f"was ended by signal {-ended.code}"
    lines = [line for line in ended.errors.decode(errors="replace").splitlines() if line.strip()]
    if lines:
        how += f": {lines[-1].strip()[:500]}"
    raise Unavailable(f"{command[0]} {how}")
