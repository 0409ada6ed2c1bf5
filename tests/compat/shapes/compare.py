"""Compares handlers with the same functions without the attribute: errors, warnings, results, and drops around COMMIT.

python3 tests/compat/shapes/compare.py [TEXT]    checks the shapes whose names have TEXT
"""

import sys
import tomllib

from catalog import shapes
from programs import HERE, ROOT, build, observe
from shape import Shape


def exceptions() -> dict[str, str]:
    """What each excepted shape does."""
    found: dict[str, str] = {}
    for exception in tomllib.loads((HERE / "exceptions.toml").read_text())["exception"]:
        if not exception.get("reason"):
            sys.exit(f"exceptions.toml gives no reason for {exception}")
        found |= exception["shapes"]
    return found


def check(text: str) -> None:
    chosen = [shape for shape in shapes() if text in shape.name]
    options = build(ROOT)
    plain = observe(chosen, Shape.plain, options)
    handlers = observe(chosen, Shape.with_attribute, options)
    excepted = exceptions()

    faults = [f"exceptions.toml has no such shape: {name}" for name in excepted if text in name and name not in handlers]
    for name, fact in handlers.items():
        if fact != excepted.get(name, plain[name]):
            faults.append(f"{name}\n    plain: {plain[name]}\n    with the attribute: {fact}")

    right = sum(handlers[name] == fact for name, fact in plain.items())
    print(f"{right} of {len(plain)} shapes behave as the plain function does")
    if faults:
        sys.exit("\n".join([*faults, "Fix the attribute, or give the reason in tests/compat/shapes/exceptions.toml."]))


if __name__ == "__main__":
    if len(sys.argv) > 2:
        sys.exit(__doc__)
    check("".join(sys.argv[1:]))
