"""Helm, and the chart that it is run on."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

CHART = Path(__file__).parents[3] / "deploy" / "chart"
HELM = shutil.which("helm") or shutil.which("helm", path=Path(sys.executable).parent)
ALL = ("--values", str(CHART / "ci" / "all-values.yaml"))
needs_helm = pytest.mark.skipif(HELM is None, reason="helm is not installed")


def helm(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(HELM), *words], capture_output=True, text=True, check=False)
