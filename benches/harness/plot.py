"""Draws bar charts as SVG."""

from dataclasses import dataclass
from xml.sax.saxutils import escape

COLOURS = ("#0b6e8a", "#9aa3ab", "#d9a441")
CHART_WIDTH, BAR_WIDTH, ROW_HEIGHT = 420, 250, 22


@dataclass
class Chart:
    title: str
    unit: str
    bars: dict[str, float]


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or value == 0 else f"{value:.3g}" if value >= 1 else f"{value:.2f}"


def draw(charts: list[Chart]) -> str:
    """Two charts in each row, each with its own scale from zero."""
    chart_height = 64 + ROW_HEIGHT * max(len(chart.bars) for chart in charts)
    size = f'width="{2 * CHART_WIDTH}" height="{(len(charts) + 1) // 2 * chart_height + 12}"'
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">']
    lines.append(f'<rect {size} fill="white"/>')
    for index, chart in enumerate(charts):
        lines.append(f'<g transform="translate({index % 2 * CHART_WIDTH + 16} {index // 2 * chart_height + 26})">')
        lines.append(
            f'<text font-weight="bold">{escape(chart.title)}</text><text y="18" fill="#555">{escape(chart.unit)}</text>'
        )
        for row, (name, value) in enumerate(chart.bars.items()):
            top, width = 28 + row * ROW_HEIGHT, round(value / max(chart.bars.values()) * BAR_WIDTH)
            lines.append(f'<text y="{top + 13}">{escape(name)}</text>')
            lines.append(f'<rect x="64" y="{top}" width="{width}" height="17" fill="{COLOURS[row]}"/>')
            lines.append(f'<text x="{width + 70}" y="{top + 13}">{number(value)}</text>')
        lines.append("</g>")
    return "\n".join([*lines, "</svg>", ""])
