"""Nodes from a file that changes."""

from __future__ import annotations

from contextlib import aclosing
from pathlib import Path

import pytest

from nodegate.common.errors import BadDocument, Unavailable
from nodegate.common.settings import SourceSettings
from nodegate.nodes.sources import file
from nodegate.nodes.sources.file import FileSource


async def test_a_changed_file_is_reread_once_it_is_stable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file, "POLL_INTERVAL", 0.02)
    path = tmp_path / "my nodes.txt"
    source = FileSource(SourceSettings(url=f"file://{tmp_path}/my%20nodes.txt", kind="evm", pool="p"))
    with pytest.raises(Unavailable, match="No such file"):
        await anext(source.lists())
    path.write_text("http://192.0.2.1:1\n")
    async with aclosing(source.lists()) as lists:
        (first,) = await anext(lists)
        assert (first["url"], first["kind"], first["pool"]) == ("http://192.0.2.1:1", "evm", "p")
        assert await anext(lists) == (first,)
        path.write_text("http://192.0.2.1:1\nhttp://192.0.2.2:1\n")
        assert len(await anext(lists)) == 2
        path.write_text("http://192.0.2.1:1\nhttp://192.0.2.2:1 half of")
        with pytest.raises(BadDocument, match=r"my nodes\.txt:2"):
            await anext(lists)
