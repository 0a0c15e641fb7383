"""A fake host for the doctor's gatherers: its commands' output, its units, and its files."""

from __future__ import annotations

from pathlib import Path

from nodegate.host.doctor.gather.base import read

SYSTEMCTL = """\
#!/bin/sh
PATH=/usr/bin:/bin
while [ "$1" != -- ]; do shift; done
shift
for unit in "$@"; do
    cat "{units}/$unit" 2> /dev/null || echo LoadState=not-found
    echo
done
"""


class FakeHost:
    """Commands are real programs in a folder of their own, which is all of the PATH."""

    def __init__(self, folder: Path) -> None:
        self.programs = folder / "bin"
        self._units = folder / "units"
        self.programs.mkdir()
        self._units.mkdir()
        self.files: dict[str, str] = {}
        self.program("systemctl", SYSTEMCTL.format(units=self._units))

    def program(self, name: str, text: str) -> None:
        (self.programs / name).write_text(text)
        (self.programs / name).chmod(0o755)

    def prints(self, name: str, text: str, code: int = 0) -> None:
        self.program(name, f"#!/bin/sh\nPATH=/usr/bin:/bin\ncat << 'END'\n{text}\nEND\nexit {code}\n")

    def unit(self, name: str, **facts: str) -> None:
        known = {"LoadState": "loaded", "ActiveState": "active", "UnitFileState": "enabled", **facts}
        (self._units / name).write_text("".join(f"{key}={value}\n" for key, value in known.items()))

    def read(self, path: str | Path, limit: int = 1_000_000) -> str:
        found = self.files.get(str(path))
        return read(path, limit) if found is None else found
