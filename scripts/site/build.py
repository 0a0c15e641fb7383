"""Builds the manual as a static site in build/site; run by `make docs`.

The navigation is read from the table of contents in docs/README.md. A page that is missing from it fails the build, as
do broken links and anchors. Zensical builds a copy of docs/, so that docs/ itself stays plain Markdown.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
CONTENTS = "README.md"

_ENTRY = re.compile(r"^(##+) (.+)|^(?:- )?\[(.+?)\]\(([\w/-]+\.md)\)", re.MULTILINE)
"""A heading, or a link at the beginning of a line or list item."""


def navigation(contents: str) -> list[dict[str, Any]]:
    """Zensical's `nav` for a table of contents: each heading is a section with the links below it."""
    sections: list[list[dict[str, Any]]] = [[{"Contents": CONTENTS}]]
    for level, heading, title, path in _ENTRY.findall(contents):
        if heading:
            del sections[len(level) - 1 :]
            sections[-1].append({heading: (entries := [])})
            sections.append(entries)
        else:
            sections[-1].append({title: path})
    return sections[0]


def build(docs: Path, output: Path) -> int:
    """Build `docs` into `output`/site, and return an exit code."""
    contents = (docs / CONTENTS).read_text("utf-8")
    listed = {CONTENTS, *(path for *_, path in _ENTRY.findall(contents))}
    if missing := sorted({str(page.relative_to(docs)) for page in docs.rglob("*.md")} - listed):
        print(f"{docs / CONTENTS} does not list: {', '.join(missing)}", file=sys.stderr)
        return 1
    source = output / "docs"
    shutil.rmtree(source, ignore_errors=True)
    shutil.copytree(docs, source)
    shutil.copytree(HERE / "assets", source / "assets")
    # The table of contents would match most searches.
    (source / CONTENTS).write_text(f"---\nsearch: {{exclude: true}}\n---\n\n{contents}", "utf-8")
    config = output / "zensical.yml"
    config.write_text(
        f"{(HERE / config.name).read_text('utf-8')}nav: {json.dumps(navigation(contents))}\n", "utf-8"
    )
    return subprocess.call([sys.executable, "-m", "zensical", "build", "--strict", "--clean", "-f", config])


if __name__ == "__main__":
    sys.exit(build(ROOT / "docs", ROOT / "build"))
