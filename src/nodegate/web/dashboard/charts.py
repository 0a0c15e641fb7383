"""Line charts of the last hour."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import date, timedelta
from itertools import cycle
from pathlib import Path
from typing import Any

import nicegui.elements.echart  # noqa: F401 -- serves the library that `Plot` fetches
from nicegui import ui
from nicegui.element import Element

from nodegate.common.model import Instant
from nodegate.monitoring.history import Point
from nodegate.web.dashboard.formats import spark, window
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import LiveData

POINTS = 180
"""Points of one line: 20 seconds each, which is about one for three pixels of a screen."""
UPDATES_PER_REDRAW = 5
"""Updates between two redraws of a chart: 10 seconds, half a point."""
COLOURS = ("#2f7fb3", "#c0504d", "#c98a1b", "#3c9460", "#7d6bb0", "#5f7486", "#b0568d", "#4a9a9a")
"""Readable on light and dark backgrounds."""
GREY = "#7b8896"
FIXED_COLOURS = {
    "up": "#3c9460",
    "degraded": "#c98a1b",
    "down": "#c0504d",
    "unknown": GREY,
    "errors": "#c0504d",
    "pool": GREY,
    "this node": COLOURS[0],
}
"""Lines with a fixed colour."""

Lines = Callable[[Instant], Mapping[str, Sequence[Point]]]
"""Returns the points since a time, by legend label."""


class Plot(Element, component=Path("assets") / "plot.js"):
    def __init__(self, title: str) -> None:
        super().__init__()
        self.props.update({"options": _options(), "role": "img", "aria-label": f"{title}, the last hour"})
        self.classes("chart")


def chart(frame: Frame, title: str, lines: Lines, *, unit: float = 1, of_node: bool = False) -> None:
    """Draw a chart of the last hour; values are multiplied by `unit`. A node's chart has a legend only for several
    lines, and need not start at zero."""
    plot, zone = Plot(title), frame.zone

    def show(data: LiveData) -> None:
        since, options = window(data.snapshot.started_at, data.at), _options()
        found = lines(since)
        if of_node:
            options["yAxis"] |= {"min": None, "scale": True}
            options["legend"]["show"] = len(found) > 1
        options["xAxis"] |= {"min": zone.chart_millis(since), "max": zone.chart_millis(data.at)}
        for (label, points), colour in zip(found.items(), cycle(COLOURS), strict=False):
            drawn = [[zone.chart_millis(point.at), round(point.value * unit, 3)] for point in points]
            options["series"].append(_line(label, drawn, FIXED_COLOURS.get(label, colour)))
        plot.props["options"] = options
        plot.update()

    frame.on_update(show, every=3 * UPDATES_PER_REDRAW if of_node else UPDATES_PER_REDRAW)


def daily_chart(label: str) -> Callable[[date, date, Mapping[date, int]], None]:
    """Add a bar chart. Returns the function that draws it, from the first day to the last."""
    plot = Plot(label)
    plot.props["aria-label"] = f"{label} per day"

    def draw(first: date, last: date, values: Mapping[date, int]) -> None:
        days, options = [first + timedelta(number) for number in range((last - first).days + 1)], _options()
        options["xAxis"] |= {"type": "category", "data": [day.isoformat() for day in days]}
        options["yAxis"]["minInterval"] = 1
        options["series"] = [
            _line(label, [], COLOURS[0]) | {"type": "bar", "data": [values.get(day, 0) for day in days]}
        ]
        plot.props["options"] = options
        plot.update()

    return draw


def sparkline(frame: Frame, name: str, label: str) -> None:
    """A small line without axes beside a figure: the series `name` in the last hour."""
    svg = ui.element("svg").classes("trend")
    svg.props(
        f'viewBox="0 0 80 20" preserveAspectRatio="none" role="img" aria-label="{label}, the last hour"'
    )
    with svg:
        path = ui.element("path").props('d="M0 19"')

    def show(data: LiveData) -> None:
        since = window(data.snapshot.started_at, data.at)
        points = frame.context.history.series(name, since=since, points=80)
        path.props["d"] = spark(points, since, data.at) or "M0 19"

    frame.on_update(show, every=UPDATES_PER_REDRAW)


def _line(label: str, data: list[list[float]], colour: str) -> dict[str, Any]:
    return {
        "name": label, "type": "line", "data": data, "showSymbol": False, "animation": False,
        "lineStyle": {"width": 1.5, "color": colour}, "itemStyle": {"color": colour},
    }  # fmt: skip


def _options() -> dict[str, Any]:
    text_style = {"color": GREY, "fontFamily": "system-ui, sans-serif", "fontSize": 12}
    line = {"lineStyle": {"color": "rgba(128,140,155,.25)"}}
    return {
        "animation": False,
        "useUTC": True,  # see Zone.chart_millis
        "textStyle": text_style,
        "grid": {"left": 8, "right": 18, "top": 30, "bottom": 4, "containLabel": True},
        "legend": {"left": 0, "top": 0, "icon": "roundRect", "itemWidth": 14, "itemHeight": 3, "textStyle": text_style},
        "tooltip": {"trigger": "axis", "confine": True, "renderMode": "richText"},
        "xAxis": {"type": "time", "axisLabel": text_style | {"hideOverlap": True}, "axisLine": line, "axisTick": {"show": False}},
        "yAxis": {"type": "value", "min": 0, "axisLabel": text_style, "splitLine": line},
        "series": [],
    }  # fmt: skip
