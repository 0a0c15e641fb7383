"""SVG bar charts for the docs: one row per proxy, one panel per measurement."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from pathlib import Path

_NAMES_WIDTH = 146
_PANEL_WIDTH = 120
_ROW_HEIGHT = 26
_TOP = 56
_MARGIN = 30
_MAX_BAR_PIXELS = 66
"""Width of the longest bar, leaving space for its label."""

_STYLE = """
    text { fill: #1f2328; font-size: 13px; }
    .small { fill: #57606a; font-size: 12px; }
    .bar { fill: #afb8c1; }
    .mine { fill: #0969da; }
    .one { stroke: #57606a; stroke-dasharray: 2 3; }
    @media (prefers-color-scheme: dark) {
      text { fill: #e6edf3; } .small { fill: #8b949e; } .bar { fill: #484f58; } .mine { fill: #58a6ff; }
      .one { stroke: #8b949e; }
    }
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Panel:
    """Bars by proxy (None: not measured). Adjacent panels with the same `scale` are comparable."""

    title: str
    scale: str
    bars: Mapping[str, float | None]


def write(file: Path, label: str, panels: Sequence[Panel], *, mine: str) -> None:
    """Write the chart, highlighting proxies whose name starts with `mine`. `label` is its alt text."""
    names = list(panels[0].bars)
    width = _NAMES_WIDTH + _PANEL_WIDTH * len(panels) + _MARGIN
    height = _TOP + _ROW_HEIGHT * len(names) + 8
    maxima = {
        panel.scale: max(
            bar or 0 for each in panels if each.scale == panel.scale for bar in each.bars.values()
        )
        for panel in panels
    }
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
        f'font-family="system-ui, sans-serif" role="img" aria-label="{escape(label)}">',
        f"  <style>{_STYLE}  </style>",
        *(_text(0, _TOP + _ROW_HEIGHT * row + 17, name) for row, name in enumerate(names)),
    ]
    for index, panel in enumerate(panels):
        if index == 0 or panel.scale != panels[index - 1].scale:
            parts.append(_text(_NAMES_WIDTH + _PANEL_WIDTH * index, 16, panel.scale, "small"))
        parts += _panel(
            panel, _NAMES_WIDTH + _PANEL_WIDTH * index, _MAX_BAR_PIXELS / (maxima[panel.scale] or 1), mine
        )
    file.parent.mkdir(exist_ok=True)
    file.write_text("\n".join([*parts, "</svg>", ""]), encoding="utf-8")


def _panel(panel: Panel, left: int, unit: float, mine: str) -> Iterator[str]:
    yield _text(left, 40, panel.title)
    for row, (name, bar) in enumerate(panel.bars.items()):
        top = _TOP + _ROW_HEIGHT * row
        if bar is None:
            yield _text(left, top + 17, "not measured", "small")
            continue
        style = "bar mine" if name.startswith(mine) else "bar"
        yield f'  <rect class="{style}" x="{left}" y="{top + 4}" width="{max(1, bar * unit):.1f}" height="18" rx="2"/>'
        yield _text(left + round(bar * unit) + 5, top + 17, f"{bar:.1f}")
    bottom = _TOP + _ROW_HEIGHT * len(panel.bars)
    yield f'  <path class="one" d="M{left + unit:.1f} {_TOP}V{bottom}"/>'


def _text(left: int, baseline: int, text: str, style: str = "") -> str:
    marked = f' class="{style}"' if style else ""
    return f'  <text{marked} x="{left}" y="{baseline}">{escape(text)}</text>'
