"""What editors, Windows and spreadsheets make of a text file."""

from __future__ import annotations

import errno
import io
import os
import stat
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base import files
from nodegate.base.documents import load
from nodegate.base.files import text as module
from nodegate.base.files.text import UnusableFile, decoded, is_missing, read_text
from nodegate.errors import BadDocument, NodegateError, Refused, Unavailable

TEXT = "# Zürich\nkey = 1\n"


@pytest.mark.parametrize(
    "raw",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("cp1252"),
        TEXT.encode("utf-32"),
        TEXT.encode("utf-16"),
        b"\xfe\xff" + TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("\n", "\r\r\n").encode(),
        TEXT.replace("\n", "\r\n", 1).encode(),
        b"\xef\xbb\xbf".join(line.encode("utf-8-sig") for line in TEXT.splitlines(keepends=True)),
    ],
    ids=["plain", "mark", "Windows-1252", "UTF-32", "UTF-16", "UTF-16 big", "Windows", "Windows UTF-16", "old Mac", "twice converted", "mixed", "joined"],
)  # fmt: skip
def test_text_is_read_the_same_in_every_supported_encoding(tmp_path: Path, raw: bytes) -> None:
    path = tmp_path / "x"
    path.write_bytes(raw)
    assert read_text(path) == TEXT


@pytest.mark.parametrize(
    "comment",
    ["síť".encode("cp1250"), "東京のノードです。".encode("shift_jis") * 20, b'<?xml encoding="koi8-r"?>\x81'],
    ids=["Windows-1250", "Shift JIS", "declared"],
)
def test_a_comment_in_another_code_page_leaves_the_rest_readable(tmp_path: Path, comment: bytes) -> None:
    (path := tmp_path / "x").write_bytes(comment + b"\nhttp://a:1\n")
    assert read_text(path) == comment.decode("latin-1") + "\nhttp://a:1\n"


@pytest.mark.parametrize(
    ("raw", "line", "words"),
    [
        (TEXT.encode("utf-8-sig") + b"\xe4", 3, "not UTF-8, as its byte-order mark says"),
        (TEXT.encode("utf-16")[:-1], 2, "not UTF-16LE, as its byte-order mark says"),
        (b"PK\x03\x04\x14\x00\x06\x00\x81\xff", None, "is binary"),
        (TEXT.encode("utf-16-le"), None, "UTF-16 without a BOM; save it as UTF-8"),
        (b"\x7fELF\x00", None, "is binary"),
    ],
    ids=[
        "damaged after mark",
        "cut off",
        "a workbook",
        "UTF-16 without mark",
        "a program",
    ],
)
def test_an_ambiguous_encoding_is_an_error_and_is_not_guessed(
    tmp_path: Path, raw: bytes, line: int | None, words: str, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "x"
    path.write_bytes(raw)
    with pytest.raises(UnusableFile, match=words) as caught:
        read_text(path)
    assert caught.value.line == line
    assert not caplog.records


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "cp1252"])
@pytest.mark.parametrize(
    "text", ["", "“€” …\n", '<?xml version="1.0" encoding="koi8-r"?>ü', '<meta charset="koi8-r">ü']
)
def test_content_neither_selects_the_encoding_nor_is_changed(
    text: str, encoding: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert decoded(text.encode(encoding))[0] == text
    assert not caplog.records


def test_toml_in_windows_1252_is_read_like_utf_8(tmp_path: Path) -> None:
    path = tmp_path / "x.toml"
    path.write_bytes('# München\ncity = "München"\n'.encode("cp1252"))
    assert load(path).data == {"city": "München"}


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
@pytest.mark.parametrize("comment", [b"M\xfcnchen \x80", b"\x81\x8d\xff", b"\xc3\x81 \xe4"])
def test_an_edit_keeps_the_bytes_of_any_code_page(tmp_path: Path, mark: bytes, comment: bytes) -> None:
    path = tmp_path / "hosts"
    before = mark + b"# " + comment + b"\r\n192.0.2.1 old\r\n"
    path.write_bytes(before)
    files.rewrite(path, files.read(path).replace("old", "new"))
    assert path.read_bytes() == before.replace(b"old", b"new")


def test_an_edit_that_the_encoding_cannot_hold_changes_nothing(tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_bytes(TEXT.encode("cp1252"))
    with pytest.raises(BadDocument, match="windows-1252, has no 'ł'; save it as UTF-8"):
        files.rewrite(path, TEXT + "ł")
    assert path.read_bytes() == TEXT.encode("cp1252")


@given(
    raw=st.binary(max_size=40)
    | st.text("a\r\n\ufeffä", max_size=12).map(str.encode)
    | st.text("a\r\nä").map(lambda text: text.encode("utf-16"))
)
@settings(max_examples=300)
def test_any_file_that_is_taken_is_written_back_as_it_was(raw: bytes) -> None:
    try:
        text, form = decoded(raw, any_bytes=True)
    except UnusableFile:
        assert b"\0" in raw or raw[:2] in {b"\xff\xfe", b"\xfe\xff"}
        return
    assert form.encoded(text) == raw


def test_names_are_those_of_a_command_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "x").write_text(TEXT, "utf-8")
    assert read_text(Path("~/x")) == TEXT
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(TEXT.encode("utf-16"))))
    assert [read_text(Path("-")), read_text(Path("-"))] == [TEXT, TEXT]
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"another")))
    assert read_text(Path("-")) == "another"
    with pytest.raises(Refused, match="standard input cannot be edited"):
        files.read(Path("-"))


