"""The site of `make docs`: its build is strict, and its search works from the file system, without a network."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest
from playwright.async_api import expect

from support.clients.browser import chromium, needs_chromium
from support.manual import DOCS

pytestmark = pytest.mark.scenario

build = runpy.run_path(str(DOCS.parent / "scripts" / "site" / "build.py"))["build"]

SEARCHES = {
    "rate limit": "concepts/firewall",
    "high availability": "guides/high-availability",
    "sticky": "concepts/failover",
    "service discovery": "guides/service-discovery",
    "rolling upgrade": "guides/rolling-upgrades",
    "allowlist": "guides/firewall",
    "DDoS": "concepts/firewall",
    "troubleshooting": "troubleshooting",
    "Let's Encrypt": "guides/https",
    "several chains": "guides/multiple-chains",
    "MetaMask": "guides/api-keys",
    "Cloudflare": "guides/behind-a-proxy",
    "allow method": "guides/firewall",
    "Telegram": "guides/alerts",
    "Prometheus": "guides/monitoring",
    "backup": "guides/backup",
    "nginx": "guides/migrate",
    "Fabio": "guides/migrate",
    "eRPC": "guides/migrate",
    "fallback": "guides/fallback-provider",
    "indexer": "guides/caching",
}
"""Words that operators search for, and the page that must be among the first results."""
VISIBLE_RESULTS = 5


@needs_chromium
async def test_the_usual_search_words_find_their_pages_offline(tmp_path: Path) -> None:
    assert build(DOCS, tmp_path) == 0
    requests: list[str] = []
    async with chromium() as browser:
        page = await browser.new_page(offline=True)
        page.on("request", lambda request: requests.append(request.url))
        await page.goto((tmp_path / "site" / "index.html").as_uri())
        await page.locator(".md-search__button").click()
        results = page.locator("a[href*='?h=']")
        for words, path in SEARCHES.items():
            await page.get_by_role("combobox").fill("")
            await expect(results).to_have_count(0)
            await page.get_by_role("combobox").fill(words)
            await expect(results.first).to_be_visible()
            links = await results.evaluate_all("links => links.map(link => link.href)")
            assert path in re.findall(r"/site/([\w/-]+)\.html", " ".join(links))[:VISIBLE_RESULTS], words
    assert [url for url in requests if not url.startswith(("file:", "data:"))] == []


@pytest.mark.parametrize(
    ("contents", "text", "error"),
    [
        ("- [Page](page.md)", "[here](#page)", ""),
        ("- [Page](page.md)", "[there](gone.md)", "page does not exist"),
        ("- [Page](page.md)", "[there](README.md#gone)", "anchor does not exist"),
        ("", "", "does not list: page.md"),
    ],
)
def test_broken_links_and_unlisted_pages_fail_the_build(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], contents: str, text: str, error: str
) -> None:
    (docs := tmp_path / "docs").mkdir()
    (docs / "README.md").write_text(f"# Manual\n\n## Guides\n\n{contents}\n")
    (docs / "page.md").write_text(f"# Page\n\n{text}\n")
    assert (build(docs, tmp_path / "build") != 0) == bool(error)
    assert error in "".join(capfd.readouterr())
