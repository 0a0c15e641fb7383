"""From a drafted fleet file to a node that starts from a snapshot, with a stand-in for IOTA's release."""

from __future__ import annotations

import os
import re
import subprocess
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.errors import BadDocument
from nodegate.host.provision import downloads
from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import START_SCRIPT, Release
from nodegate.host.provision.variables import host_variables
from support.hosts.iota_release import ARCHIVE, NODE, TOOL, published, with_server, write_archive

HEAD = '[ssh]\nuser = "ops"\n[[hosts]]\nname = "a"\naddress = "192.0.2.1"\n[node]\nkind = "rebased"\n'


@dataclass
class Site:
    fleet: Path
    served: Path
    url: str

    def draft(self, network: str = "mainnet") -> None:
        release = Release(network=network, version="v1.36.2", architecture="x86_64")
        self.fleet.write_text(with_server(HEAD + release.toml(), self.url))

    def pin(self) -> int:
        return downloads.pin_checksums(read_fleet(self.fleet), self.fleet, print)

    def variables(self) -> dict[str, Any]:
        source = read_fleet(self.fleet)
        return host_variables(source, read_inputs(source, source.folder), source.fleet.hosts[0])

    def pinned_variables(self) -> dict[str, Any]:
        self.pin()
        return self.variables()


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # each download would load the system's CAs
    with published(tmp_path / "served") as url:
        site = Site(tmp_path / "fleet.toml", tmp_path / "served", url)
        site.draft()
        yield site


@pytest.mark.parametrize(("network", "count"), [("mainnet", 4), ("testnet", 3)])
def test_pinned_downloads_supply_all_files_and_are_fetched_once(site: Site, network: str, count: int) -> None:
    site.draft(network)
    drafted = site.fleet.read_text()
    with pytest.raises(BadDocument, match=r"downloads\[0\].sha256.*--pin"):
        site.variables()
    assert (site.pin(), site.pin()) == (count, 0)
    assert re.sub(r"[0-9a-f]{64}", "", site.fleet.read_text()) == drafted
    for file in site.served.iterdir():
        file.unlink()
    variables = site.variables()
    uploads = {each["path"]: Path(each["src"]).read_text() for each in variables["nodehost_uploads"]}
    assert (uploads["/opt/iota-node/iota-node"], uploads["/opt/iota-node/iota-tool"]) == (NODE, TOOL)
    paths = "/opt/iota/db/authorities_db /opt/iota/config/genesis.blob"
    assert (
        f" {network} {paths} /opt/iota-node/iota-node --config-path " in variables["nodehost_node"]["start"]
    )


def test_a_damaged_copy_is_fetched_again_and_changed_content_is_refused(site: Site) -> None:
    before = site.pinned_variables()
    cache = site.fleet.with_name(downloads.CACHE)
    genesis = cache / read_fleet(site.fleet).fleet.downloads[2].sha256
    genesis.write_text("damaged")
    assert site.variables() == before
    genesis.unlink()
    (site.served / "genesis.blob").write_text("another chain")
    with pytest.raises(BadDocument, match=r"downloads\[2\].url.*SHA-256 is \w+, not"):
        site.variables()
    assert len(list(cache.iterdir())) == 3


def test_pinning_continues_after_a_failed_download(site: Site) -> None:
    (site.served / "genesis.blob").unlink()
    with pytest.raises(BadDocument, match="status 404"):
        site.pin()
    (site.served / "genesis.blob").write_text("back")
    assert site.pin() == 2


def test_plain_http_to_another_machine_is_not_pinned(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "is_loopback", lambda _: False)
    with pytest.raises(BadDocument, match="--pin needs https"):
        site.pin()


def test_pinning_keeps_the_files_encoding_and_line_ends(site: Site) -> None:
    drafted = f"# München\n{site.fleet.read_text()}".replace("\n", "\r\n").encode("cp1252")
    site.fleet.write_bytes(drafted)
    assert site.pin() == 4
    assert re.sub(rb"[0-9a-f]{64}", b"", site.fleet.read_bytes()) == drafted