def test_a_directory_a_missing_file_and_an_oversized_file_are_errors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UnusableFile, match="cannot be read: Is a directory"):
        read_text(tmp_path)
    with pytest.raises(UnusableFile, match="cannot be read: No such file or directory"):
        read_text(Path("~nobody-of-that-name/x"))
    (tmp_path / "x").write_bytes(b"12345678")
    monkeypatch.setattr(module, "MAX_FILE_BYTES", 7)
    with pytest.raises(UnusableFile, match="is it the right file"):
        read_text(tmp_path / "x")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "cp1252"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_an_edited_file_keeps_its_form(tmp_path: Path, encoding: str, newline: str) -> None:
    path = tmp_path / "x"
    path.write_bytes(TEXT.replace("\n", newline).encode(encoding))
    path.chmod(0o640)
    files.replace(path, files.read(path) + "more = ü\n", backup=tmp_path / "old")
    assert path.read_bytes() == (TEXT + "more = ü\n").replace("\n", newline).encode(encoding)
    assert (tmp_path / "old").read_bytes() == TEXT.replace("\n", newline).encode(encoding)
    assert stat.S_IMODE(path.stat().st_mode) == 0o640


def test_an_edited_file_keeps_its_attributes_and_gets_a_new_time(tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_text("old\n")
    os.utime(path, (1, 1))
    try:
        os.setxattr(path, "user.origin", b"here")
    except OSError:
        pytest.skip("the file system keeps no attributes")
    files.replace(path, "new\n", backup=tmp_path / "old")
    assert os.getxattr(path, "user.origin") == b"here"
    assert path.stat().st_mtime > 1


def test_an_edited_file_stays_its_owners(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root has files of others")
    path = tmp_path / "x"
    path.write_text("old\n")
    os.chown(path, 1234, 2345)
    files.replace(path, "new\n", backup=tmp_path / "old")
    assert [(each.stat().st_uid, each.stat().st_gid) for each in (path, tmp_path / "old")] == [
        (1234, 2345)
    ] * 2


@pytest.mark.parametrize(
    ("code", "error"), [(errno.EROFS, Refused), (errno.ENOSPC, Unavailable), (errno.EBUSY, None)]
)
def test_a_file_that_cannot_be_replaced_is_as_before_but_for_a_mounted_one_which_is_written_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, error: type[NodegateError] | None
) -> None:
    path = tmp_path / "x"
    rename = os.replace

    def refused(source: str, target: Path) -> None:
        if target == path:
            raise OSError(code, os.strerror(code))
        rename(source, target)

    monkeypatch.setattr(os, "replace", refused)
    path.write_text("old and long\n")
    place = path.stat().st_ino
    with pytest.raises(error, match="it is as before") if error is not None else nullcontext():
        files.replace(path, "new\n", backup=tmp_path / "old")
    assert path.read_text() == ("new\n" if error is None else "old and long\n")
    assert path.stat().st_ino == place
    assert {each.name for each in tmp_path.iterdir()} == {"x", "old"}


def test_a_file_that_is_not_text_is_not_edited(tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_bytes("A=1\n".encode("utf-16-le"))
    with pytest.raises(BadDocument, match="without a BOM"):
        files.read(path)


def test_a_file_that_cannot_be_looked_at_is_not_missing(tmp_path: Path) -> None:
    (tmp_path / "there").touch()
    names = ("there", "not-there", "there/below", "x" * 300)
    assert [is_missing(tmp_path / name) for name in names] == [False, True, True, False]
