"""An mdBook preprocessor that adds a page for each file of the repository that the guide links to.

The chapters link to examples and other files by relative paths. Those lie outside of the book, so the links would lead
nowhere once the book is served or copied.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
CHAPTERS = ROOT / "guide/src"
LANGUAGES = {".rs": "rust,ignore", ".yml": "yaml"}
# Code is matched first, so that what looks like a link in it is left alone.
CODE_OR_LINK = re.compile(r"(?ms)^ *```.*?^ *```|`[^`\n]+`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)")

Chapter = dict[str, Any]


def name(file: Path) -> str:
    return file.relative_to(ROOT).as_posix()


def place(file: Path) -> str:
    """The file's path in the book. All pages lie in one folder, so a link is the same from each."""
    if file.is_relative_to(CHAPTERS):
        return file.relative_to(CHAPTERS).as_posix()
    return f"file-{re.sub(r'[/.]', '-', name(file))}.md"


def relink(text: str, folder: Path, linked: set[Path]) -> str:
    """Points the links of a text at pages of the book, and adds the files that need a page to `linked`."""

    def replace(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        file = Path(os.path.normpath(folder / match["path"]))
        if not file.exists():
            sys.exit(f"a link in {folder} leads to {match['path']}, which does not exist")
        if not file.is_relative_to(CHAPTERS):
            linked.add(file)
        return f"]({place(file)}{match['anchor'] or ''})"

    return CODE_OR_LINK.sub(replace, text)


def show(file: Path, linked: set[Path]) -> str:
    if file.is_dir():
        return f"# {name(file)}\n\n" + "".join(f"- `{child.name}`\n" for child in sorted(file.iterdir()))
    text = file.read_text("utf-8")
    if file.suffix == ".md":
        return relink(text if text.startswith("# ") else f"# {name(file)}\n\n{text}", file.parent, linked)
    return f"# {name(file)}\n\n````{LANGUAGES.get(file.suffix, file.suffix[1:])}\n{text}````\n"


def chapter(title: str, path: str, content: str, number: list[int], below: list[Chapter]) -> Chapter:
    """The sidebar folds chapters by the length of their `number`, which it does not show."""
    fields = {"name": title, "path": path, "content": content, "number": number, "sub_items": below}
    return {"Chapter": fields | {"parent_names": []}}


def add_files(items: list[Any]) -> None:
    linked: set[Path] = set()
    for item in items:
        if "Chapter" in item:
            item["Chapter"]["content"] = relink(item["Chapter"]["content"], CHAPTERS, linked)
    pages: dict[Path, str] = {}
    while missing := linked - pages.keys():
        pages |= {file: show(file, linked) for file in missing}
    files = sorted(pages)
    contents = "# Linked files\n\n" + "".join(f"- [{name(file)}]({place(file)})\n" for file in files)
    below = [chapter(name(file), place(file), pages[file], [len(items), 1], []) for file in files]
    items.append(chapter("Linked files", "files.md", contents, [len(items)], below))


if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    add_files(book["items"])
    json.dump(book, sys.stdout)
