"""Registers a node as its owner would in a browser: the form, the link in the mail, and the button."""

from __future__ import annotations

import html
import re

import aiohttp

from nodegate.cli.demo.environment import TIMEOUT, until
from nodegate.cli.demo.mailbox import Mailbox
from nodegate.errors import Unavailable
from nodegate.lab.process import LabNode

OWNER = "volunteer@example.org"
FORM_ATTEMPTS = 5
"""Attempts to submit the form. The page checks the node with a fixed timeout, which a busy machine can exceed."""

_FORM_TOKEN = re.compile(r'name="form" value="([^"]+)"')
_CONFIRMATION_LINK = re.compile(r"http://\S+/confirm/\S+")
MAX_QUOTED_CHARS = 400


async def register(page_url: str, node: LabNode, mailbox: Mailbox) -> None:
    """Register `node` and confirm it with the mailed link. Raises Unavailable if the page rejects the node."""

    async def links() -> list[str]:
        return _CONFIRMATION_LINK.findall("\n".join(mailbox.texts))

    cookies = aiohttp.CookieJar(unsafe=True)  # accept cookies from an IP address
    async with aiohttp.ClientSession(cookie_jar=cookies, timeout=aiohttp.ClientTimeout(TIMEOUT)) as browser:
        for attempt in range(1, FORM_ATTEMPTS + 1):
            try:
                await _submit(browser, f"{page_url}/", email=OWNER, place=node.url, kind=node.kind)
                break
            except Unavailable:
                if attempt == FORM_ATTEMPTS:
                    raise
        found = await until(links, bool, "the confirmation mail")
        await _submit(browser, found[-1])


async def _submit(browser: aiohttp.ClientSession, url: str, **fields: str) -> None:
    """Load a form for its CSRF token and cookie, and send it."""
    try:
        async with browser.get(url) as response:
            token = _FORM_TOKEN.search(await _read_page(response))
        if token is None:
            raise Unavailable("the registration page has no form")
        async with browser.post(url, data={"form": token[1], **fields}) as response:
            await _read_page(response)
    except (aiohttp.ClientError, TimeoutError) as error:
        raise Unavailable(f"the registration page does not respond: {error}") from error


async def _read_page(response: aiohttp.ClientResponse) -> str:
    page = await response.text()
    if not response.ok:
        text = " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page)).split())
        raise Unavailable(f"the registration page responds with {response.status}: {text[:MAX_QUOTED_CHARS]}")
    return page
