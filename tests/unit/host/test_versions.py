"""The services' copy of nodegate notices that its original has been upgraded."""

import sys

import pytest

from nodegate import __version__
from nodegate.host.versions import upgrade_advice


@pytest.mark.parametrize(
    ("original", "is_advised"), [("99.0.0", True), (__version__, False), ("0.7.0", False)]
)
def test_the_copy_names_a_newer_original(tmp_path, monkeypatch, original, is_advised):
    (tmp_path / f"tool/lib/python3.13/site-packages/nodegate-{original}.dist-info").mkdir(parents=True)
    (tmp_path / "copied-from").write_text(f"uv pip install\n{tmp_path}/tool/bin/nodegate\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    advice = upgrade_advice("install")
    assert (advice is not None and f"sudo {tmp_path}/tool/bin/nodegate install" in advice) is is_advised
