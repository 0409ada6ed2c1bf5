"""Compares handlers with the same functions without the attribute: errors, warnings, results, and drops around COMMIT.

python3 tests/compat/shapes/compare.py [TEXT]                    checks today's attribute, on the shapes whose names have TEXT
python3 tests/compat/shapes/compare.py record VERSION COMMIT     records what a release does; repeat it after adding shapes
"""

import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from catalog import shapes
from programs import HERE, ROOT, build, observe
from shape import Shape


def record(version: str, commit: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "--extract"], input=archive, cwd=directory, check=True)
        facts = observe(shapes(), Shape.with_attribute, build(Path(directory)))
    lines = [f"{name} => {fact}\n" for name, fact in facts.items()]
    (HERE / f"releases/{version}.txt").write_text("".join(lines))


def releases() -> dict[str, dict[str, str]]:
    """What each shape did on each release."""
    files = sorted(HERE.glob("releases/*.txt"))
    return {file.stem: dict(line.split(" => ") for line in file.read_text().splitlines()) for file in files}


def exceptions() -> dict[str, tuple[str, list[str]]]:
    """What each excepted shape does today, and the releases on which it was better."""
    found = {}
    for exception in tomllib.loads((HERE / "exceptions.toml").read_text())["exception"]:
        if not exception.get("reason"):
            sys.exit(f"exceptions.toml gives no reason for {exception}")
        for name, fact in exception["shapes"].items():
            found[name] = (fact, exception["better_on"])
    return found


def is_better(earlier: str, today: str, plain: str) -> bool:
    """Whether a release was right where today's attribute is not, or compiled what no longer does."""
    was_right = earlier == plain and today != plain
    return was_right or (today.startswith("error") and not earlier.startswith("error"))


def check(text: str) -> None:
    chosen = [shape for shape in shapes() if text in shape.name]
    options = build(ROOT)
    plain = observe(chosen, Shape.plain, options)
    today = observe(chosen, Shape.with_attribute, options)
    recorded = releases()
    excepted = exceptions()

    faults = [f"exceptions.toml has no such shape: {name}" for name in excepted if text in name and name not in today]
    for name, fact in today.items():
        better_on = [version for version, facts in recorded.items() if is_better(facts[name], fact, plain[name])]
        if (fact, better_on) != excepted.get(name, (plain[name], [])):
            versions = {"plain": plain} | recorded | {"today": today}
            faults.append("\n".join([name, *(f"    {version}: {facts[name]}" for version, facts in versions.items())]))

    for version, facts in (recorded | {"today": today}).items():
        right = sum(facts[name] == fact for name, fact in plain.items())
        print(f"{version}: {right} of {len(plain)} shapes behave as the plain function does")
    if faults:
        sys.exit("\n".join([*faults, "Fix the attribute, or give the reason in tests/compat/shapes/exceptions.toml."]))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", str(release), str(revision)]:
            record(release, revision)
        case [] | [_]:
            check("".join(sys.argv[1:]))
        case _:
            sys.exit(__doc__)
