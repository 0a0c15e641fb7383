"""Loads each kind's permitted response statuses, content types and headers from `data/responses.toml`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib import resources

import msgspec

from nodegate.model.responses import Responses


def responses_of(kind: str) -> Responses:
    return _by_kind().get(kind, Responses())


@cache
def _by_kind() -> Mapping[str, Responses]:
    content = (resources.files(__package__) / "data/responses.toml").read_bytes()
    return msgspec.toml.decode(content, type=dict[str, Responses])
