"""Prints the summary of chaos mode at the end of a pytest run: failures, client mistakes, faults.

Failures with the same cause share one entry; with `-v`, all are listed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

_DETAILED_COUNT: Final = 2
"""Number of failures whose faults are listed; the reports of the tests have all."""
_SHOWN_COUNT: Final = 6


def print_summary(terminal: Any) -> None:
    """Print the findings, the verdicts and the number of faults."""
    reports = [each for found in terminal.stats.values() for each in found]
    is_verbose = terminal.config.option.verbose > 0
    _print_findings(terminal, reports, is_verbose)
    counts = [x.duolog_counts for x in reports if hasattr(x, "duolog_counts")]
    if terminal.config.option.collectonly or not (counts or terminal.config.option.duolog_chaos):
        return
    terminal.section("duolog: chaos")
    _print_verdicts(terminal, [x for x in reports if hasattr(x, "duolog_verdict")], is_verbose)
    if once_count := sum(getattr(each, "duolog_lacks_seeds", False) for each in reports):
        terminal.line(f"warning: {once_count} tests met only the first seed: run each seed alone")
    if hits := [faults_count for faults_count, _ in counts if faults_count]:
        terminal.line(f"faults: {sum(hits)}, in {len(hits)} of {len(counts)} tests with a cluster")
    else:
        reason = _reason_for_no_faults(terminal.config.option, counts)
        terminal.line(f"WARNING: chaos injected no faults{reason}", red=True, bold=True)


def _reason_for_no_faults(options: Any, counts: Sequence[Sequence[int]]) -> str:
    if not counts:
        return (
            ": no test ran with a cluster of this process, except with the mark chaos=False.\n"
            "Use duolog_cluster or BlockingCluster, or else `duolog run --chaos -- pytest`."
        )
    if not any(requests_count for _, requests_count in counts):
        return (
            f" in {len(counts)} tests: no client sent a request during the body of a test.\n"
            "Check the address that the program uses. Chaos spares fixtures, setUp and tearDown."
        )
    limits = [x for x in ("only", "kinds", "budget") if getattr(options, f"duolog_chaos_{x}")]
    advice = f"check --duolog-chaos-{limits[0]}" if limits else "try the seeds 1-5"
    return f" in {len(counts)} tests: the seeds chose none for their requests; {advice}"


def _and_more(count: int) -> str:
    return f" and {count - 1} more" if count > 1 else ""


def _print_findings(terminal: Any, reports: Sequence[Any], is_verbose: bool) -> None:
    for title, are_notes in ("the brokers saw these mistakes", False), ("notes", True):
        found: dict[str, tuple[str, dict[str, None]]] = {}
        for report in reports:
            for kind, text, is_note, origin in getattr(report, "duolog_findings", ()):
                if is_note == are_notes:
                    _, tests = found.setdefault(text if is_verbose else kind, (text, {}))
                    tests[origin or report.nodeid] = None
        if found:
            terminal.section(f"duolog: {title}")
        for text, tests in found.values():
            terminal.line(f"{text}\n  test: {next(iter(tests))}{_and_more(len(tests))}")


def _print_verdicts(terminal: Any, reports: Sequence[Any], is_verbose: bool) -> None:
    failed: dict[str, list[Any]] = {}
    excused: dict[str, list[Any]] = {}
    for each in reports:
        verdict, _, _, is_excused = each.duolog_verdict
        key = f"{verdict} {each.nodeid}" if is_verbose else verdict
        (excused if is_excused else failed).setdefault(key, []).append(each)
    for at, same in enumerate(failed.values()):
        verdict, details, repeat, _ = same[0].duolog_verdict
        if at == _SHOWN_COUNT and not is_verbose:
            terminal.line(f"and {len(failed) - at} more causes; -v lists all")
            break
        terminal.line(f"{same[0].nodeid}{_and_more(len(same))}: {verdict}", red=True)
        is_detailed = details and (is_verbose or at < _DETAILED_COUNT)
        for line in details.splitlines() if is_detailed else [f"repeat with {repeat}"]:
            terminal.line(f"  {line}")
    if excused:
        count = sum(map(len, excused.values()))
        runs = "1 run counts" if count == 1 else f"{count} runs count"
        terminal.line(f"{runs} as passed despite a failure; --duolog-chaos-strict shows them:")
    for same in sorted(excused.values(), key=len, reverse=True):
        verdict, details, _, _ = same[0].duolog_verdict
        name = same[0].nodeid if is_verbose else same[0].nodeid.rpartition("::")[2]
        terminal.line(f"  {verdict} ({name}{_and_more(len(same))})", yellow=True)
        for line in details.splitlines() if is_verbose else ():
            terminal.line(f"    {line}")
