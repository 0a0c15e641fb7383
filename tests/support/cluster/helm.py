"""Helm, and the chart that it is run on."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from support.packages import installed

CHART = Path(__file__).parents[3] / "deploy" / "chart"
HELM = installed("helm")
ALL = ("--values", str(CHART / "ci" / "all-values.yaml"))
needs_helm = pytest.mark.skipif(HELM is None, reason="helm is not installed")


def helm(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(HELM), *words], capture_output=True, text=True, check=False)
