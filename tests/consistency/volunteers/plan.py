"""Draws a seed's pool and its lies. Pure."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from enum import StrEnum
from random import Random

LIAR = "liar"
OPERATOR = "own"


class Lie(StrEnum):
    AHEAD = "ahead"
    """A false height within the lag limit."""
    FAR_AHEAD = "far-ahead"
    FORK = "fork"
    LOGS = "logs"
    """A further log and its bloom bits, under the real block hash. Only on EVM."""
    INVENTED = "invented"
    """Lookups find what does not exist."""
    ALTERED = "altered"
    STATE = "state"
    NOT_FOUND = "not-found"
    CLAIMS = "claims"
    """History or features that no honest node has."""
    SUCCESS = "success"
    """A result where honest nodes return an error."""


class Shape(StrEnum):
    ONE_OWN = "one-own"
    FEW_OWN = "few-own"
    ESTABLISHED = "established"
    FIRST_DAY = "first-day"
    OWN_DIE = "own-die"
    OWN_STALL = "own-stall"


@dataclass(frozen=True, slots=True)
class Member:
    name: str
    owner: str
    is_on_probation: bool = False

    @property
    def weight(self) -> int:
        return 10 if self.is_on_probation else 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    kind: str
    seed: int
    shape: Shape
    members: tuple[Member, ...]
    lies: frozenset[Lie]
    lies_to_probes: bool = False
    frequency: float = 1.0
    """The share of the calls in which the liar lies."""
    has_real_hashes: bool = True

    def nodes_of(self, owner: str) -> frozenset[str]:
        return frozenset(each.name for each in self.members if each.owner == owner)

    def lead(self, lag_limit: int) -> int:
        """How many blocks too many the liar claims."""
        if Lie.FAR_AHEAD in self.lies:
            return 3 * lag_limit + 10
        if Lie.AHEAD in self.lies:
            return Random(self.seed).randint(1, max(1, lag_limit * 9 // 10))
        return 0

    def __str__(self) -> str:
        roles = Counter(
            each.name.partition("-")[0] + (" on probation" if each.is_on_probation else "")
            for each in self.members
        )
        pool = ", ".join(f"{count} {role}" for role, count in roles.items())
        audience = "all" if self.lies_to_probes else "clients"
        lies = f"{','.join(sorted(self.lies)) or 'no lies'} to {audience}, {self.frequency:.0%}"
        hashes = "" if self.has_real_hashes else "; other hashes"
        return f"{self.kind} {self.seed}: {self.shape} ({pool}); {lies}{hashes}"


def draw_plan(kind: str, seed: int) -> Plan:
    """Any 24 consecutive seeds have each shape with each standing and size of the liar, and every lie."""
    random = Random(f"volunteers {kind} {seed}")
    turn, position = divmod(seed - 1, len(Shape))
    shape = list(Shape)[position]
    members = _honest_members(shape, random)
    variant = (turn + position) % 4
    count = len(members) + 1 if variant % 2 else 1
    is_on_probation = variant < 2 or shape is Shape.FIRST_DAY
    members += [Member(f"{LIAR}-{index + 1}", LIAR, is_on_probation) for index in range(count)]
    possible = [lie for lie in Lie if lie is not Lie.LOGS or kind == "evm"]
    lies = {possible[seed % len(possible)], *random.sample(possible, random.randint(1, 3))}
    return Plan(
        kind=kind,
        seed=seed,
        shape=shape,
        members=tuple(members),
        lies=frozenset(lies),
        lies_to_probes=random.random() < 0.5,
        frequency=random.choice((1.0, 1.0, 0.1)),
        has_real_hashes=kind != "evm" or seed % 5 != 0,
    )


def _honest_members(shape: Shape, random: Random) -> list[Member]:
    few = random.randint(2, 3)
    own, established, new = {
        Shape.ONE_OWN: (1, random.randint(0, 2), 1),
        Shape.FEW_OWN: (few, random.randint(0, 1), 1),
        Shape.ESTABLISHED: (0, few, 0),
        Shape.FIRST_DAY: (0, 0, few),
        Shape.OWN_DIE: (few - 1, 2, 0),
        Shape.OWN_STALL: (few - 1, 2, 0),
    }[shape]
    members = [Member(f"{OPERATOR}-{index + 1}", OPERATOR) for index in range(own)]
    for index in range(established + new):
        name = f"honest-{index + 1}"
        members.append(Member(name, name, is_on_probation=index >= established))
    return members
