"""Single-node health rules: checks of one probe's result that need no comparison with other nodes.

A rule is enabled by its criterion, such as `min_peers`. A node that does not report the value which an enabled rule
needs, such as its peer count, fails that rule. Three values may be missing, because whole kinds cannot report them:

- `claimed_tip`: most EVM nodes report a tip only while syncing, so their lag is measured against the pool instead.
- `syncing`: no criterion requires it.
- `height`, for `max_stall`: kinds without heights cannot stall.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields, replace
from typing import NamedTuple

from nodegate.health.formats import (
    format_age,
    format_chain,
    format_heights,
    format_number,
    format_seconds,
    listed,
    parse_version,
    plain,
    quoted,
)
from nodegate.model import Criteria, Instant, Reading, Seconds, Status
from nodegate.model.health import HEAD_AGE
from nodegate.settings.pools import PoolSettings

CHAIN = "chain"
"""The name of the rule against nodes on the wrong chain. It marks a node down immediately, because wrong data is worse
than no response."""

EXPECTED = "expected"

MAX_HEIGHT = 2**63 - 1
"""The greatest valid block height. Heights fit into 64 bits on every known chain; a larger one is a broken or hostile
response."""

MAX_CLOCK_SKEW = Seconds(60.0)
"""Seconds by which a block's timestamp may be ahead of this machine's clock before one of the clocks must be wrong."""

SYNCING = "syncing"
"""The name of the health rule that marks a node down for reporting that it is syncing. A pool's criteria may exempt a
node that nevertheless keeps up with the chain."""

FRESH_HEAD_AGE = Seconds(60.0)
"""The age in seconds up to which a node's latest block counts as current, unless `max_head_age` is set."""

FRESH_GENESIS_AGE = Seconds(86_400.0)
"""The age in seconds up to which a genesis block counts as a current head. A development chain may idle there for
hours, while real networks began years ago."""

HALTED_HEAD_AGE = Seconds(240.0)
"""A node that reports itself unhealthy is only degraded, instead of down, if its latest block is older than this many
seconds. A halt of the whole network may then be the cause.

Every HORNET node reports itself unhealthy after five minutes without a milestone. This limit is a minute shorter, to
allow for clock skew.
"""

SYNCING_HEAD_AGE = Seconds(600.0)
"""The age in seconds from which an outdated latest block is reported as "syncing". IOTA Rebased nodes give no other
sign that they are syncing."""

POW_FEATURE = "RemotePOW"
"""IRI's name for remote proof of work in `features` (API.java of IRI ≥ 1.5.6)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A problem that a health rule has found with a node."""

    severity: Status
    """The status that the problem indicates: DEGRADED or DOWN."""
    text: str
    rule: str
    lag: int = 0
    """The number of blocks that the node is behind; 0 unless the finding is about lag."""


def down(rule: str, text: str) -> Finding:
    return Finding(severity=Status.DOWN, text=text, rule=rule)


def degraded(rule: str, text: str) -> Finding:
    return Finding(severity=Status.DEGRADED, text=text, rule=rule)


def lagging(lag: int, criteria: Criteria, suffix: str = "", severity: Status = Status.DOWN) -> Finding:
    """Build the finding for a node that is `lag` blocks behind.

    - `suffix`: the words after "behind", such as " the pool"; empty if the node is behind its own reported tip.
    """
    text = f"{format_heights(lag, criteria.unit)} behind{suffix} (limit {criteria.max_lag})"
    return Finding(severity=severity, text=text, rule="lag", lag=lag)


def format_reasons(findings: Sequence[Finding]) -> tuple[str, ...]:
    """Return the message of each of a node's health problems. Syncing and the largest lag are merged into one:
    `syncing, 40 blocks behind (limit 8)`."""
    lags = sorted((each for each in findings if each.lag), key=lambda each: (-each.lag, len(each.text)))
    merged = [*(each for each in findings if each.rule == SYNCING), *lags[:1]]
    merged_text = ", ".join(each.text for each in merged)
    reasons = []
    for finding in findings:
        if finding.lag or finding in merged:
            reasons.append(merged_text)
        else:
            reasons.append(finding.text)
    return tuple(dict.fromkeys(reasons))


def assess(
    reading: Reading, criteria: Criteria, *, now: Instant, latency: Seconds | None, is_advancing: bool = False
) -> tuple[Finding, ...]:
    """Apply the single-node health rules to one probe's result, and return the problems found, most severe first.

    - `now`: the time of the probe.
    - `latency`: the round-trip time of the probe's first request.
    - `is_advancing`: whether the node's height has risen since the previous probe.
    """
    facts = RuleInput(reading, criteria, now, latency, is_advancing)
    rules = (_latency,) if reading.transactions_only else RULES
    return tuple(finding for rule in rules if (finding := rule(facts)) is not None)


