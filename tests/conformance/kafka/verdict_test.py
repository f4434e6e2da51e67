"""The verdict fails for everything that is not explained. Needs no broker and no jars."""

import unittest

from verdict import (
    Result,
    Verdict,
    documented_subjects,
    judge,
    parse_exception,
    read_exceptions,
)

SUBJECTS = documented_subjects("""
## Differences from Apache Kafka
| subject | in Milepost |
|---|---|
| `client.rack` (KIP-392) | text |
## Configs without effect
| resource | configs | in Milepost |
|---|---|---|
| topic | `flush.messages`, `flush.ms` | unlike `retention.ms` |
""")


def verdict_of(statuses: list[str], *lines: str, whole: bool = True) -> Verdict:
    """The list has one method, T.m, with an invocation for each status."""
    results = [Result(f"T.m#{number}", status) for number, status in enumerate(statuses, 1)]
    return judge({"T.m"}, results, [parse_exception(line, {"core"}, SUBJECTS) for line in lines], whole=whole)


class VerdictTest(unittest.TestCase):
    def test_explained_results_are_counted_by_kind(self) -> None:
        lines = ["core | T.m#3 | internal | why", "core | T.*#4 | design: flush.ms | why"]
        verdict = verdict_of(["passed", "internal", "failed", "failed"], *lines)
        self.assertEqual(verdict.counts, {"passed": 1, "internal": 2, "design": 1})
        self.assertFalse(verdict.problems or verdict.reruns)

    def test_failed_and_skipped_tests_need_an_exception(self) -> None:
        verdict = verdict_of(["failed", "skipped"])
        self.assertEqual((len(verdict.problems), verdict.reruns), (2, {"T.m"}))

    def test_no_exception_explains_a_broken_test(self) -> None:
        self.assertIn("UNEXPLAINED", verdict_of(["broken"], "core | T.m | internal | why").problems[0])

    def test_an_exception_is_stale_if_one_invocation_passes(self) -> None:
        verdict = verdict_of(["failed", "passed"], "core | T.m | internal | why")
        self.assertIn("STALE", verdict.problems[0])
        self.assertEqual(verdict.reruns, {"T.m"})

    def test_an_exception_without_a_test_is_stale_only_in_a_complete_list(self) -> None:
        line = "core | T.other | internal | why"
        self.assertIn("STALE", verdict_of(["passed"], line).problems[0])
        self.assertFalse(verdict_of(["passed"], line, whole=False).problems)
        self.assertEqual(verdict_of([], line).problems, ["INCOMPLETE 1 of 1 methods have no result"])

    def test_a_list_that_has_not_run_fails(self) -> None:
        self.assertTrue(judge(set(), [], [], whole=True).problems)

    def test_subjects_come_from_one_column_of_each_table(self) -> None:
        self.assertEqual(SUBJECTS, {"client.rack (KIP-392)", "flush.messages", "flush.ms"})

    def test_invalid_exceptions_are_refused(self) -> None:
        for line in [
            "core | T.m | internal |",
            "other | T.m | internal | why",
            "core | T.m | design | why",
            "core | T.m | design: retention.ms | why",
        ]:
            with self.subTest(line), self.assertRaises(ValueError):
                verdict_of([], line)

    def test_the_real_exceptions_name_documented_subjects(self) -> None:
        read_exceptions()


if __name__ == "__main__":
    unittest.main()
