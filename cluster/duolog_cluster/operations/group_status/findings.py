"""Applies the rules to the facts about a group, in one order. It sends no request.

The evidence of a finding states only what was observed. A finding is a warning only if a group that
is slow, idle or being deployed does not look the same.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from ..samples import GroupFinding
from . import member_rules, progress_rules, refusal_rules, topic_rules
from .facts import GroupFacts
from .wording import Findings


class _Rule(NamedTuple):
    """A function that yields the findings of one kind."""

    check: Callable[[GroupFacts], Findings]
    is_history: bool = False
    """Its notes can be about trouble that is over. They come last if the group has recovered."""


_RULES: Final = (
    _Rule(member_rules.dropped_out, is_history=True),
    _Rule(member_rules.lost_memberships, is_history=True),
    _Rule(member_rules.needless_rebalances, is_history=True),
    _Rule(refusal_rules.refused_members, is_history=True),
    _Rule(topic_rules.missing_topic),
    _Rule(topic_rules.unavailable),
    _Rule(topic_rules.hidden_topic),
    _Rule(topic_rules.past_the_end),
    _Rule(topic_rules.before_the_start),
    _Rule(progress_rules.pending_commit),
    _Rule(progress_rules.one_short),
    _Rule(progress_rules.began_at_end),
    _Rule(progress_rules.crash_loop),
    _Rule(member_rules.replaced_members, is_history=True),
    _Rule(member_rules.rebalancing),
    _Rule(progress_rules.all_committed),
    _Rule(progress_rules.no_members),
    _Rule(refusal_rules.refused_outsiders),
    _Rule(member_rules.no_topics),
    _Rule(progress_rules.blocked),
    _Rule(progress_rules.unassigned),
    _Rule(progress_rules.stalled),
    _Rule(progress_rules.behind),
    _Rule(progress_rules.no_commits),
    _Rule(progress_rules.keeps_up),
    _Rule(progress_rules.caught_up),
    _Rule(topic_rules.no_records),
    _Rule(member_rules.idle_members),
    _Rule(member_rules.mixed_topics),
    _Rule(member_rules.left_topics),
)
"""Causes stand before their effects."""


def findings_of(facts: GroupFacts) -> list[GroupFinding]:
    """Return at least one finding. Warnings come first, and the first finding is the status."""
    warnings, notes, history = [], [], []
    is_past_trouble = facts.is_past_trouble()
    for rule in _RULES:
        for finding in rule.check(facts):
            if finding.is_warning:
                warnings.append(finding)
            elif rule.is_history and is_past_trouble:
                history.append(finding)
            else:
                notes.append(finding)
    assert warnings or notes, facts.report.group
    return warnings + notes + history
