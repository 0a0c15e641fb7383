"""What is collected, what is not, and what the archive holds."""

from __future__ import annotations

import json
import os
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from nodegate.errors import Unavailable
from nodegate.host import support
from nodegate.host.support import Item, one_file, read_plain, redact_items, state_files, write_bundle
from nodegate.model import Instant
from nodegate.nodes.registry.make import CACHE_FILE, KUBERNETES_CACHE_FILE
from support import free_port

AT = Instant(1_790_000_000.0)


@pytest.fixture
def state(tmp_path: Path) -> Path:
    """A state directory with what is wanted, what is not, and links that lead outside."""
    folder = tmp_path / "state"
    (folder / "config").mkdir(parents=True)
    (folder / "config" / "haproxy.cfg").write_text("global\n  stats auth admin:s3cret-one\n")
    (folder / "access.log").write_text('{"path": "/", "token": "s3cret-two"}\n')
    (folder / "token").write_text("s3cret-three\n")
    (folder / "registry.db").write_bytes(b"s3cret-four")
    for name in (CACHE_FILE, KUBERNETES_CACHE_FILE):
        (folder / name).write_text("{}")
    outside = tmp_path / "outside.log"
    outside.write_text("s3cret-five")
    (folder / "linked.log").symlink_to(outside)
    (folder / "linked").symlink_to(tmp_path, target_is_directory=True)
    os.mkfifo(folder / "pipe.log")
    return folder


def test_text_files_are_included_and_links_pipes_and_secrets_are_not(state: Path) -> None:
    items = {item.name: item for item in state_files(state)}
    assert {name for name, item in items.items() if item.missing is None} == {
        "state/LISTING",
        "state/access.log",
        "state/config/haproxy.cfg",
    }
    assert items["state/linked.log"].missing == "a link: not followed"
    assert items["state/linked"].missing == "a link: not followed"
    assert items["state/token"].missing == "holds secrets by its nature"
    assert "registry.db" in items["state/LISTING"].text
    assert "s3cret-five" not in "".join(item.text for item in items.values())


def test_a_link_is_not_read_by_its_own_name_either(state: Path) -> None:
    assert one_file(state / "linked.log", "x").missing == "a link: not followed"
    assert one_file(state / "pipe.log", "x").missing is not None
    assert one_file(state / "none", "x").missing == "No such file or directory"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_a_windows_encoded_file_is_decoded_so_that_its_secrets_are_found(
    tmp_path: Path, encoding: str
) -> None:
    path = tmp_path / "nodegate.toml"
    path.write_text('token = "tok-4711-secret"\n', encoding)
    assert read_plain(path) == 'token = "tok-4711-secret"\n'


def test_the_tail_of_a_long_log_starts_at_a_whole_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(support, "MAX_FILE_BYTES", 100)
    file = tmp_path / "long.log"
    file.write_text("".join(f"line {number:03}\n" for number in range(50)))
    text = one_file(file, "long.log").text
    assert text.startswith("line ")
    assert text.endswith("line 049\n")
    assert len(text) < 100


def test_the_archive_has_clean_files_and_says_what_it_took(state: Path, tmp_path: Path) -> None:
    document, files = redact_items(state_files(state), ("s3cret-two",), at=AT)
    path = tmp_path / "out.tar.gz"
    write_bundle(path, files, at=AT, folder="bundle")
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as archive:
        texts = {
            member.name: (archive.extractfile(member) or path.open("rb")).read().decode()
            for member in archive
        }
    assert "s3cret" not in "".join(texts.values())
    assert json.loads(texts["bundle/MANIFEST.json"]) == json.loads(json.dumps(document))
    taken = {entry["name"]: entry["removed"] for entry in json.loads(texts["bundle/MANIFEST.json"])["files"]}
    assert taken["state/access.log"] == {"known secret": 1}
    assert taken["state/config/haproxy.cfg"] == {"named secret": 1}
    assert set(texts) == {"bundle/MANIFEST.json", *(f"bundle/{name}" for name in taken)}


def test_an_existing_file_is_never_overwritten_nor_a_link_followed(tmp_path: Path) -> None:
    target = tmp_path / "target"
    link = tmp_path / "link.tar.gz"
    link.symlink_to(target)
    with pytest.raises(Unavailable, match="exists already"):
        write_bundle(link, [], at=AT, folder="x")
    assert not target.exists()


def test_a_reason_with_a_secret_is_cleaned_too() -> None:
    item = Item(name="x", source="y", missing="no response: http://u:pa55word@h/")
    (entry,) = redact_items([item], (), at=AT)[0]["left_out"]
    assert "no response" in entry["why"]
    assert "pa55word" not in entry["why"]


class Daemon(BaseHTTPRequestHandler):
    """Knows its status, and nothing else."""

    def do_GET(self) -> None:
        is_served = self.headers["Authorization"] == "Bearer key" and self.path == "/api/v1/status"
        self.send_response(200 if is_served else 404)
        self.end_headers()
        self.wfile.write(b'{"up": true}' if is_served else b"no such path")

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


def test_data_that_the_daemon_does_not_return_is_omitted_with_the_reason() -> None:
    with HTTPServer(("127.0.0.1", 0), Daemon) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        found = {item.name: item for item in support.daemon(f"http://127.0.0.1:{server.server_port}", "key")}
        server.shutdown()
        thread.join()
    assert (found["daemon/status.json"].text, found["daemon/status.json"].missing) == ('{"up": true}', None)
    assert found["daemon/metrics.txt"].missing == "status 404"
    (first, *_) = support.daemon(f"http://127.0.0.1:{free_port()}", "key")
    assert str(first.missing).startswith("no response: ")


def test_the_journal_includes_the_units_that_logged_something(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert [item.missing for item in support.journal(None)] == ["journalctl is not installed"]
    program = tmp_path / "journalctl"
    program.write_text('#!/bin/sh\ncase "$*" in *"-u consul") ;; *) echo "said: $*" ;; esac\n')
    program.chmod(0o755)
    found = {item.name: item.text for item in support.journal("iri.service")}
    assert set(found) == {
        f"journal/{name}.log" for name in ("nodegate", "nodegate-haproxy", "keepalived", "iri")
    }
    assert found["journal/iri.log"] == "said: --no-pager -q -n 3000 -u iri.service\n"


def test_a_nodes_unit_is_included_with_its_environment_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "iri.env").write_text("KEY=s3cret\n")
    program = tmp_path / "systemctl"
    program.write_text(f"#!/bin/sh\necho '[Service]'; echo 'EnvironmentFile=-{tmp_path}/iri.env'\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert support.unit_settings("iri.service").endswith("\nKEY=s3cret\n")
