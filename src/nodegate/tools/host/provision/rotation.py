"""The steps that replace the secrets of a running Consul cluster. Pure.

Each step is an ordinary run over all hosts. Repeating a step never undoes a later one, so an interrupted rotation
restarts from the first. The role reads the old secrets from the hosts, so a rotation also works if the secrets file is
lost or was edited.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple


class Step(StrEnum):
    """A step, by its name in the role's `consul.py`. All hosts must finish one before the next begins."""

    TRUST = "trust"
    USE = "use"
    REVOKE = "revoke"


TITLES: Mapping[Step, str] = {
    Step.TRUST: "step 1 of 3: accept the new secrets beside the old ones",
    Step.USE: "step 2 of 3: use the new secrets",
    Step.REVOKE: "step 3 of 3: revoke the old secrets",
}


class Rotation(NamedTuple):
    """The state of a rotation: its current `step`, and the `old_ca`, which a new host must trust to reach the servers
    that still have their old certificates."""

    step: Step
    old_ca: str
