"""Chooses what `.ci/run` runs for a change. The choice depends only on these functions' arguments, so a failure repeats."""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from fractions import Fraction
from functools import cache

# The declared minutes of all slices in one run.
BUDGET = 8
# The part of the budget that is kept for the rotation. Only the most specific slice may use it up.
FOR_ROTATION = 2

# `.ci/slices.py --start` rewrites these for every change.
BOOKKEEPING = {".ci/base", ".ci/next-slice"}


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
    # The slices that run because they guard a changed file, the most specific first.
    touched: list[str]
    # The slice that runs because it is its turn.
    rotating: str | None
    # The slices that guard a changed file, but do not fit into the budget.
    left: list[str]

    def slices(self) -> list[str]:
        return [*self.touched, self.rotating] if self.rotating else self.touched


def matches(path: str, file: str) -> bool:
    """A path that ends in a slash is a folder. In any other, `*` stands for any text, including slashes."""
    return fnmatchcase(file, f"{path}*" if path.endswith("/") else path)


@cache
def guarded(entry: Slice, files: frozenset[str]) -> set[str]:
    return {file for file in files if any(matches(path, file) for path in entry.paths)}


def stale_paths(slices: list[Slice], files: frozenset[str]) -> list[str]:
    """An error for each slice that guards nothing, and for each path that matches none of the repository's files."""
    errors = [f"the slice `{entry.name}` has no `paths`" for entry in slices if not entry.paths]
    for entry in slices:
        for path in entry.paths:
            if not any(matches(path, file) for file in files):
                errors.append(f"the slice `{entry.name}` guards `{path}`, which matches no file")
    return errors


def by_specificity(slices: list[Slice], files: frozenset[str], changed: frozenset[str]) -> list[Slice]:
    """The slices that guard a changed file. The larger the share of its files that have changed, the earlier one comes."""
    touched = [entry for entry in slices if guarded(entry, changed)]

    def share(entry: Slice) -> Fraction:
        # A file that was deleted is no longer among the repository's.
        return Fraction(len(guarded(entry, changed)), len(guarded(entry, files) | guarded(entry, changed)))

    return sorted(touched, key=share, reverse=True)


def is_only_documentation(changed: frozenset[str]) -> bool:
    changed = changed - BOOKKEEPING
    return bool(changed) and all(file.startswith("guide/") or file.endswith(".md") for file in changed)


def choose(slices: list[Slice], files: frozenset[str], changed: frozenset[str], due: str) -> Choice:
    """Fills the budget. `files` are all of the repository's, and `due` names the slice whose turn it is."""
    touched = by_specificity(slices, files, changed)
    chosen: list[Slice] = []

    def fits(entry: Slice, limit: int) -> bool:
        return entry not in chosen and sum(other.minutes for other in chosen) + entry.minutes <= limit

    for entry in touched:
        if fits(entry, BUDGET if entry == touched[0] else BUDGET - FOR_ROTATION):
            chosen.append(entry)

    # Documentation cannot break the brokers' contracts, nor a slice that does not guard it.
    tiers, rotating = ["ci"], None
    if not is_only_documentation(changed):
        tiers.append("contracts")
        turn = [entry.name for entry in slices].index(due)
        rotating = next((entry for entry in slices[turn:] + slices[:turn] if fits(entry, BUDGET)), None)
        if rotating:
            chosen.append(rotating)

    # The rotation may have left some minutes.
    for entry in touched:
        if fits(entry, BUDGET):
            chosen.append(entry)

    return Choice(
        tiers=tiers,
        touched=[entry.name for entry in touched if entry in chosen and entry != rotating],
        rotating=rotating.name if rotating else None,
        left=[entry.name for entry in touched if entry not in chosen],
    )
