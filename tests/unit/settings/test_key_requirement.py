"""`gateway.key_required` and its exceptions."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.settings.load import load_settings

POOLS = """
[pools.status]
[[nodes]]
url = "http://192.0.2.1:8545"
kind = "evm"
pool = "base"
"""


def write(folder: Path, gateway: str) -> Path:
    file = folder / "nodegate.toml"
    file.write_text(f"[gateway]\n{gateway}\n{POOLS}")
    return file


def test_every_pool_but_the_exceptions_requires_a_key(tmp_path: Path) -> None:
    file = write(tmp_path, 'key_required = true\nkeyless_pools = ["status", "base"]')
    gateway = load_settings(file, {}).gateway
    pools = ("main", "status", "base", "later")
    assert [pool for pool in pools if gateway.requires_key(pool)] == ["main", "later"]


@pytest.mark.parametrize(
    ("gateway", "key", "message"),
    [
        ('keyless_pools = ["bsae"]\nkey_required = true', "keyless_pools[0]", "did you mean 'base'?"),
        (
            'keyless_pools = ["main", "web"]\nkey_required = true',
            "keyless_pools[1]",
            "add the table [pools.web]",
        ),
        ('keyless_pools = ["status"]', "keyless_pools", "set gateway.key_required = true too"),
    ],
)
def test_an_exception_without_effect_is_an_error(
    tmp_path: Path, gateway: str, key: str, message: str
) -> None:
    with pytest.raises(BadDocument) as raised:
        load_settings(write(tmp_path, gateway), {})
    (fault,) = raised.value.faults
    assert (fault.line, fault.key) == (2, f"gateway.{key}")
    assert message in fault.message
