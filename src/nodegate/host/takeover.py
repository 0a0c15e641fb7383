"""Decides whether `nodegate install` may take over what it did not make, and words the refusal. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from nodegate.errors import BadDocument, Conflict, Unsafe


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacle:
    """An existing file, account or listener that is in the way of `nodegate install`. `name` identifies it.

    The other texts are shown to the owner. `keep` says how to install without touching it, and `remove` how to get rid
    of it. `adopt` and `give_up` describe what --adopt and --give-up would do, and are empty if those do not apply."""

    name: str
    problem: str
    keep: str
    adopt: str = ""
    give_up: str = ""
    remove: str = ""
    unit: str = ""
    """The systemd unit to stop if the operator passes this obstacle to --give-up."""
    moves: bool = False
    """True if --give-up renames this file or directory before nodegate's services start."""
    is_conflict: bool = False
    """Selects the error for unresolved obstacles: Conflict if this is true for all of them, otherwise Unsafe."""
    is_prepared: bool = False
    """True if the operator made this file or directory for nodegate. It is then used even without --adopt."""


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
    """Match what is in the way of the installation with --adopt and --give-up, and return what --give-up names.

    Raises Unsafe or Conflict, listing every obstacle that neither option covers, and BadDocument if both name the same.
    """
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