def sync_progress(reading: Reading, criteria: Criteria, *, now: Instant) -> str:
    """Describe how far a node is behind according to its own probe result. Return an empty string if it seems
    current."""
    if reading.height is None:
        return ""
    facts = RuleInput(reading, criteria, now, None, is_advancing=False)
    findings = filter(None, (_syncing(facts), _own_lag(facts), _head_age(facts)))
    return "; ".join(format_reasons([each for each in findings if each.severity is Status.DOWN]))


def criteria_of(defaults: Criteria, pool: PoolSettings) -> Criteria:
    """Return the kind's default health criteria, overridden field by field with the pool's settings.

    A `max_lag` in the settings is a fixed number of blocks, so it turns off the kind's lag limit in seconds.
    """
    overrides = {name: value for name in _SETTABLE if (value := getattr(pool, name)) is not None}
    if pool.max_lag is not None:
        overrides["lag_seconds"] = None
    return replace(defaults, **overrides) if overrides else defaults


_SETTABLE = PoolSettings.model_fields.keys() & {each.name for each in fields(Criteria)}


def plausible_height(height: int | None) -> int | None:
    if height is not None and 0 <= height <= MAX_HEIGHT:
        return height
    return None


class RuleInput(NamedTuple):
    """The input of a single-node health rule: one probe's result, and the criteria that it must meet."""

    reading: Reading
    criteria: Criteria
    now: Instant
    latency: Seconds | None
    is_advancing: bool


def _expected(facts: RuleInput) -> Finding | None:
    if facts.reading.expected:
        return None
    return down(EXPECTED, plain(facts.reading.note) or "unexpected response")


def _plausible(facts: RuleInput) -> Finding | None:
    for name, value in (("height", facts.reading.height), ("tip", facts.reading.claimed_tip)):
        if value is not None and not 0 <= value <= MAX_HEIGHT:
            return down("height", f"invalid {name}: {format_number(value)}")
    return None


def _syncing(facts: RuleInput) -> Finding | None:
    """Mark a node down if it reports that it is syncing. The criteria may exempt a node that is near its reported tip,
    or whose latest block is fresh."""
    if not facts.reading.syncing:
        return None
    if facts.criteria.may_serve_while_syncing and (_is_near_its_tip(facts) or _is_fresh(facts)):
        return None
    return down(SYNCING, "syncing")


def _healthy(facts: RuleInput) -> Finding | None:
    """Return a finding if the node reports itself unhealthy.

    The node is normally marked down. If its latest block is old, it is only degraded, because the whole network may
    have halted. The comparison with its pool's height still marks it down if it is the only one that has stalled.
    """
    if facts.reading.healthy is not False:
        return None
    head = facts.reading.head_time
    if head is None or facts.now - head < HALTED_HEAD_AGE:
        return down("healthy", "reports that it is not healthy")
    age = format_seconds(facts.now - head)
    return degraded("healthy", f"reports that it is not healthy; latest block is {age} old")


def _is_near_its_tip(facts: RuleInput) -> bool:
    height = facts.reading.height
    tip = facts.reading.claimed_tip
    limit = facts.criteria.max_lag
    return height is not None and tip is not None and limit is not None and 0 < tip - height <= limit


def _is_fresh(facts: RuleInput) -> bool:
    head = facts.reading.head_time
    limit = facts.criteria.max_head_age or FRESH_HEAD_AGE
    if facts.reading.height == 0:
        limit = FRESH_GENESIS_AGE
    return head is not None and -MAX_CLOCK_SKEW <= facts.now - head <= limit


def _own_lag(facts: RuleInput) -> Finding | None:
    limit = facts.criteria.max_lag
    height = facts.reading.height
    tip = facts.reading.claimed_tip
    if limit is None:
        return None
    if height is None:
        return _unreported("lag", "its height", "max_lag")
    if tip is None or tip - height <= limit:
        return None
    return lagging(tip - height, facts.criteria)


def _peers(facts: RuleInput) -> Finding | None:
    minimum = facts.criteria.min_peers
    peers = facts.reading.peers
    if minimum is None:
        return None
    if peers is None:
        return _unreported("peers", "its peer count", "min_peers")
    if peers >= minimum:
        return None
    return down("peers", f"peer count {format_number(peers)} (minimum {format_number(minimum)})")


