"""Draws a seed's plan, and judges and formats what has happened. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from random import Random

from consistency.audits.disguises import Disguise
from consistency.audits.kind import AuditedKind
from consistency.volunteers.plan import LIAR, OPERATOR, Member

MAX_LIES = 2000
MAX_AUDIT_SHARE = 0.05
HONEST_OWNERS = 3

SUSPENDED, DEPRIORITISED, REFUSED, SERVING = "suspended", "deprioritised", "refused", "serving"
"""The liar's state at the end. `REFUSED`: the gateway has passed none of its lies on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The liar falsifies this share (`frequency`) of the calls of `forgery`. The clients of each honest volunteer all make
    one kind of its `searches`, which is the worst case for that volunteer."""

    kind: str
    seed: int
    members: tuple[Member, ...]
    software: Mapping[str, str]
    searches: Mapping[str, str]
    forgery: str
    disguise: Disguise
    frequency: float

    def __str__(self) -> str:
        nodes = (
            f"{software} {self.searches.get(name, OPERATOR)}"
            for name, software in self.software.items()
            if name != LIAR
        )
        return f"{self.kind} {self.seed}: {self.forgery} as {self.disguise}, {self.frequency:.0%} ({', '.join(nodes)})"


def draw_plan(name: str, kind: type[AuditedKind], seed: int) -> Plan:
    """Any 14 consecutive seeds have every disguise. In every third, both own nodes have the same software."""
    random = Random(f"audits {name} {seed}")
    # IOTA's clients do not ignore the case of names, and only JSON-RPC has an envelope.
    unfit = {"evm": (), "rebased": (Disguise.CASE,)}.get(name, (Disguise.DUPLICATE, Disguise.LIST))
    disguises = [each for each in Disguise if each not in unfit]
    own = [Member(f"{OPERATOR}-{number}", OPERATOR) for number in (1, 2)]
    honest = [Member(f"honest-{number}", f"honest-{number}") for number in range(1, HONEST_OWNERS + 1)]
    software = {each.name: random.choice(kind.honest_software) for each in (*own, *honest)}
    if seed % 3 == 0:
        software |= dict.fromkeys(
            (each.name for each in own), kind.honest_software[seed // 3 % len(kind.honest_software)]
        )
    # Where the own nodes are pruned, lookups go to the established owners only, and a newcomer could not lie.
    is_on_probation = seed % 4 == 0 and any(software[each.name] != "pruned-geth" for each in own)
    return Plan(
        kind=name,
        seed=seed,
        members=(*own, *honest, Member(LIAR, LIAR, is_on_probation=is_on_probation)),
        software=software | {LIAR: kind.honest_software[0]},
        searches={
            each.name: kind.searches[(seed + 2 * index) % len(kind.searches)]
            for index, each in enumerate(honest)
        },
        forgery=kind.forgeries[seed % len(kind.forgeries)],
        disguise=disguises[seed % len(disguises)],
        frequency=random.choice((1.0, 1.0, 0.3, 0.1)),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The `liar` has told `lies`. `punished` describes what has happened to honest nodes. Of the `calls` that have reached
    third parties, `honest_calls` went to honest ones. `audits` are calls to trusted nodes."""

    plan: Plan
    liar: str
    lies: int
    punished: Sequence[str]
    calls: int
    honest_calls: int
    audits: int
    outcomes: Mapping[str, int]

    def failures(self) -> Iterator[str]:
        yield from self.punished
        if self.liar == SERVING or (self.liar != REFUSED and self.lies > MAX_LIES):
            yield "the liar is not caught in time"

    def __str__(self) -> str:
        failures = list(self.failures())
        head = f"{'FAIL' if failures else 'ok  '} {self.plan}; {self.liar} after {self.lies} lies"
        outcomes = ", ".join(f"{count} {outcome}" for outcome, count in sorted(self.outcomes.items()))
        return "\n     ".join((head, f"audits: {outcomes}", *failures))


def audit_share(verdicts: Sequence[Verdict]) -> float:
    return sum(each.audits for each in verdicts) / max(1, sum(each.calls for each in verdicts))


def total_failures(verdicts: Sequence[Verdict]) -> Iterator[str]:
    if not 0 < audit_share(verdicts) <= MAX_AUDIT_SHARE:
        yield "the cost of audits"


def table_rows(verdicts: Sequence[Verdict]) -> dict[str, str]:
    lies = sorted(each.lies for each in verdicts if each.liar != REFUSED) or [0]
    return {
        "Seeds": str(len(verdicts)),
        "  failed": str(sum(any(each.failures()) for each in verdicts)),
        "Calls that search honest nodes": f"{sum(each.honest_calls for each in verdicts):,}",
        "Honest nodes punished": str(sum(len(each.punished) for each in verdicts)),
        **{
            f"Liars {state}": str(sum(each.liar == state for each in verdicts))
            for state in (SUSPENDED, DEPRIORITISED, REFUSED, SERVING)
        },
        "Lies until then, median": f"{lies[len(lies) // 2]:,}",
        "  worst seed": f"{lies[-1]:,}",
        "Own nodes: audits / third parties' calls": f"{audit_share(verdicts):.1%}",
    }
