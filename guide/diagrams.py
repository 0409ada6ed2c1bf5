"""Draws the guide's sequence diagrams. With --check, fails if one is out of date.

A diagram's source is a comment in its chapter, and its SVG is written right below it:

    <!-- sequence: A title for screen readers
    Worker | Database
    Worker -> Database: a request
    Database ~> Worker: an answer
    Worker: a note
    -->

The SVG is inline because docs.rs serves no image files. It uses the text's colour, so it follows every theme.
"""

import re
import sys
from html import escape
from pathlib import Path

WIDTH, MARGIN, ROW = 740, 110, 34
DIAGRAM = re.compile(r"(<!-- sequence: ([^\n]+)\n(.*?)\n-->\n)(?:<div><svg.*?</svg></div>\n)?", re.DOTALL)


def box(x, y, label, colour):
    half = 4 * len(label) + 12
    return [
        f'<rect x="{x - half}" y="{y - 18}" width="{2 * half}" height="26" rx="4" fill="{colour}"/>',
        f'<text x="{x}" y="{y}" fill="#111">{escape(label)}</text>',
    ]


def arrow(start, end, y, label, dashes):
    back = -9 if end > start else 9
    return [
        f'<text x="{(start + end) // 2}" y="{y - 3}">{escape(label)}</text>',
        f'<path d="M{start} {y + 4}H{end}" stroke="currentColor" stroke-dasharray="{dashes}"/>',
        f'<path d="M{end} {y + 4}l{back} -4v8z"/>',
    ]


def draw(diagram):
    head, *steps = diagram[3].splitlines()
    names = head.split(" | ")
    xs = {name: MARGIN + i * (WIDTH - 2 * MARGIN) // (len(names) - 1) for i, name in enumerate(names)}
    height = ROW * (len(steps) + 1) + 10
    svg = [
        f'<div><svg role="img" aria-label="{escape(diagram[2])}" viewBox="0 0 {WIDTH} {height}"',
        f'style="max-width:{WIDTH}px;font:14px sans-serif;margin:1em 0" fill="currentColor" text-anchor="middle">',
    ]
    for name, x in xs.items():
        svg += [f'<path d="M{x} 28V{height}" stroke="currentColor" opacity=".35"/>', *box(x, 20, name, "#c9def5")]
    for row, step in enumerate(steps, 1):
        who, label = step.split(": ", 1)
        y = 22 + row * ROW
        if ends := re.fullmatch(r"(.+) ([-~])> (.+)", who):
            svg += arrow(xs[ends[1]], xs[ends[3]], y, label, "5 4" if ends[2] == "~" else "none")
        else:
            svg += box(xs[who], y, label, "#f7e3a8")
    return diagram[1] + "\n".join(svg) + "\n</svg></div>\n"


for chapter in sorted(Path(__file__).parent.glob("src/*.md")):
    old = chapter.read_text("utf-8")
    new = DIAGRAM.sub(draw, old)
    if new != old:
        if "--check" in sys.argv:
            sys.exit(f"{chapter}: a diagram is out of date; run `python3 guide/diagrams.py`")
        chapter.write_text(new, "utf-8")
