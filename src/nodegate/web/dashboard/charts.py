"""Charts and sparklines."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import date, timedelta
from itertools import cycle
from pathlib import Path
from typing import Any

import nicegui.elements.echart  # noqa: F401 -- serves the library that `Plot` fetches
from nicegui import ui
from nicegui.element import Element

from nodegate.model import Instant
from nodegate.monitoring.history import COARSE, Point
from nodegate.web.dashboard.formats import HEIGHT, Zone, spark, window
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import LiveData

POINTS = 180
"""Points per line in a chart of one hour. Each covers 20 seconds, or about three pixels."""
UPDATES_PER_REDRAW = 5
"""A chart is redrawn once in this many page updates. That is every 10 seconds, or twice for each new point."""
COLOURS = ("#3b82d6", "#8b6fd6", "#1f9d9d", "#c9679f", "#a3862e", "#5f7486", "#6f9c3d", "#c27a4e")
"""Line colours that are readable on light and dark backgrounds. Red, amber and green are reserved for states, in
`FIXED_COLOURS`."""
GREY = "#7b8896"
FIXED_COLOURS = {
    "up": "#2fa36b",
    "degraded": "#d9971e",
    "down": "#dc5057",
    "unknown": GREY,
    "errors": "#dc5057",
    "failed": "#dc5057",
    "refused": "#d9971e",
    "pool": GREY,
    "this node": COLOURS[0],
}
"""The colours of lines that always look the same, by legend label."""

Lines = Callable[[Instant], Mapping[str, Sequence[Point]]]
"""Returns the points since a time, by legend label."""


class Plot(Element, component=Path("assets") / "plot.js"):
    def __init__(self, label: str) -> None:
        super().__init__()
        self.props.update({"options": _options(), "label": label, "legend": False})
        self.classes("chart")

    def show(self, options: dict[str, Any]) -> None:
        """Draw the chart from ECharts `options`, with a legend if it has several lines."""
        self.props.update(options=options, legend=len(options["series"]) > 1)
        self.update()


def points_between(since: Instant, until: Instant, limit: int = POINTS) -> int:
    """The number of points for a line. Each covers at least five seconds: the rates of single seconds are mostly noise."""
    return min(limit, int((until - since) // COARSE))


def chart(
    frame: Frame, title: str, lines: Lines, *, unit: float = 1, of_node: bool = False
) -> Callable[[LiveData], None]:
    """Add a line chart of the last hour that updates itself, and return a function that redraws it at once.

    Values are multiplied by `unit`. `of_node` marks a chart of a single node, whose y-axis need not start at zero.
    """
    plot = Plot(f"{title}, last hour")

    def show(data: LiveData) -> None:
        since = window(data.snapshot.started_at, data.at)
        options = _time_options(frame.zone, lines(since), since, data.at, unit)
        if of_node:
            options["yAxis"] |= {"min": None, "scale": True}
        else:
            options["series"][0]["areaStyle"] = {"opacity": 0.1}
        plot.show(options)

    frame.on_update(show, every=3 * UPDATES_PER_REDRAW if of_node else UPDATES_PER_REDRAW)
    return show


def step_chart(frame: Frame, title: str) -> Callable[[Mapping[str, Sequence[Point]], Instant, Instant], None]:
    """Add a line chart for sparse data, with a dot on each point. Return a function that draws given lines in it,
    between two times."""
    plot = Plot(title)

    def draw(lines: Mapping[str, Sequence[Point]], since: Instant, until: Instant) -> None:
        options = _time_options(frame.zone, lines, since, until, 1)
        for line in options["series"]:
            line.update(showSymbol=True, symbol="circle", symbolSize=4)
        plot.show(options)

    return draw


def _time_options(
    zone: Zone, lines: Mapping[str, Sequence[Point]], since: Instant, until: Instant, unit: float
) -> dict[str, Any]:
    options = _options()
    options["xAxis"] |= {"min": zone.chart_millis(since), "max": zone.chart_millis(until)}
    for (label, points), colour in zip(lines.items(), cycle(COLOURS), strict=False):
        drawn = [[zone.chart_millis(point.at), round(point.value * unit, 3)] for point in points]
        options["series"].append(_line(label, drawn, FIXED_COLOURS.get(label, colour)))
    return options


def daily_chart(label: str) -> Callable[[date, date, Mapping[date, int]], None]:
    """Add a bar chart. Returns the function that draws it, from the first day to the last."""
    plot = Plot(f"{label} per day")

    def draw(first: date, last: date, values: Mapping[date, int]) -> None:
        days = [first + timedelta(number) for number in range((last - first).days + 1)]
        options = _options()
        options["xAxis"] |= {"type": "category", "data": [day.isoformat() for day in days]}
        options["xAxis"]["axisLabel"]["alignMinLabel"] = "left"  # a centred date would be cut off
        options["yAxis"]["minInterval"] = 1
        options["series"] = [
            _line(label, [], COLOURS[0])
            | {"type": "bar", "data": [values.get(day, 0) for day in days] if values else []}
        ]
        plot.show(options)

    return draw


def sparkline(frame: Frame, name: str, label: str) -> None:
    """Add a small line chart without axes, which shows the time series `name` over the last hour."""
    svg = ui.element("svg").classes("trend")
    svg.props(f'viewBox="0 0 80 20" preserveAspectRatio="none" role="img" aria-label="{label}, last hour"')
    with svg:
        area = ui.element("path").classes("area")
        line = ui.element("path")

    def show(data: LiveData) -> None:
        since = window(data.snapshot.started_at, data.at)
        points = frame.context.history.series(name, since=since, points=points_between(since, data.at, 60))
        # Scale the line to the time that its points cover, so that it always fills the sparkline's width.
        path = spark(points, points[0].at, points[-1].at, from_zero=True) if points else ""
        line.props["d"] = path
        area.props["d"] = path and f"{path}V{HEIGHT}H0Z"

    frame.on_update(show, every=UPDATES_PER_REDRAW)


def _line(label: str, data: list[list[float]], colour: str) -> dict[str, Any]:
    return {
        "name": label,
        "type": "line",
        "data": data,
        "showSymbol": False,
        "animation": False,
        "lineStyle": {"width": 1.5, "color": colour},
        "itemStyle": {"color": colour},
    }


def _options() -> dict[str, Any]:
    text_style = {"color": GREY, "fontFamily": "Roboto, sans-serif", "fontSize": 12}
    line = {"lineStyle": {"color": "rgba(128,140,155,.18)"}}
    return {
        "animation": False,
        # The timestamps are already shifted to the viewer's time zone.
        "useUTC": True,
        "textStyle": text_style,
        "grid": {"left": 2, "right": 26, "top": 10, "bottom": 4, "containLabel": True},
        "tooltip": {"trigger": "axis", "confine": True, "renderMode": "richText"},
        "xAxis": {
            "type": "time",
            # ECharts' `hideOverlap` respects `textMargin`, but ignores `padding`.
            "axisLabel": text_style | {"hideOverlap": True, "textMargin": [0, 8]},
            "axisLine": line,
            "axisTick": {"show": False},
        },
        "yAxis": {"type": "value", "min": 0, "splitNumber": 4, "axisLabel": text_style, "splitLine": line},
        "series": [],
    }
