"""Line icons, as SVG paths in a box of 24 by 24. They are decoration: each has a label beside it."""

from __future__ import annotations

from nicegui import ui
from nicegui.element import Element


def _circle(x: float, y: float, radius: float) -> str:
    arc = f"a{radius} {radius} 0 1 0"
    return f"M{x - radius} {y}{arc} {2 * radius} 0{arc} {-2 * radius} 0"


ICONS = {
    "logo": "".join(_circle(x, y, 2.5) for x, y in ((5, 12), (19, 5), (19, 12), (19, 19)))
    + "M7.5 12h9M7.3 11l9.5-5M7.3 13l9.5 5",
    "overview": "M4 4h6v9H4zM14 4h6v5h-6zM4 17h6v3H4zM14 13h6v7h-6z",
    "alerts": "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 20.5h4",
    "nodes": "M4 4h16v6H4zM4 14h16v6H4zM8 7h1M8 17h1",
    "clients": _circle(12, 8, 4) + "M5 20a7 5 0 0 1 14 0",
    "keys": _circle(8, 16, 4) + "M11 13l9-9M16.5 7.5l3 3",
    "policy": "M12 3l8 3v6q0 6-8 9q-8-3-8-9V6z",
    "cache": "M13 3 5 14h6l-1 7 9-11h-6z",
    "plan": "M4 7l2 2 3-4M4 17l2 2 3-4M13 7h7M13 17h7",
    "events": "M3 12h4l3-7 4 14 3-7h4",
    "cluster": "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3",
    "registrations": "M4 13l3-8h10l3 8v6H4zM4 13h5l1 2h4l1-2h5",
    "zone": _circle(12, 12, 8) + "M12 8v4l3 2",
    "theme": _circle(12, 12, 8) + "M12 4v16M12 9h7M12 15h7",
    "logout": "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
    "warning": "M12 4l9 16H3zM12 10v4M12 17v.1",
    "critical": _circle(12, 12, 9) + "M9 9l6 6M15 9l-6 6",
}


def icon(name: str) -> Element:
    with ui.element("svg").classes("icon").props('viewBox="0 0 24 24" aria-hidden="true"') as svg:
        ui.element("path").props["d"] = ICONS[name]
    return svg
