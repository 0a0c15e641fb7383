"""Fetches the fleet file's `[[downloads]]` to the workstation, verifies them, and pins missing checksums."""

from __future__ import annotations

import hashlib
import re
import shutil
import ssl
import stat
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path, PurePosixPath
from typing import IO

import httpx

from nodegate.common.addresses import is_loopback
from nodegate.common.redaction import shown_url
from nodegate.common.systemfile import write
from nodegate.common.systemfile.text import UnusableFile, read_text
from nodegate.tools.host.provision.document import Download
from nodegate.tools.host.provision.reading import FleetFile

CACHE = "downloads"
"""The name of the cache directory beside the fleet file. Each download is stored there under its checksum."""
MAX_FILE_BYTES = 8 << 30
"""The limit for a download, and for a file in an archive."""
CONNECT_TIMEOUT = 10.0
"""Seconds allowed for connecting to each of the server's addresses, which are tried in turn."""
IDLE_TIMEOUT = 60.0

Report = Callable[[str], None]

_UNPINNED = re.compile(r"""^([ \t]*sha256[ \t]*=[ \t]*)(?:""|'')(?=\s|#|$)""", re.MULTILINE)


def downloaded_files(source: FleetFile, folder: Path, report: Report) -> dict[str, Path]:
    """Put the downloads' files into `folder`, and return them by name. Raises BadDocument."""
    downloads = source.fleet.downloads
    for number, download in enumerate(downloads):
        if not download.sha256:
            message = f"is empty: enter the published checksum, or run `nodegate provision {source.document.file} --pin`"
            raise source.fault(("downloads", number, "sha256"), message)
        for name in download.names:
            if source.path(name).exists():
                message = f"{name} is also beside the fleet file: remove either that file or its download"
                raise source.fault(("downloads", number, "url"), message)
    files = {}
    for number, download in enumerate(downloads):
        with _located_errors(source, number):
            folder.mkdir(exist_ok=True)
            cached = _fetch(download, source.folder / CACHE, report)
            if download.extract:
                _extract(cached, download.extract, folder)
            else:
                shutil.copyfile(cached, folder / download.names[0])
        files.update({name: folder / name for name in download.names})
    return files


def pin_checksums(source: FleetFile, path: Path, report: Report) -> int:
    """Fetch each download whose `sha256` is empty, and write its checksum to the fleet file at `path`.

    Returns the number of those downloads. Raises BadDocument; the checksums written until then stay."""
    unpinned = [(number, each) for number, each in enumerate(source.fleet.downloads) if not each.sha256]
    text = read_text(path)
    if len(_UNPINNED.findall(text)) != len(unpinned):
        raise source.fault(("downloads",), '--pin needs each sha256 = "" on a line of its own')
    for number, download in unpinned:
        with _located_errors(source, number):
            checksum = _fetch(download, source.folder / CACHE, report).name
        if read_text(path) != text:
            raise source.fault(("downloads",), "the file was edited during the download: run --pin again")
        text = _UNPINNED.sub(rf'\g<1>"{checksum}"', text, count=1)
        write(path, text)
        report(f"sha256 {checksum}")
    return len(unpinned)


@contextmanager
def _located_errors(source: FleetFile, number: int) -> Iterator[None]:
    """Report a failure at the download's line of the fleet file."""
    key = ("downloads", number, "url")
    try:
        yield
    except UnusableFile as error:
        raise source.fault(key, str(error)) from error
    except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
        raise source.fault(key, f"the download failed: {str(error) or type(error).__name__}") from error


def _fetch(download: Download, cache: Path, report: Report) -> Path:
    """The verified file in `cache`. It is downloaded if it is missing or damaged."""
    cached = cache / download.sha256
    if cached.is_file() and _checksum(cached) == download.sha256:
        return cached
    report(f"downloading {shown_url(download.url)}")
    cache.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="partial-", dir=cache) as folder:
        draft = Path(folder, "file")
        with draft.open("wb") as stream:
            _receive(download, stream)
        checksum = _checksum(draft)
        if download.sha256 and checksum != download.sha256:
            raise UnusableFile(f"the file's SHA-256 is {checksum}, not {download.sha256}, so it is not used")
        return draft.replace(cache / checksum)


def _receive(download: Download, stream: IO[bytes]) -> None:
    def require_authentic(request: httpx.Request) -> None:
        # Without a checksum, only TLS protects the download. Require HTTPS for every request, including redirects.
        if not download.sha256 and request.url.scheme != "https" and not is_loopback(request.url.host):
            raise UnusableFile(
                f"--pin needs https, but {request.url.host} is plain HTTP: enter sha256 yourself"
            )

    client = httpx.Client(
        follow_redirects=True,
        timeout=httpx.Timeout(IDLE_TIMEOUT, connect=CONNECT_TIMEOUT),
        verify=ssl.create_default_context(),
        headers={"Accept-Encoding": "identity"},
        event_hooks={"request": [require_authentic]},
    )
    with client, client.stream("GET", download.url) as response:
        if response.status_code != httpx.codes.OK:
            raise UnusableFile(f"the server responds with status {response.status_code}: check the URL")
        # Raw, because some servers label a .tgz as gzip-encoded, and published checksums are those of the .tgz.
        for chunk in response.iter_raw():
            if stream.tell() + len(chunk) > MAX_FILE_BYTES:
                raise UnusableFile(f"the file is larger than {MAX_FILE_BYTES:,} bytes")
            stream.write(chunk)


def _checksum(path: Path) -> str:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def _extract(archive: Path, names: Sequence[str], folder: Path) -> None:
    """Copy the regular files with these base names to `folder`. The archive's paths and links are never followed."""
    missing = list(names)
    try:
        for path, size, open_member in _regular_files(archive):
            name = PurePosixPath(path).name
            if name not in names:
                continue
            if name not in missing:
                raise UnusableFile(f"the archive has several files named {name}")
            if size > MAX_FILE_BYTES:
                raise UnusableFile(f"{name} is larger than {MAX_FILE_BYTES:,} bytes")
            content = open_member()
            assert content is not None
            with content, (folder / name).open("wb") as stream:
                shutil.copyfileobj(content, stream)
            missing.remove(name)
    except (tarfile.TarError, zipfile.BadZipFile, EOFError, zlib.error) as error:
        raise UnusableFile(
            "`extract` needs a complete tar or zip archive, and this file is not one"
        ) from error
    if missing:
        raise UnusableFile(f"the archive has no file named {', '.join(missing)}")


def _regular_files(archive: Path) -> Iterator[tuple[str, int, Callable[[], IO[bytes] | None]]]:
    """Each regular file of a tar or zip archive: its path, its size, and a function that opens it."""
    with archive.open("rb") as stream:
        is_zip = stream.read(2) == b"PK"
    if is_zip:
        with zipfile.ZipFile(archive) as entries:
            for entry in entries.infolist():
                if not entry.is_dir() and not stat.S_ISLNK(entry.external_attr >> 16):
                    yield entry.filename, entry.file_size, partial(entries.open, entry)
        return
    with tarfile.open(archive) as members:
        for member in members:
            if member.isfile():
                yield member.name, member.size, partial(members.extractfile, member)
