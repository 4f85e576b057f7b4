"""Draws the ratios as bars on a logarithmic scale, to the right where Danube is better and to the left where it is worse.

The chart has its own background, because a page's theme can differ from the system's, which is the one that an image sees.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

from results import Ratio, Results, rounded

WIDTH = 940
MARGIN = 16
ROW_HEIGHT = 20
BAR_HEIGHT = 13
#: The bars lie between these, which leaves room for the workloads on the left and the peers on the right.
PLOT_LEFT = 420
PLOT_RIGHT = 690
PLOT_TOP = 76
#: A longer bar is cut off at this power of two, so that it does not shrink the others.
EXPONENT_MAX = 4

STYLE = """
text { font: 12px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 15px } .title, .heading { font-weight: 600 } .muted { fill: #59636e }
.page { fill: #ffffff } .grid { stroke: #d8dee4 } .axis { stroke: #59636e }
.better { fill: #0969da } .worse { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .muted { fill: #9198a1 }
  .page { fill: #0d1117 } .grid { stroke: #30363d } .axis { stroke: #9198a1 }
  .better { fill: #4493f8 } .worse { fill: #f0883e }
}
"""


@dataclass(frozen=True)
class Scale:
    """Maps the ratios between two powers of two to positions."""

    low: int
    high: int

    def x(self, ratio: float) -> float:
        exponent = min(max(math.log2(ratio), self.low), self.high)
        return PLOT_LEFT + (PLOT_RIGHT - PLOT_LEFT) * (exponent - self.low) / (self.high - self.low)


def scale_for(ratios: Sequence[float]) -> Scale:
    exponents = [math.log2(ratio) for ratio in [0.5, 2, *ratios]]
    return Scale(max(math.floor(min(exponents)), -EXPONENT_MAX), min(math.ceil(max(exponents)), EXPONENT_MAX))


def text(x: float, y: float, content: str, style: str = "", anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y}" class="{style}" text-anchor="{anchor}">{escape(content)}</text>'


def grid(scale: Scale, bottom: int) -> list[str]:
    elements = []
    for exponent in range(scale.low, scale.high + 1):
        x = scale.x(2**exponent)
        style = "grid" if exponent else "axis"
        elements.append(f'<line x1="{x:.1f}" x2="{x:.1f}" y1="{PLOT_TOP}" y2="{bottom}" class="{style}"/>')
        elements.append(text(x, PLOT_TOP - 6, f"{2**exponent}×" if exponent >= 0 else f"1/{2**-exponent}", "muted", "middle"))
    return elements


def bar(scale: Scale, baseline: int, workload: str, ratio: Ratio) -> list[str]:
    left, right = sorted([scale.x(1), scale.x(ratio.value)])
    style = "better" if ratio.value >= 1 else "worse"
    top = baseline - BAR_HEIGHT + 2
    return [
        text(2 * MARGIN, baseline, workload),
        f'<rect x="{left:.1f}" y="{top}" width="{max(right - left, 1):.1f}" height="{BAR_HEIGHT}" class="{style}"/>',
        text(PLOT_RIGHT + 56, baseline, f"{rounded(ratio.value, 2)}×", "heading", "end"),
        text(PLOT_RIGHT + 64, baseline, ratio.peer, "muted"),
    ]


def draw(groups: Sequence[Results]) -> str:
    tables = {
        title: {row.workload: ratio for row in rows if (ratio := row.ratio())}
        for results in groups
        for title, rows in results.tables().items()
    }
    scale = scale_for([ratio.value for ratios in tables.values() for ratio in ratios.values()])
    rows = []
    y = PLOT_TOP - ROW_HEIGHT // 2
    for title, ratios in tables.items():
        if ratios:
            y += ROW_HEIGHT + 6
            rows.append(text(MARGIN, y, title, "heading"))
        for workload, ratio in ratios.items():
            y += ROW_HEIGHT
            rows += bar(scale, y, workload, ratio)
    height = y + ROW_HEIGHT
    title = "Danube against the best other system"
    warnings = dict.fromkeys(warning for results in groups for warning in results.warnings())
    subtitle = " ".join(warnings) or "Ratios of medians. Danube is better to the right of 1×, and worse to the left."
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{title}</title>",
        f"<style>{STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" class="page"/>',
        text(MARGIN, 26, title, "title"),
        text(MARGIN, 45, subtitle, "muted"),
        *grid(scale, y + 8),
        *rows,
        "</svg>",
    ]
    return "\n".join(elements) + "\n"
