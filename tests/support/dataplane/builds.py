"""Builds of HAProxy that nodegate has never seen: altered copies of the bundled one."""

from __future__ import annotations

from pathlib import Path

from support.dataplane.haproxies import haproxy


def altered(folder: Path, old: str, new: str) -> Path:
    """Put a copy with one string replaced at `folder/haproxy`, by renaming it as a package manager does."""
    bundled = haproxy("wheel")
    content = bundled.read_bytes()
    assert old.encode() in content
    assert len(old) == len(new)
    if not (folder / "lib").exists():
        (folder / "lib").symlink_to(bundled.with_name("lib"))
    draft = folder / "draft"
    draft.write_bytes(content.replace(old.encode(), new.encode()))
    draft.chmod(0o755)
    return draft.rename(folder / "haproxy")


def without_symbol(folder: Path, symbol: str) -> Path:
    return altered(folder, f"{symbol}\0", f"{symbol[:-1]}X\0")


def labelled(folder: Path, version: str) -> Path:
    """A copy that claims to be another version, such as `2.8.26`."""
    return altered(folder, "2.8.25-", f"{version}-")
