"""Creates directories and writes files atomically, all in one run, because each Ansible module call is slow.

Reads JSON from standard input, and prints a JSON line for each change:

- `items`: files, and directories (no content)
- `texts`: replacement contents by path
- `notes`: change summaries by path
- `diff`: print diffs of files that are not private to root
- `check`: dry run
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile

from .facts import Item, bytes_for, differs, text_of


def own(path: str, item: Item) -> None:
    shutil.chown(path, item["owner"], item["group"])
    os.chmod(path, int(item["mode"], 8))


def write(item: Item, text: str) -> None:
    """Replace the file, once its `validate` command accepts the new content."""
    descriptor, draft = tempfile.mkstemp(prefix=".nodehost-", dir=os.path.dirname(item["path"]))
    try:
        with open(descriptor, "wb") as stream:
            stream.write(bytes_for(item["path"], text))
            stream.flush()
            os.fsync(descriptor)
        own(draft, item)
        if "validate" in item:
            argv = [word.replace("%s", draft) for word in shlex.split(item["validate"])]
            subprocess.run(argv, stdout=subprocess.DEVNULL, check=True)
        os.replace(draft, item["path"])
    finally:
        if os.path.exists(draft):
            os.unlink(draft)


def put(item: Item, wanted: Item) -> Item | None:
    """Create the directory or write the file. Returns the fields to report, or None if nothing changed."""
    path = item["path"]
    text = {}
    if "content" in item:
        text = {"content": wanted["texts"].get(path, item["content"])}
    if not differs({**item, "keep": False, **text}):
        return None
    if not text:
        if not wanted.get("check"):
            os.makedirs(path, exist_ok=True)
            own(path, item)
        return {}
    before = text_of(path)
    after = text["content"]
    if not wanted.get("check"):
        write(item, after)
    if not wanted["diff"] or (item["mode"] in {"0600", "0400"} and not item.get("public")):
        return {}
    return {"diff": {"before": before, "after": after, "before_header": path, "after_header": path}}


def main() -> None:
    wanted = json.load(sys.stdin)
    for item in wanted["items"]:
        name = item["path"]
        note = wanted["notes"].get(item["path"])
        try:
            done = put(item, wanted)
        except (OSError, LookupError, subprocess.CalledProcessError) as error:
            sys.exit(f"{name}: {error}")
        if done is not None:
            label = name
            if note:
                label = f"{name} ({note})"
            print(json.dumps({"item": label, **done}), flush=True)
