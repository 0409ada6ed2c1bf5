"""Chooses what `.ci/run` runs for a change. The choice depends only on these functions' arguments, so a failure repeats."""

from dataclasses import dataclass
from fnmatch import fnmatchcase

# The declared minutes of all slices in one run.
BUDGET = 10


@dataclass(frozen=True)
class Slice:
    """What the choice needs of an entry of `tests/tiers.toml`, which explains the fields."""

    name: str
    minutes: int
    paths: tuple[str, ...]


@dataclass(frozen=True)
class Choice:
    """The tiers and the slices of one run, by name."""

    tiers: list[str]
    # The slices that run because they guard a changed file.
    touched: list[str]
    # The slice that runs in the minutes that those leave.
    rotating: str | None
    # The slices that guard a changed file, but do not fit into the budget.
    left: list[str]

    def slices(self) -> list[str]:
        return [*self.touched, self.rotating] if self.rotating else self.touched


def matches(path: str, file: str) -> bool:
    """A path that ends in a slash is a folder. In any other, `*` stands for any text, including slashes."""
    return fnmatchcase(file, f"{path}*" if path.endswith("/") else path)


def guards(entry: Slice, files: frozenset[str]) -> bool:
    return any(matches(path, file) for path in entry.paths for file in files)


def stale_paths(slices: list[Slice], files: frozenset[str]) -> list[str]:
    """An error for each slice that guards nothing, and for each path that matches none of the repository's files."""
    errors = [f"the slice `{entry.name}` has no `paths`" for entry in slices if not entry.paths]
    for entry in slices:
        for path in entry.paths:
            if not any(matches(path, file) for file in files):
                errors.append(f"the slice `{entry.name}` guards `{path}`, which matches no file")
    return errors


def is_only_documentation(changed: frozenset[str]) -> bool:
    return bool(changed) and all(file.startswith("guide/") or file.endswith(".md") for file in changed)


def choose(slices: list[Slice], changed: frozenset[str], turn: int) -> Choice:
    """Fills the budget. `slices` are in the order of their rank, and `turn` says at which of them the rotation starts."""
    touched: list[Slice] = []
    left: list[Slice] = []
    minutes_left = BUDGET
    for entry in slices:
        if not guards(entry, changed):
            continue
        if entry.minutes <= minutes_left:
            touched.append(entry)
            minutes_left -= entry.minutes
        else:
            left.append(entry)

    # Documentation cannot break the brokers' contracts, nor a slice that does not guard it.
    tiers, rotating = ["ci"], None
    if not is_only_documentation(changed):
        tiers.append("contracts")
        start = turn % len(slices)
        others = (entry for entry in slices[start:] + slices[:start] if entry not in touched)
        rotating = next((entry.name for entry in others if entry.minutes <= minutes_left), None)

    return Choice(tiers, [entry.name for entry in touched], rotating, [entry.name for entry in left])
