"""The steps that replace the secrets of a running Consul cluster. Pure.

Each step is an ordinary run over all hosts, and none undoes a later one. So an interrupted rotation starts again with
the first. The role takes the old secrets from the hosts, so a rotation also works if their file is lost or was edited.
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
    """The present `step`. `old_ca` is the certificate that a new host must also trust, to reach unchanged servers."""

    step: Step
    old_ca: str
