"""The bitmap of finished records in the metadata of a commit."""

import random

import pytest

from duolog.consumer.pure.finished_offsets import MAX_BITS, MAX_CHARS, FinishedOffsets, decoded


def bitmap(offsets, topic_id="id"):
    found = FinishedOffsets(topic_id)
    found.on_new_epoch(3, 0)
    for each in offsets:
        found.add(each)
    return found


def listed(metadata, committed, end=100):
    return list(filter(decoded(metadata, committed).has, range(end)))


def test_version_1_stays_readable():
    assert listed("duolog-finished:1:5:id:3:eJzjAgAACwAL", 5) == [6, 8]


def test_only_records_behind_the_commit_of_a_known_topic_need_metadata():
    assert listed(bitmap([2, 6, 8]).encoded(5), 5) == [6, 8]
    assert bitmap([2, 4, MAX_BITS]).encoded(5) == bitmap([6], topic_id="").encoded(5) == ""


def test_a_later_leader_may_have_replaced_the_records():
    found = bitmap([6, 7, 8])
    found.on_new_epoch(4, 7)
    assert listed(found.encoded(5), 5) == [6]


@pytest.mark.parametrize(("span", "kept"), [(10_000, 5_000), (40_000, 11_000)])
def test_a_large_bitmap_keeps_its_first_offsets(span, kept):
    offsets = sorted(random.Random(1).sample(range(1, span), span // 2))
    text = bitmap(offsets).encoded(0)
    found = listed(text, 0, span)
    assert len(text) <= MAX_CHARS and len(found) >= kept and found == offsets[: len(found)]


def test_other_metadata_finishes_no_further_record():
    text, rng = bitmap([6, 8, 70]).encoded(5), random.Random(1)
    assert listed(text, 4) == listed("mine", 5) == listed(text.replace(":1:", ":2:"), 5) == []
    for at in rng.choices(range(len(text)), k=500):
        damaged = text[:at] + rng.choice("Az0:=é") + rng.choice(["", text[at + 1 :]])
        assert listed(damaged, 5) in ([], [6, 8, 70])
