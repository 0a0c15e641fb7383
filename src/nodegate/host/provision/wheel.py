"""Packs the running nodegate into a wheel, so that hosts get the same version as the operator's machine."""

from __future__ import annotations

import base64
import hashlib
import re
import zipfile
from collections.abc import Mapping
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path

import nodegate
from nodegate.errors import BadDocument, Unavailable
from nodegate.haproxy.guard import library

_PLATFORM = "manylinux_2_28_{machine}"
"""The platform tag that `scripts/build_guard.py` gives to wheels."""
_GUARD = re.compile(r"nodegate/haproxy/guard/libguard-(\w+)\.so")
_METADATA = ("METADATA", "entry_points.txt", "licenses/LICENSE")
_FIXED_TIMESTAMP = (2020, 1, 1, 0, 0, 0)
"""A fixed timestamp makes the wheel reproducible, so an unchanged one is not reinstalled. It is uncompressed for the
same reason: compression libraries differ."""


def own_wheel(folder: Path, *, releases: Path) -> Path:
    """Build a wheel of the running nodegate in `folder`.

    An installation has the guard for its own architecture only. The guards of other architectures are taken from this
    version's wheels in the directory `releases`, so that one wheel fits all hosts of a mixed fleet. Raises BadDocument
    for such a wheel that is unusable, and Unavailable if nodegate is not installed or there is no guard at all.
    """
    try:
        installed = distribution("nodegate")
    except PackageNotFoundError as error:
        message = "this nodegate was not installed by pip: name a wheel as gateway.package"
        raise Unavailable(message) from error
    name = f"nodegate-{installed.version}"
    files = _package_files()
    for release in sorted(releases.glob(f"{name}-py3-none-manylinux*.whl")):
        files |= _missing_guards(release, files)
    platforms = sorted(_PLATFORM.format(machine=found[1]) for found in map(_GUARD.fullmatch, files) if found)
    if not platforms:
        raise Unavailable(
            f"this nodegate has no guard for Linux: put the wheel for your hosts' architecture, such as "
            f"{name}-py3-none-{_PLATFORM.format(machine='x86_64')}.whl, next to the fleet file"
        )
    tags = "".join(f"Tag: py3-none-{platform}\n" for platform in platforms)
    metadata = {file: installed.read_text(file) for file in _METADATA}
    metadata["WHEEL"] = f"Wheel-Version: 1.0\nGenerator: nodegate\nRoot-Is-Purelib: false\n{tags}"
    files |= {
        f"{name}.dist-info/{file}": text.encode() for file, text in metadata.items() if text is not None
    }
    path = folder / f"{name}-py3-none-{'.'.join(platforms)}.whl"
    _write(path, files, record=f"{name}.dist-info/RECORD")
    return path


def _package_files() -> dict[str, bytes]:
    """Read the files of the running nodegate package, keyed by their paths in a wheel.

    Native libraries for other CPU architectures are omitted, because those in a checkout may be stale. The `.shm`
    files, in which a running gateway notes the id of its shared memory, are omitted too."""
    package = Path(nodegate.__file__).parent
    return {
        f"nodegate/{path.relative_to(package).as_posix()}": path.read_bytes()
        for path in sorted(package.rglob("*"))
        if path.is_file()
        and "__pycache__" not in path.parts
        and (path.suffix not in {".so", ".shm"} or path == library.FILE)
    }


def _missing_guards(release: Path, files: Mapping[str, bytes]) -> dict[str, bytes]:
    """The guards in the wheel `release` that are not among `files`. Raises BadDocument if it is unusable."""
    try:
        with zipfile.ZipFile(release) as wheel:
            names = wheel.namelist()
            guards = {
                name: wheel.read(name) for name in names if _GUARD.fullmatch(name) and name not in files
            }
            # Require identical Python sources, because builds of different commits can have the same version number.
            if guards and any(wheel.read(name) != files.get(name) for name in names if name.endswith(".py")):
                message = (
                    "built from other sources than the nodegate that runs here: use wheels of one release"
                )
                raise BadDocument.at(str(release), message)
    except (OSError, zipfile.BadZipFile) as error:
        raise BadDocument.at(str(release), f"not a readable wheel ({error}): download it again") from error
    return guards


def _write(path: Path, files: Mapping[str, bytes], *, record: str) -> None:
    lines = []
    with zipfile.ZipFile(path, "w") as wheel:
        for name, content in files.items():
            wheel.writestr(zipfile.ZipInfo(name, _FIXED_TIMESTAMP), content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            lines.append(f"{name},sha256={digest},{len(content)}\n")
        wheel.writestr(zipfile.ZipInfo(record, _FIXED_TIMESTAMP), "".join([*lines, f"{record},,\n"]))
