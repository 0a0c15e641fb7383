"""Which guard gets the shared memory of the one before it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.store import hand_over_memory, layout_of

SAME = b"code memory layout 0123456789abcdef"
OTHER = b"code memory layout fedcba9876543210"


def has_run(folder: Path, name: str, content: bytes, *, at: int) -> None:
    (folder / f"{name}.so").write_bytes(content)
    (folder / f"{name}.so.shm").write_text(f"handle of {name}")
    os.utime(folder / f"{name}.so.shm", (at, at))


def handle_for(folder: Path, name: str, content: bytes) -> str | None:
    (folder / f"{name}.so").write_bytes(content)
    hand_over_memory(folder / f"{name}.so")
    handle = folder / f"{name}.so.shm"
    return handle.read_text() if handle.exists() else None


def test_the_guard_states_its_layout() -> None:
    assert layout_of(library.content()) is not None


@pytest.mark.parametrize(
    ("old", "new", "handle"),
    [(SAME, b"new " + SAME, "handle of old"), (OTHER, SAME, None), (b"code", SAME, None), (b"a", b"b", None)],
)
def test_only_a_guard_with_the_same_layout_gets_the_memory(
    tmp_path: Path, old: bytes, new: bytes, handle: str | None
) -> None:
    has_run(tmp_path, "old", old, at=1)
    assert handle_for(tmp_path, "new", new) == handle


def test_after_a_rollback_the_last_guards_memory_counts(tmp_path: Path) -> None:
    has_run(tmp_path, "old", SAME, at=1)
    has_run(tmp_path, "new", SAME, at=2)
    assert handle_for(tmp_path, "new", SAME) == "handle of new"
    assert handle_for(tmp_path, "old", SAME) == "handle of new"


def test_a_handle_without_its_library_is_not_passed_on(tmp_path: Path) -> None:
    has_run(tmp_path, "old", SAME, at=1)
    (tmp_path / "old.so").unlink()
    assert handle_for(tmp_path, "new", SAME) is None