def _version(facts: RuleInput) -> Finding | None:
    wanted = facts.criteria.min_version
    version = facts.reading.version
    if wanted is None:
        return None
    if version is None:
        return _unreported("version", "its version", "min_version")
    minimum = parse_version(wanted)
    actual = parse_version(version)
    if minimum is None:
        return down(
            "version", f"min_version {quoted(wanted)} is not a version such as 1.8.6: correct the setting"
        )
    if actual is None:
        return down("version", f"version {quoted(version)} cannot be compared (minimum {wanted})")
    if actual >= minimum:
        return None
    return down("version", f"version {quoted(version)} is too old (minimum {wanted})")


def _app(facts: RuleInput) -> Finding | None:
    wanted = facts.criteria.app
    app = facts.reading.app
    if wanted is None:
        return None
    if app is None:
        return _unreported("app", "its software", "app")
    if app.casefold() == wanted.casefold():
        return None
    return down("app", f"is {quoted(app)}, not {quoted(wanted)}")


def _chain(facts: RuleInput) -> Finding | None:
    wanted = facts.criteria.chain
    chain = facts.reading.chain
    if wanted is None or chain == wanted:
        return None
    if chain is None:
        return _unreported(CHAIN, "its chain", "chain")
    names = facts.criteria.chain_names
    return down(CHAIN, f"on the wrong chain: {format_chain(chain, names)}, not {format_chain(wanted, names)}")


def _head_age(facts: RuleInput) -> Finding | None:
    limit = facts.criteria.max_head_age
    head = facts.reading.head_time
    if limit is None:
        return _idle_head(facts)
    if head is None:
        return _unreported(HEAD_AGE, "the time of its latest block", "max_head_age")
    age = facts.now - head
    if age > max(limit, SYNCING_HEAD_AGE) and facts.reading.height is not None:
        state = "syncing" if facts.is_advancing else "syncing or stalled"
        position = f"{facts.criteria.unit} {format_number(facts.reading.height)}"
        return down(
            HEAD_AGE, f"{state} at {position}, {format_age(age)} behind (limit {format_seconds(limit)})"
        )
    # The comparison is negated so that an age of NaN fails the check.
    if not age <= limit:
        return down(HEAD_AGE, f"latest block is {format_seconds(age)} old (limit {format_seconds(limit)})")
    if age < -MAX_CLOCK_SKEW:
        return degraded(HEAD_AGE, f"latest block is {format_seconds(-age)} in the future: clock skew")
    return None


def _idle_head(facts: RuleInput) -> Finding | None:
    """Degrade a node whose latest block is older than its software's usual idle time, in a pool without `max_head_age`.

    The node is not marked down, because its chain may just be idle.
    """
    limit = facts.reading.rested
    head = facts.reading.head_time
    if limit is None or head is None or facts.reading.height == 0 or facts.now - head <= limit:
        return None
    return degraded(
        HEAD_AGE, f"latest block is {format_seconds(facts.now - head)} old: node or chain stalled"
    )


def _pow(facts: RuleInput) -> Finding | None:
    if not facts.criteria.require_pow:
        return None
    if facts.reading.features is None:
        return _unreported("pow", "whether it offers proof of work", "require_pow")
    if POW_FEATURE in facts.reading.features:
        return None
    return down("pow", "does not offer proof of work")


def _latency(facts: RuleInput) -> Finding | None:
    limit = facts.criteria.max_latency
    latency = facts.latency
    if limit is None:
        return None
    if latency is None:
        return degraded("latency", "latency not measured (required by max_latency)")
    if latency <= limit:
        return None
    return degraded("latency", f"latency {format_seconds(latency)} (limit {format_seconds(limit)})")


def _exposed(facts: RuleInput) -> Finding | None:
    """Degrade a node that exposes dangerous commands to the public.

    The firewall blocks the commands for nodegate's clients, so the node may serve. But anyone who finds its address can
    stall or control it, so other nodes are preferred.
    """
    if not facts.reading.exposed:
        return None
    return degraded("exposed", f"commands exposed to the public: {listed(facts.reading.exposed)}")


def _unreported(rule: str, what: str, criterion: str) -> Finding:
    return down(rule, f"does not report {what} (required by {criterion})")


RULES: tuple[Callable[[RuleInput], Finding | None], ...] = (
    _chain,
    _expected,
    _plausible,
    _syncing,
    _own_lag,
    _healthy,
    _head_age,
    _peers,
    _version,
    _app,
    _pow,
    _latency,
    _exposed,
)
"""All single-node health rules, most severe first: a display with room for one reason shows the first finding."""
