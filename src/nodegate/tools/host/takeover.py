"""Decides whether `nodegate install` may take over what it did not make, and words the refusal. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from nodegate.common.errors import BadDocument, Conflict, Unsafe


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacle:
    """An existing file, account or listener that blocks the installation. `name` is its path, account or address.

    `keep` and `remove` say what the owner can do. `adopt` and `give_up` describe the effects of --adopt and --give-up,
    and are empty if they do not apply."""

    name: str
    problem: str
    keep: str
    adopt: str = ""
    give_up: str = ""
    remove: str = ""
    unit: str = ""
    """The unit to stop if the obstacle is given up."""
    moves: bool = False
    """Whether giving the obstacle up moves it aside before the services start."""
    is_conflict: bool = False
    """Whether to raise Conflict instead of Unsafe. That happens only if all unresolved obstacles are conflicts."""
    is_prepared: bool = False
    """Whether the operator has prepared this for nodegate. It is then adopted, unless it is given up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answers:
    """The values of --adopt and --give-up. Those that match nothing are ignored, so a command can be repeated."""

    adopt: Sequence[str] = ()
    give_up: Sequence[str] = ()

    def adopts(self, obstacle: Obstacle) -> bool:
        if obstacle.is_prepared:
            return not self.gives_up(obstacle)
        return bool(obstacle.adopt) and _is_among(obstacle.name, self.adopt)

    def gives_up(self, obstacle: Obstacle) -> bool:
        return bool(obstacle.give_up) and _is_among(obstacle.name, self.give_up)

    def options(self) -> Iterator[str]:
        for name in self.adopt:
            yield from ("--adopt", name)
        for name in self.give_up:
            yield from ("--give-up", name)


NO_ANSWERS = Answers()


def settle(obstacles: Sequence[Obstacle], answers: Answers) -> list[Obstacle]:
    """Return the obstacles that are given up. Raises Unsafe or Conflict with all that have no answer, and BadDocument
    for contradictory answers."""
    for name in answers.adopt:
        if _is_among(name, answers.give_up):
            raise BadDocument.at("command line", f"{name} is also given to --give-up", key="--adopt")
    unanswered = [each for each in obstacles if not answers.adopts(each) and not answers.gives_up(each)]
    if not unanswered:
        return [each for each in obstacles if answers.gives_up(each)]
    lines = ["Nothing was installed. Choose one line for each of these, and repeat the command."]
    for obstacle in unanswered:
        lines += _lines(obstacle)
    error = Conflict if all(each.is_conflict for each in unanswered) else Unsafe
    raise error("\n".join(lines))


def _lines(obstacle: Obstacle) -> Iterator[str]:
    name = shlex.quote(obstacle.name)
    yield f"{obstacle.name}: {obstacle.problem}"
    yield f"  keep:     {obstacle.keep}"
    if obstacle.adopt:
        yield f"  adopt:    --adopt {name}  ({obstacle.adopt})"
    if obstacle.give_up:
        yield f"  give up:  --give-up {name}  ({obstacle.give_up})"
    if obstacle.remove:
        yield f"  give up:  {obstacle.remove}"


def _is_among(name: str, names: Sequence[str]) -> bool:
    return PurePosixPath(name) in map(PurePosixPath, names)
