"""Compares the results of Kafka's tests with the exceptions. Exits with 1 if anything is unexplained."""

import argparse
import re
import sys
from collections import Counter
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

HERE = Path(__file__).resolve().parent
COMPATIBILITY = HERE.parents[2] / "docs/compatibility.md"


@dataclass
class Result:
    """A line of LIST.tsv."""

    test: str
    status: str
    seconds: str = ""
    cause: str = ""
    location: str = ""
    notes: str = ""
    arguments: str = ""

    @property
    def method(self) -> str:
        return self.test.partition("#")[0]


@dataclass
class ExpectedFailure:
    """A line of the file `exceptions`."""

    list_name: str
    pattern: str
    kind: str

    def matches(self, result: Result) -> bool:
        return fnmatchcase(result.test, self.pattern) or fnmatchcase(result.method, self.pattern)


@dataclass
class Verdict:
    counts: Counter[str] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)
    reruns: set[str] = field(default_factory=set)


def table_column(document: str, heading: str, column: int) -> list[str]:
    section = document.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    rows = [line.split("|")[1:] for line in section.splitlines() if line.startswith("|")]
    return [row[column].strip() for row in rows[2:]]


def documented_subjects(document: str) -> set[str]:
    subjects = {cell.replace("`", "") for cell in table_column(document, "Differences from Apache Kafka", 0)}
    for cell in table_column(document, "Configs without effect", 1):
        subjects.update(re.findall("`([^`]+)`", cell))
    return subjects


def parse_exception(line: str, lists: set[str], subjects: set[str]) -> ExpectedFailure:
    fields = [text.strip() for text in line.split("|", 3)]
    if len(fields) != 4 or not all(fields):
        raise ValueError(f"expected LIST | TEST | KIND | REASON: {line}")
    list_name, pattern, kind, _reason = fields
    if list_name not in lists:
        raise ValueError(f"unknown list: {line}")
    if kind == "internal":
        return ExpectedFailure(list_name, pattern, "internal")
    if not kind.startswith("design: "):
        raise ValueError(f"the kind must be 'internal' or 'design: SUBJECT': {line}")
    if kind.removeprefix("design: ").replace("`", "") not in subjects:
        raise ValueError(f"the subject is not in docs/compatibility.md: {line}")
    return ExpectedFailure(list_name, pattern, "design")


def judge(methods: set[str], results: list[Result], exceptions: list[ExpectedFailure], *, whole: bool) -> Verdict:
    """Judges methods of one list. `whole` means that the list has no others."""
    verdict = Verdict()
    results = [result for result in results if result.method in methods]
    for result in results:
        exception = next((candidate for candidate in exceptions if candidate.matches(result)), None)
        if result.status == "passed":
            verdict.counts["passed"] += 1
            if exception:
                verdict.problems.append(f"STALE {result.test} passes, but matches the exception {exception.pattern}")
                verdict.reruns.add(result.method)
        elif result.status == "internal":
            verdict.counts["internal"] += 1
        elif exception and result.status != "broken":
            verdict.counts[exception.kind] += 1
        else:
            verdict.counts["unexplained"] += 1
            details = filter(None, [result.test, result.cause[:300], result.location, result.notes])
            verdict.problems.append("UNEXPLAINED " + "\n    ".join(details))
            verdict.reruns.add(result.method)

    missing = methods - {result.method for result in results}
    if missing:
        verdict.problems.append(f"INCOMPLETE {len(missing)} of {len(methods)} methods have no result")
    elif whole and not methods:
        verdict.problems.append("INCOMPLETE the list has not run")
    elif whole:
        for exception in exceptions:
            if not any(map(exception.matches, results)):
                verdict.problems.append(f"STALE the exception {exception.pattern} matches no test")
    return verdict


def read_lines(path: Path) -> list[str]:
    lines = path.read_text(encoding="utf-8").split("\n") if path.exists() else []
    return [line for line in lines if line.strip() and not line.startswith("#")]


def read_exceptions() -> list[ExpectedFailure]:
    lists = {path.name for path in (HERE / "lists").iterdir()}
    subjects = documented_subjects(COMPATIBILITY.read_text(encoding="utf-8"))
    try:
        return [parse_exception(line, lists, subjects) for line in read_lines(HERE / "exceptions")]
    except ValueError as error:
        sys.exit(f"exceptions: {error}")


def judge_list(directory: Path, name: str, exceptions: list[ExpectedFailure], only: list[str]) -> Verdict:
    methods = set(read_lines(directory / f"{name}.methods"))
    if only:
        methods = {method for method in methods if any(fnmatchcase(method, pattern) for pattern in only)}
    results = [Result(*line.split("\t")) for line in sorted(read_lines(directory / f"{name}.tsv"))]
    return judge(methods, results, [entry for entry in exceptions if entry.list_name == name], whole=not only)


def report(verdicts: dict[str, Verdict]) -> None:
    for name, verdict in verdicts.items():
        for problem in verdict.problems:
            print(f"{name}: {problem}")
    for name, verdict in verdicts.items():
        counts = verdict.counts
        print(
            f"{name}: {counts['passed']} passed, {counts['internal']} need internals, "
            f"{counts['design']} different by design, {counts['unexplained']} unexplained"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--target", default="milepost", help="exceptions apply only to milepost")
    parser.add_argument("--only", type=str.split, default=[], help="shell patterns for the methods to judge")
    parser.add_argument("--print-reruns", action="store_true", help="only print the methods with a wrong result")
    parser.add_argument("results", type=Path)
    parser.add_argument("lists", nargs="+")
    options = parser.parse_args()

    exceptions = read_exceptions() if options.target == "milepost" else []
    verdicts = {name: judge_list(options.results, name, exceptions, options.only) for name in options.lists}
    if options.print_reruns:
        print(*(method for verdict in verdicts.values() for method in verdict.reruns))
        return
    report(verdicts)
    if any(verdict.problems for verdict in verdicts.values()):
        sys.exit(f"FAILED: results and logs are in {options.results}")
    if not any(verdict.counts for verdict in verdicts.values()):
        sys.exit("FAILED: no test matches")


if __name__ == "__main__":
    main()
