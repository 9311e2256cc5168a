"""Prints the summary of chaos mode at the end of a pytest run: failures, client mistakes, faults.

The failures with the worst effects come first; with `-v`, all are listed.
"""

from collections.abc import Sequence
from typing import Any, Final

from .skips import is_for_other_platform

_SHOWN_COUNT: Final = 6
"""Number of failures in the summary; the report of each test has its cause too."""


def print_summary(terminal: Any, of_baseline: Sequence[str]) -> None:
    """Print the findings, the failures, the lines on the baseline and the number of faults."""
    reports = [each for found in terminal.stats.values() for each in found]
    is_verbose = terminal.config.option.verbose > 0
    _print_findings(terminal, reports, is_verbose)
    if terminal.config.pluginmanager.has_plugin("duolog-cluster"):
        _print_early_skips(terminal)
    counts = [x.duolog_counts for x in reports if hasattr(x, "duolog_counts")]
    options = terminal.config.option
    is_wanted = options.duolog_chaos or options.duolog_chaos_write_baseline
    if options.collectonly or not (counts or is_wanted):
        return
    terminal.section("duolog: chaos")
    _print_failures(terminal, [x for x in reports if hasattr(x, "duolog_failure")], is_verbose)
    if accepted_count := sum(hasattr(each, "duolog_accepted") for each in reports):
        terminal.line(f"accepted failures: {accepted_count}; -rx lists them", yellow=True)
    for line in of_baseline:
        terminal.line(line, yellow=True)
    if once_count := sum(getattr(each, "duolog_lacks_seeds", False) for each in reports):
        terminal.line(f"warning: {once_count} tests met only the first seed: run each seed alone")
    if hits := [faults_count for faults_count, _ in counts if faults_count]:
        terminal.line(f"faults: {sum(hits)}, in {len(hits)} of {len(counts)} tests with a cluster")
    else:
        reason = _reason_for_no_faults(options, counts)
        terminal.line(f"WARNING: chaos injected no faults{reason}", red=True, bold=True)


def _print_early_skips(terminal: Any) -> None:
    """A suite that skips its tests without a broker would otherwise pass without a word."""
    skipped = [
        each
        for each in terminal.stats.get("skipped", ())
        if (each.when == "collect" and not is_for_other_platform(each))
        or getattr(each, "duolog_skipped_early", False)
    ]
    if not skipped:
        return
    terminal.section("duolog: skipped while no cluster was running", yellow=True)
    terminal.line(f"{skipped[0].nodeid}{_and_more(len(skipped))}; -rs lists the reasons")
    terminal.line("If a shared fixture looks for a server, add --duolog-scope=session.")
    terminal.line(
        "If skipif or an import does, use `duolog run -- pytest` without --duolog-cluster."
    )


def _reason_for_no_faults(options: Any, counts: Sequence[Sequence[int]]) -> str:
    if not (counts or options.duolog_chaos):
        return ": add --duolog-chaos=1-5"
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


def _print_failures(terminal: Any, reports: Sequence[Any], is_verbose: bool) -> None:
    for at, each in enumerate(sorted(reports, key=lambda x: (-x.duolog_failure[0], x.nodeid))):
        if at == _SHOWN_COUNT and not is_verbose:
            terminal.line(f"and {len(reports) - at} more; -v lists all")
            break
        _, seen, details = each.duolog_failure
        terminal.line(f"{each.nodeid}: {seen}", red=True)
        for line in details.splitlines():
            terminal.line(f"  {line}")
    if reports and not terminal.config.option.duolog_chaos_write_baseline:
        terminal.line("to accept failures that are not bugs, add --duolog-chaos-write-baseline")
