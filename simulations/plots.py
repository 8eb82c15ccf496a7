"""Draw SVG plots of experiments and simulation runs. Equal data gives identical output.

This is the only module that imports matplotlib, which the ``plots`` extra installs.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate, pairwise

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, FixedLocator

Points = Sequence[tuple[float, float]]
_INK = "#010203"
"""A placeholder colour that HTML reports replace with the text colour. SVG output would omit pure black."""
_COLOURS = ("#3b7dd8", "#e0882f", "#3a9d5d", "#c8443c", "#8a63c9", "#7f7f7f", "#c9a227", "#2fa6a6")
_SPAN = "#c8443c"
_GAP = 0.35
"""The gap between two rows, as a fraction of a bar's height."""


@dataclass(frozen=True, slots=True)
class Bar:
    """A bar in a timeline chart. ``row`` 0 is the top, ``label`` is drawn if it fits, and ``colour`` is a palette
    index.
    """

    row: int
    from_: float
    to: float
    label: str
    colour: int
    is_pale: bool = False


def lines(
    series: Mapping[str, Points],
    *,
    title: str,
    x: str,
    y: str,
    logarithmic: bool = False,
    logarithmic_x: bool = False,
) -> str:
    """Return an SVG line chart of (x, y) ``series``. ``logarithmic`` scales the y axis, which still shows 0."""
    with mpl.rc_context({"svg.hashsalt": "gary", "svg.fonttype": "none", "font.size": 9.0}):
        figure = Figure(figsize=(6.4, 3.6), layout="constrained")
        axes = figure.subplots()
        for number, (name, points) in enumerate(series.items()):
            xs, ys = zip(*points, strict=True)
            axes.plot(xs, ys, marker="osv^Dx+*"[number % 8], markersize=4, linewidth=1.2, label=name)
        if logarithmic:
            axes.set_yscale("symlog", linthresh=1)
        if logarithmic_x:
            axes.set_xscale("log")
        axes.set_ylim(bottom=0)
        axes.set(title=title, xlabel=x, ylabel=y)
        axes.legend(frameon=False, fontsize=8)
        return _svg(figure)


def timeline(
    series: Mapping[str, Points],
    spans: Sequence[tuple[float, float]],
    *,
    name: str,
    y: str,
    percent: bool = False,
    in_bytes: bool = False,
    logarithmic: bool = False,
) -> str:
    """Return an HTML step chart over time in seconds, with the fault periods ``spans`` shaded.

    ``name`` must be unique in the page. ``in_bytes`` labels the y axis with byte units, and ``logarithmic`` scales it
    logarithmically above 100.
    """
    with _for_a_page(name):
        figure, axes = _figure(2.4)
        # Fixed margins align the time axes of all charts on a page.
        figure.subplots_adjust(left=0.085, right=0.985, bottom=0.19, top=0.9)
        for low, high in spans:
            axes.axvspan(low, high, color=_SPAN, alpha=0.07, linewidth=0)
        for number, (label, points) in enumerate(series.items()):
            xs, ys = zip(*points, strict=True) if points else ((), ())
            axes.step(xs, ys, where="post", linewidth=1.4, color=_COLOURS[number], label=label)
        axes.set(xlabel="seconds", ylabel=y)
        if logarithmic:
            axes.set_yscale("symlog", linthresh=100, linscale=0.3)
            axes.yaxis.set_major_locator(FixedLocator([0.0, *(10.0**exponent for exponent in range(3, 13))]))
        if in_bytes:
            axes.yaxis.set_major_formatter(EngFormatter("B"))
        highest = max((value for points in series.values() for _, value in points), default=0.0)
        axes.set_ylim(0, 1.04 if percent else (highest or 1.0) * (2.0 if logarithmic else 1.06))
        if percent:
            axes.yaxis.set_major_formatter(lambda value, _: f"{value:.0%}")
        axes.set_xlim(0, max((at_s for points in series.values() for at_s, _ in points), default=1.0))
        if len(series) > 1:
            _legend(axes)
        return _for_page(figure, name)


def distribution(values: Sequence[float], marks: Mapping[str, float], *, name: str, x: str) -> str:
    """Return an HTML chart of the cumulative distribution of ``values``, with vertical lines at ``marks``."""
    with _for_a_page(name):
        figure, axes = _figure(2.4)
        # Fixed margins align the axes of all charts on a page.
        figure.subplots_adjust(left=0.085, right=0.985, bottom=0.19, top=0.9)
        ordered = sorted(values)
        shares = [(number + 1) / len(ordered) for number in range(len(ordered))]
        axes.step([0.0, *ordered], [0.0, *shares], where="post", linewidth=1.6, color=_COLOURS[0])
        for (label, value), colour in zip(marks.items(), _COLOURS[1:], strict=False):
            axes.axvline(value, color=colour, linewidth=1.2, linestyle=":", label=label)
        axes.set(xlabel=x, ylabel="share")
        axes.set_ylim(0, 1.04)
        axes.set_xlim(0, 1.03 * ordered[-1])
        axes.yaxis.set_major_formatter(lambda value, _: f"{value:.0%}")
        _legend(axes)
        return _for_page(figure, name)


