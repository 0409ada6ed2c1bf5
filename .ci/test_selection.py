"""Tests the choice of slices, on small examples and on the repository's own slices and files."""

import unittest
from collections.abc import Iterable

from selection import BUDGET, Choice, Slice, choose, stale_paths
from slices import SLICES, TIERS, branch_point, declared_slices, repository_files

FILES = frozenset({"cli/args.rs", "core/a.rs", "guide/a.md", "LICENSE"})
EXAMPLES = [
    Slice("core", BUDGET - 4, ("core/",)),
    Slice("everything", 3, ("cli/", "core/")),
    Slice("cli", 2, ("cli/",)),
    Slice("licenses", 1, ("LICENSE*",)),
]


def example(*changed: str, due: str) -> Choice:
    return choose(EXAMPLES, frozenset(changed), [entry.name for entry in EXAMPLES].index(due))


class Examples(unittest.TestCase):
    def test_the_touched_slices_run_and_one_more_rotates(self) -> None:
        choice = example("cli/args.rs", due="licenses")
        self.assertEqual(choice, Choice(["ci", "contracts"], ["everything", "cli"], "licenses", []))

    def test_the_slice_of_the_lowest_rank_is_left_if_not_all_fit(self) -> None:
        choice = example("cli/args.rs", "core/a.rs", due="licenses")
        self.assertEqual((choice.touched, choice.left), (["core", "everything"], ["cli"]))

    def test_the_rotation_takes_no_minutes_from_a_touched_slice(self) -> None:
        choice = example("core/a.rs", "LICENSE", due="cli")
        self.assertEqual((choice.touched, choice.rotating), (["core", "everything", "licenses"], None))

    def test_the_turn_passes_over_a_slice_that_does_not_fit(self) -> None:
        self.assertEqual(example("cli/args.rs", due="core").rotating, "licenses")

    def test_a_path_that_matches_no_file_is_an_error(self) -> None:
        errors = stale_paths([Slice("moved", 1, ("cli/", "commands/")), Slice("bare", 1, ())], FILES)
        expected = ["the slice `bare` has no `paths`", "the slice `moved` guards `commands/`, which matches no file"]
        self.assertEqual(errors, expected)


class Repository(unittest.TestCase):
    """Each of these holds whichever slice is due."""

    slices = declared_slices()
    files = repository_files()

    def choices(self, changed: Iterable[str]) -> list[Choice]:
        return [choose(self.slices, frozenset(changed), turn) for turn in range(len(SLICES))]

    def suites(self, choice: Choice) -> set[str]:
        tables = [TIERS[tier] for tier in choice.tiers] + [SLICES[name] for name in choice.slices()]
        return {suite for table in tables for suite in table.get("suites", {})}

    def test_every_guarded_path_matches_a_file(self) -> None:
        self.assertEqual(stale_paths(self.slices, self.files), [])

    def test_a_change_to_the_transaction_runs_the_models_and_the_soaks_whatever_else_has_changed(self) -> None:
        for name in ["postgres/seal", "postgres/commit", "postgres/shortcut", "protocol/steps", "mysql/transactions"]:
            file = f"idem-runtime/src/{name}.rs"
            self.assertIn(file, self.files)
            for choice in self.choices({file}) + self.choices(self.files):
                self.assertLessEqual({"models", "soaks"}, set(choice.slices()), file)

    def test_a_change_to_what_the_broker_is_told_runs_the_brokers(self) -> None:
        file = "idem-consume/src/delivery/decide.rs"
        self.assertIn(file, self.files)
        for choice in self.choices({file}):
            self.assertIn("brokers", choice.slices())

    def test_a_change_to_any_one_file_of_the_command_line_runs_its_suite(self) -> None:
        files = [file for file in self.files if file.startswith("idem-cli/")]
        self.assertIn("idem-cli/src/main.rs", files)
        for file in files:
            for choice in self.choices({file}):
                self.assertIn("cli", self.suites(choice), file)

    def test_a_change_to_the_guide_alone_runs_no_slice_and_no_broker(self) -> None:
        for choice in self.choices({file for file in self.files if file.startswith("guide/")}):
            self.assertEqual((choice.tiers, choice.slices()), (["ci"], []))
            self.assertIn("guide", self.suites(choice))
            self.assertNotIn("consumers", self.suites(choice))

    def test_a_change_to_the_guide_and_to_code_runs_the_brokers_contracts(self) -> None:
        for choice in self.choices({"guide/src/index.md", "src/lib.rs"}):
            self.assertIn("consumers", self.suites(choice))

    def test_a_change_to_every_file_stays_within_the_budget_and_names_the_rest(self) -> None:
        for choice in self.choices(self.files):
            self.assertLessEqual(sum(SLICES[name]["minutes"] for name in choice.slices()), BUDGET)
            self.assertCountEqual(choice.slices() + choice.left, SLICES)

    def test_every_slice_within_the_budget_gets_its_turn_if_no_other_is_touched(self) -> None:
        for name, choice in zip(SLICES, self.choices(set()), strict=True):
            if SLICES[name]["minutes"] <= BUDGET:
                self.assertEqual(choice.slices(), [name])

    def test_a_touched_slice_that_exceeds_the_budget_is_left_for_the_release(self) -> None:
        for choice in self.choices({".ci/features"}):
            self.assertEqual(choice.left, ["features"])

    def test_an_unknown_base_is_an_error_that_says_what_to_do(self) -> None:
        for base in ["--all", "0" * 40]:
            with self.assertRaisesRegex(SystemExit, "IDEM_CI_BASE"):
                branch_point(base)


if __name__ == "__main__":
    unittest.main()
