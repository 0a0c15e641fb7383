"""Reads the files that an imported file includes."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path, PurePath

from nodegate.base.files.text import UnusableFile, read_text


@dataclass(frozen=True, slots=True)
class LocalFiles:
    """Implements `includes.Files` on the local file system."""

    main: PurePath

    def identify(self, path: PurePath) -> str | None:
        return os.path.realpath(path) if os.path.isfile(path) else None

    def read(self, path: PurePath) -> str:
        try:
            # Make the path absolute, because `read_text` treats a bare `-` as standard input.
            return read_text(Path(path).absolute())
        except UnusableFile as error:
            raise error.of(str(path)) from error
