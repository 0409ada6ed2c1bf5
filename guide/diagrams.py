"""Draws `diagrams/NAME.txt` as `src/images/NAME.svg`. With --check, fails if an image is out of date.

A source describes a sequence diagram:

    A title for screen readers
    Worker | Database
    Worker -> Database: a request
    Database ~> Worker: an answer
    Worker: a note

The image has its own background, so that it can be read in a dark theme too.
"""

import re
import sys
from html import escape
from pathlib import Path

GUIDE = Path(__file__).parent
WIDTH, MARGIN, ROW = 740, 110, 34


def box(x: int, y: int, label: str, colour: str) -> list[str]:
    half = 4 * len(label) + 12
    return [
        f'<rect x="{x - half}" y="{y - 18}" width="{2 * half}" height="26" rx="4" fill="{colour}"/>',
        f'<text x="{x}" y="{y}">{escape(label)}</text>',
    ]


def arrow(start: int, end: int, y: int, label: str, dashes: str) -> list[str]:
    back = -9 if end > start else 9
    return [
        f'<text x="{(start + end) // 2}" y="{y - 3}">{escape(label)}</text>',
        f'<path d="M{start} {y + 4}H{end}" stroke="#222" stroke-dasharray="{dashes}"/>',
        f'<path d="M{end} {y + 4}l{back} -4v8z"/>',
    ]


def draw(source: str) -> str:
    title, head, *steps = source.splitlines()
    names = head.split(" | ")
    xs = {name: MARGIN + i * (WIDTH - 2 * MARGIN) // (len(names) - 1) for i, name in enumerate(names)}
    height = ROW * (len(steps) + 1) + 22
    svg = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        'font-family="sans-serif" font-size="14" fill="#222" text-anchor="middle">',
        f"<title>{escape(title)}</title>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>',
    ]
    for name, x in xs.items():
        svg += [f'<path d="M{x} 38V{height - 6}" stroke="#bbb"/>', *box(x, 30, name, "#c9def5")]
    for row, step in enumerate(steps, 1):
        who, label = step.split(": ", 1)
        y = 32 + row * ROW
        if ends := re.fullmatch(r"(.+) ([-~])> (.+)", who):
            svg += arrow(xs[ends[1]], xs[ends[3]], y, label, "5 4" if ends[2] == "~" else "none")
        else:
            svg += box(xs[who], y, label, "#f7e3a8")
    return "\n".join(svg) + "\n</svg>\n"


for source in sorted(GUIDE.glob("diagrams/*.txt")):
    image, drawn = GUIDE / f"src/images/{source.stem}.svg", draw(source.read_text("utf-8"))
    if "--check" not in sys.argv:
        image.write_text(drawn, "utf-8")
    elif not image.exists() or image.read_text("utf-8") != drawn:
        sys.exit(f"{image} is out of date; run `python3 guide/diagrams.py`")
