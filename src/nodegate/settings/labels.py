"""Labels: operators' own name-value pairs on nodes, such as a region. Names are valid in Prometheus and Consul."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Annotated

from pydantic import AfterValidator

MAX_LABELS = 16
MAX_VALUE_CHARS = 63

FIELD_PREFIX = "label_"
"""The name prefix that distinguishes labels from other fields in a table's columns, Consul's metadata and a metric's
labels."""

_OTHER_SPACES = re.compile(r"[\u00a0\u2000-\u200a\u202f\u205f\u3000]")


def checked_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Validate labels and sort them by name. Any kind of space in a value becomes a plain one. Raises ValueError."""
    labels = {name: _OTHER_SPACES.sub(" ", value) for name, value in labels.items()}
    if len(labels) > MAX_LABELS:
        raise ValueError(f"a node has at most {MAX_LABELS} labels")
    for name, value in labels.items():
        if re.fullmatch(r"[a-z][a-z0-9_]{0,31}", name) is None:
            raise ValueError(
                f"{name[:80]!r} is not a label name: use up to 32 lower-case letters, digits and _"
            )
        if not (0 < len(value) <= MAX_VALUE_CHARS and value.isprintable()):
            raise ValueError(f"the label {name} needs a value of 1 to {MAX_VALUE_CHARS} printable characters")
    return dict(sorted(labels.items()))


Labels = Annotated[dict[str, str], AfterValidator(checked_labels)]


def parse_labels(pairs: Iterable[str]) -> dict[str, str]:
    """Parse `NAME=VALUE` pairs, without validating the names. Raises ValueError."""
    parts = [pair.partition("=") for pair in pairs]
    for name, equals, _ in parts:
        if not equals:
            raise ValueError(f"write NAME=VALUE, such as region=eu, not {name[:80]!r}")
    return {name.strip(): value.strip() for name, _, value in parts}


def format_labels(labels: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in labels.items())


def pop_labels(fields: dict[str, str] | dict[str, object], prefix: str = FIELD_PREFIX) -> dict[str, str]:
    """Remove the fields that start with `prefix`, and return them as labels."""
    return {
        name.removeprefix(prefix): str(fields.pop(name)) for name in list(fields) if name.startswith(prefix)
    }
