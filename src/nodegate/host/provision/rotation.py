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
    """A step in rotating Consul's secrets. All hosts must finish one step before the next begins.

    The values must match those in the Ansible role's `consul.py`."""

    TRUST = "trust"
    USE = "use"
    REVOKE = "revoke"


TITLES: Mapping[Step, str] = {
    Step.TRUST: "step 1 of 3: accept the new secrets beside the old ones",
    Step.USE: "step 2 of 3: use the new secrets",
    Step.REVOKE: "step 3 of 3: revoke the old secrets",
}


class Rotation(NamedTuple):
    """The progress of replacing a Consul cluster's secrets.

    `old_ca` is the CA certificate being replaced. A new host needs it to reach servers that still have old
    certificates."""

    step: Step
    old_ca: str
