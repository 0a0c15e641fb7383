"""Access to the folders of releases."""

from __future__ import annotations

import json
import lzma
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest


def releases_with(file: str) -> list[Path]:
    """The folders that have this file, oldest release first."""
    folders = (path.parent for path in Path(__file__).parent.glob(f"*/{file}"))
    return sorted(folders, key=lambda folder: [int(number) for number in folder.name.split(".")])


def of_each_release_with(file: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", releases_with(file), ids=lambda path: path.name)


def read_json(file: Path) -> Any:
    data = file.read_bytes()
    return json.loads(lzma.decompress(data) if file.suffix == ".xz" else data)


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none
        files.extractall(folder)


def lost(before: Any, now: Any, place: str = "") -> list[str]:
    """What `before` has and `now` lacks; `now` may have more."""
    if isinstance(before, Mapping) and isinstance(now, Mapping):
        return [line for key in before for line in lost(before[key], now.get(key), f"{place}/{key}")]
    if isinstance(before, list) and isinstance(now, list):
        return [f"{place}: {one}" for one in before if not any(not lost(one, other) for other in now)]
    return [] if before == now else [f"{place}: {before}, now {now}"]