async def test_a_redirect_is_followed_as_written_and_the_login_stays_with_its_server(site: Site) -> None:
    seen = []

    async def respond(request: web.BaseRequest) -> web.Response:
        seen.append((request.raw_path, "Authorization" in request.headers))
        onward = {"/a": "b", "/b": f"http://127.0.0.1:{second.port}/c%2B?sig=%2F%3B%7E"}.get(request.path)
        return web.Response(status=302, headers={"Location": onward}) if onward else web.Response(text="x")

    async with RawTestServer(respond) as first, RawTestServer(respond) as second:
        url = f"http://me:secret@127.0.0.1:{first.port}/a"
        with (site.served / "copy").open("wb") as file:
            await downloads._receive(
                read_fleet(site.fleet).fleet.downloads[0].model_copy(update={"url": url}), file
            )
    assert seen == [("/a", True), ("/b", True), ("/c%2B?sig=%2F%3B%7E", False)]


async def test_a_redirect_may_have_a_long_header_and_a_cookie_for_its_target(site: Site) -> None:
    async def respond(request: web.BaseRequest) -> web.Response:
        if request.path == "/b":
            return web.Response(text=request.headers["Cookie"])
        headers = {"Location": "b", "Set-Cookie": "pass=a/b=", "Content-Security-Policy": "x" * 20_000}
        return web.Response(status=302, headers=headers)

    async with RawTestServer(respond) as server:
        download = read_fleet(site.fleet).fleet.downloads[0]
        with (site.served / "copy").open("wb") as file:
            await downloads._receive(download.model_copy(update={"url": str(server.make_url("/a"))}), file)
    assert (site.served / "copy").read_text() == "pass=a/b="


def test_a_download_has_a_size_limit(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "MAX_FILE_BYTES", 10)
    with pytest.raises(BadDocument, match="larger than 10 bytes"):
        site.pin()


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('sha256 = ""', 'sha256 = "abc"', "64 hexadecimal digits"),
        ("http://", "ftp://", "https://HOST/FILE"),
        ('"iota-tool"', '"../iota-tool"', "without a folder"),
        ('"iota-tool"', '"iota-tol"', "no file named iota-tol"),
        ("migration.blob", "genesis.blob", "downloaded twice"),
        (ARCHIVE, "genesis.blob", "complete tar or zip archive"),
        ("fullnode-mainnet.yaml", "genesis.blob", "valid YAML with db-path"),
        ('"fullnode.yaml"', '"fleet.toml"', "also beside the fleet file"),
        ('"rebased"', '"geth"', "a snapshot needs"),
    ],
)
def test_a_mistake_is_reported_with_its_line(site: Site, old: str, new: str, message: str) -> None:
    site.fleet.write_text(site.fleet.read_text().replace(old, new, 1))
    with pytest.raises(BadDocument, match=message) as error:
        site.pinned_variables()
    assert error.value.faults[0].line


def test_an_archives_paths_are_ignored_and_ambiguous_names_are_refused(site: Site) -> None:
    write_archive(site.served / ARCHIVE, {"../iota-node": "one", "b/iota-node": "two"})
    with pytest.raises(BadDocument, match="several files named iota-node"):
        site.pinned_variables()
    assert not site.fleet.with_name("iota-node").exists()


def test_the_node_starts_only_after_a_complete_restore_and_keeps_its_database(tmp_path: Path) -> None:
    tool, database, genesis = (tmp_path / name for name in ("tool", "data base", "genesis.blob"))
    tool.write_text(TOOL)
    tool.chmod(0o755)
    store = database / "live/store"

    def start() -> subprocess.CompletedProcess[str]:
        command = ("sh", "-c", START_SCRIPT, "start", tool, "testnet", database, genesis, "cat", store)
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert start().returncode != 0
    assert not store.parent.exists()
    genesis.write_text("genesis")
    assert start().stdout.endswith("\ntestnet\n")
    assert list(database.iterdir()) == [store.parent]
    store.write_text("synced further")
    assert start().stdout == "synced further"


def test_a_program_is_extracted_from_a_zip_archive(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "consul.zip", "w") as archive:
        archive.writestr("LICENSE.txt", "unused")
        archive.writestr("../consul", "program")
    (tmp_path / "out").mkdir()
    downloads._extract(tmp_path / "consul.zip", ["consul"], tmp_path / "out")
    assert {path.name: path.read_text() for path in (tmp_path / "out").iterdir()} == {"consul": "program"}
