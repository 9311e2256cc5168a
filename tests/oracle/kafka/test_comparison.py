"""The comparison itself, without Java: coverage, exceptions, and a planted difference."""

from __future__ import annotations

import pytest

from duolog_cluster.testing.cluster import Cluster

from .comparison import Comparison
from .draft import MAKERS
from .known import GUIDE, missing_rows
from .programs import VERSIONS, program
from .side import Side


def test_every_api_has_random_requests() -> None:
    assert MAKERS.keys() == VERSIONS.keys()


def test_every_exception_needs_its_row_in_the_guide() -> None:
    guide = GUIDE.read_text()
    assert not missing_rows(guide)
    assert missing_rows(guide.replace("| Removed member |", "| Other |")) == {"Removed member"}


def test_a_seed_determines_the_program() -> None:
    assert program(1, 4) == program(1, 4) != program(2, 4)


class Forgetful(Side):
    """Reports no groups."""

    async def run(self, steps: list, pause: float = 0) -> list[dict]:
        return [
            result | {"groups": {}} if step.api == "ListGroups" else result
            for step, result in zip(steps, await super().run(steps), strict=True)
        ]


@pytest.mark.long
@pytest.mark.one_loop
async def test_a_planted_difference_is_found_and_shrunk() -> None:
    async with Cluster() as cluster:
        port = int(cluster.bootstrap_servers.rpartition(":")[2])
        wrong, right = (each(port, is_kafka=False, is_secure=False) for each in (Forgetful, Side))
        await wrong.prepare()
        await right.prepare()
        made = program(1, 0, subject="groups")
        steps = [each for each in made.steps if each.api != "JoinGroup"][:150]
        comparison = Comparison(wrong, right, right)
        found = (await comparison.run(made._replace(steps=steps), repeats=False)).unlisted
        assert list(found) == ["ListGroups groups"]
        shrunk, _ = await comparison.shrink(*found["ListGroups groups"], seconds=600)
        apis = [each.api for each in shrunk.steps]
        look_up = ["Metadata"] * (shrunk.steps[-2].version >= 10)  # that version needs the topic id
        assert apis == ["CreateTopics", *look_up, "OffsetCommit", "ListGroups"]
        wrong.close()
        right.close()
