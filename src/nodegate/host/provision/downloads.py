"""Fetches the fleet file's `[[downloads]]` to the workstation, verifies them, and pins missing checksums."""

from __future__ import annotations

import hashlib
import re
import shutil
import ssl
import stat
import string
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from typing import IO
from urllib.parse import quote

from yarl import URL

from nodegate.base import files as systemfile
from nodegate.base.files.text import UnusableFile
from nodegate.base.net.addresses import is_loopback
from nodegate.base.net.http_client import RequestFailed, blocking, proxy_for, stream
from nodegate.base.text.redaction import shown_url
from nodegate.host.provision.document import Download
from nodegate.host.provision.reading import FleetFile

CACHE = "downloads"
"""The name of the cache directory beside the fleet file. Each download is stored there under its checksum."""
MAX_FILE_BYTES = 8 << 30
"""The limit for a download, and for a file in an archive."""
CONNECT_TIMEOUT = 20.0
"""Seconds allowed for resolving the server's name and connecting to it."""
IDLE_TIMEOUT = 60.0
MAX_REDIRECTS = 20

Report = Callable[[str], None]

_REDIRECTS = {301, 302, 303, 307, 308}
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
    text = systemfile.read(path)
    if len(_UNPINNED.findall(text)) != len(unpinned):
        raise source.fault(("downloads",), '--pin needs each sha256 = "" on a line of its own')
    for number, download in unpinned:
        with _located_errors(source, number):
            checksum = _fetch(download, source.folder / CACHE, report).name
        if systemfile.read(path) != text:
            raise source.fault(("downloads",), "the file was edited during the download: run --pin again")
        text = _UNPINNED.sub(rf'\g<1>"{checksum}"', text, count=1)
        systemfile.rewrite(path, text)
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
    except (RequestFailed, OSError) as error:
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
        with draft.open("wb") as file:
            blocking(_receive(download, file))
        checksum = _checksum(draft)
        if download.sha256 and checksum != download.sha256:
            raise UnusableFile(f"the file's SHA-256 is {checksum}, not {download.sha256}, so it is not used")
        return draft.replace(cache / checksum)


async def _receive(download: Download, file: IO[bytes]) -> None:
    from aiohttp import CookieJar  # late, because it is slow to import

    cookies = CookieJar(
        unsafe=True, quote_cookie=False
    )  # a redirect's target may need them, also at an IP address
    tls = ssl.create_default_context()
    url = _resolved(URL(), download.url)
    for _ in range(MAX_REDIRECTS + 1):
        # Without a checksum, only TLS protects the download. Require HTTPS for every request, including redirects.
        if not download.sha256 and url.scheme != "https" and not is_loopback(url.host or ""):
            raise UnusableFile(f"--pin needs https, but {url.host} is plain HTTP: enter sha256 yourself")
        async with stream(
            "GET",
            url,
            timeout=IDLE_TIMEOUT,
            connect_timeout=CONNECT_TIMEOUT,
            proxy=proxy_for(url),
            ssl=tls,
            cookies=cookies,
            headers={"Accept-Encoding": "identity"},
            # Some servers label a .tgz as gzip-encoded, and published checksums are those of the .tgz.
            auto_decompress=False,
        ) as response:
            if response.status == HTTPStatus.OK:
                async for chunk in response.content.iter_any():
                    if file.tell() + len(chunk) > MAX_FILE_BYTES:
                        raise RequestFailed(f"the file is larger than {MAX_FILE_BYTES:,} bytes")
                    file.write(chunk)
                return
        if response.status not in _REDIRECTS or "Location" not in response.headers:
            raise UnusableFile(f"the server responds with status {response.status}: check the URL")
        url = _resolved(url, response.headers["Location"])
    raise RequestFailed(f"more than {MAX_REDIRECTS} redirects")


def _resolved(base: URL, location: str) -> URL:
    """The URL that `location` names, relative to `base`. The credentials of `base` go only to the same server."""
    try:
        # A signed URL is valid only with the percent-encoding that it was given, which yarl would normalise.
        url = base.join(URL(quote(location, safe=string.punctuation), encoded=True))
        if url.is_absolute():
            url = url.with_host(URL(location).host or base.host or "")
        is_upgrade = (base.port, url.port, url.scheme) == (80, 443, "https")
        is_same_port = (base.scheme, base.port) == (url.scheme, url.port)
        if base.user and not url.user and url.host == base.host and (is_same_port or is_upgrade):
            return url.with_user(base.user).with_password(base.password)
    except ValueError as error:
        raise RequestFailed("the URL is not valid") from error
    return url


def _checksum(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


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
            with content, (folder / name).open("wb") as file:
                shutil.copyfileobj(content, file)
            missing.remove(name)
    except (tarfile.TarError, zipfile.BadZipFile, EOFError, zlib.error) as error:
        raise UnusableFile(
            "`extract` needs a complete tar or zip archive, and this file is not one"
        ) from error
    if missing:
        raise UnusableFile(f"the archive has no file named {', '.join(missing)}")


def _regular_files(archive: Path) -> Iterator[tuple[str, int, Callable[[], IO[bytes] | None]]]:
    """Each regular file of a tar or zip archive: its path, its size, and a function that opens it."""
    with archive.open("rb") as file:
        is_zip = file.read(2) == b"PK"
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