def bars(rows: Sequence[str], found: Sequence[Bar], spans: Sequence[tuple[float, float]], *, name: str) -> str:
    """Return an HTML Gantt chart over time in seconds. Bars that overlap within a row are stacked."""
    places = lanes(len(rows), found)
    tops = list(accumulate((max(1, len(set(of.values()))) + _GAP for of in places), initial=0.0))
    with _for_a_page(name):
        figure, axes = _figure(0.7 + 0.17 * tops[-1])
        figure.set_layout_engine("constrained")
        for low, high in spans:
            axes.axvspan(low, high, color=_SPAN, alpha=0.07, linewidth=0)
        end = max((bar.to for bar in found), default=1.0)
        for bar in found:
            y = tops[bar.row] + places[bar.row][bar] + 0.5
            colour = _COLOURS[bar.colour % len(_COLOURS)]
            axes.barh(y, bar.to - bar.from_, left=bar.from_, height=0.94, color=colour, alpha=0.3 if bar.is_pale else 1)
            if bar.to - bar.from_ > end * 0.012 * (len(bar.label) + 1):
                ink = _INK if bar.is_pale else "#ffffff"
                axes.text(bar.from_ + end * 0.003, y, bar.label, fontsize=6.5, va="center", color=ink, clip_on=True)
        axes.set_yticks([(top + below - _GAP) / 2 for top, below in pairwise(tops)], rows, fontsize=7)
        axes.set_ylim(tops[-1], -_GAP)
        axes.set_xlim(0, end)
        axes.set_xlabel("seconds")
        axes.grid(visible=False)
        return _for_page(figure, name)


def lanes(rows: int, found: Sequence[Bar]) -> list[dict[Bar, int]]:
    """Assign each bar a lane within its row, so that bars that overlap in time get different lanes."""
    found_at: list[dict[Bar, int]] = [{} for _ in range(rows)]
    free_from: list[list[float]] = [[] for _ in range(rows)]
    for bar in sorted(found, key=lambda bar: bar.from_):
        free = free_from[bar.row]
        lane = next((number for number, from_ in enumerate(free) if from_ <= bar.from_), len(free))
        free[lane : lane + 1] = [bar.to]
        found_at[bar.row][bar] = lane
    return found_at


def _legend(axes: Axes) -> None:
    axes.legend(frameon=False, fontsize=8, loc="lower left", bbox_to_anchor=(0, 1), ncols=4, borderaxespad=0.2)


def _figure(height: float) -> tuple[Figure, Axes]:
    figure = Figure(figsize=(9.0, height))
    axes = figure.subplots()
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(visible=True, linewidth=0.4, alpha=0.35)
    axes.set_axisbelow(True)
    return figure, axes


@contextmanager
def _for_a_page(name: str) -> Iterator[None]:
    with mpl.rc_context(
        {
            "svg.hashsalt": name,
            "svg.fonttype": "none",
            "font.size": 9.0,
            "font.family": "sans-serif",
            "text.color": _INK,
            "axes.labelcolor": _INK,
            "axes.edgecolor": _INK,
            "xtick.color": _INK,
            "ytick.color": _INK,
        }
    ):
        yield


def _for_page(figure: Figure, name: str) -> str:
    """Render a figure as inline SVG that fills the page width, uses the page's text colour, and has unique IDs."""
    svg = _svg(figure, transparent=True)
    svg = re.sub(r"<metadata>.*?</metadata>\n?", "", svg[svg.index("<svg") :], flags=re.DOTALL)
    svg = re.sub(r'<svg ([^>]*?)width="[^"]*"', r"<svg \1", svg, count=1)
    svg = re.sub(r'(<svg [^>]*?)height="[^"]*"', r'\1role="img"', svg, count=1)
    svg = svg.replace(_INK, "currentColor")
    svg = re.sub(r'(id="|url\(#|href="#)', rf"\g<1>{name}-", svg)
    return f'<div class="wide">{svg}</div>\n'


def _svg(figure: Figure, *, transparent: bool = False) -> str:
    written = io.StringIO()
    figure.savefig(written, format="svg", transparent=transparent, metadata={"Date": None, "Creator": None})
    # Strip the trailing spaces that matplotlib leaves in paths, since plots are committed to the repository.
    return "\n".join(line.rstrip() for line in written.getvalue().splitlines()) + "\n"
