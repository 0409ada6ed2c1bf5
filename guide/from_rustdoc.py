"""An mdBook preprocessor for chapters that are written as rustdoc modules.

It gives each chapter its title, moves the other headings down a level, and resolves `crate::` links: to another
chapter if there is one, otherwise to docs.rs. Items are looked up in the output of `cargo doc --all-features`.
"""

import json
import os
import re
import sys
from pathlib import Path

GUIDE = Path(__file__).resolve().parent
API = Path(os.environ.get("CARGO_TARGET_DIR", GUIDE.parent / "target")) / "doc/idem"


def page(path, kind="*"):
    *modules, name = path
    directory = API.joinpath(*modules)
    if kind == "*" and (directory / name / "index.html").exists():
        return directory / name / "index.html"
    return min(directory.glob(f"{kind}.{name}.html"), default=None)


def resolve(link):
    path, is_function, anchor = link[1].split("::"), link[2], link[3] or ""
    if path[:-1] in ([], ["guide"]) and (GUIDE / f"src/{path[-1]}.md").exists():
        return f"]({path[-1]}.md{anchor})"
    found = page(path, "fn" if is_function else "*")
    owner = page(path[:-1]) if not found and len(path) > 1 else None
    if owner and (member := re.search(rf'id="(\w+\.{path[-1]})"', owner.read_text("utf-8"))):
        found, anchor = owner, f"#{member[1]}"
    if not found:
        sys.exit(f"crate::{link[1]} is not in {API}; .ci/docs builds the API's pages first")
    return f"](https://docs.rs/idem-sqlx/latest/idem/{found.relative_to(API).as_posix()}{anchor})"


def convert(title, text):
    lines, in_code = [f"# {title}", ""], False
    for line in text.splitlines():
        if line.lstrip().startswith("```"):
            in_code = not in_code
            line = line.replace("```compile_fail", "```rust,compile_fail")
        elif not in_code:
            line = re.sub(r"^(#+ )", r"#\1", line)
            line = re.sub(r"\]\(crate::([\w:]+)(\(\))?(#[\w-]+)?\)", resolve, line)
        lines.append(line)
    return "\n".join(lines)


if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    for item in book["items"]:
        if "Chapter" in item:
            chapter = item["Chapter"]
            chapter["content"] = convert(chapter["name"], chapter["content"])
    json.dump(book, sys.stdout)
