"""Which files in the folder `kinds` are kind files."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.base.kind_files import built_in_kind_files, kind_paths

KIND = built_in_kind_files()["bitcoin"].read_text(encoding="utf-8")
OTHERS = {
    "policy": 'kind = "evm"\n[methods.eth_getProof]\ndeny = true\n',
    "node list": '[[nodes]]\nkind = "evm"\nurl = "http://192.0.2.1:8545"\n',
    "configuration": "[gateway]\n[probe]\ninterval = 5\n",
    "template": "kind = {{ kind }}\n",
    "empty": "",
}
KINDS = {"valid": KIND, "not TOML": f"{KIND}\n= 1", "misspelt": KIND.replace("[probe", "[prob")}


@pytest.mark.parametrize("name", [*OTHERS, *KINDS])
def test_other_files_are_ignored_but_invalid_kind_files_are_not(tmp_path: Path, name: str) -> None:
    (tmp_path / "bitcoin.toml").write_text((OTHERS | KINDS)[name], encoding="utf-8")
    assert ("bitcoin" in kind_paths(tmp_path)) == (name in KINDS)
