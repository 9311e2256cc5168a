import pytest

from duolog_cluster.operations.topic_settings import TopicSettings


@pytest.mark.parametrize(
    ("policy", "is_compacted", "keeps_keys", "retention_ms"),
    [
        ("delete", False, False, 5),
        ("compact", True, True, None),
        ("compact,delete", True, False, 5),
        (" Delete , COMPACT", True, False, 5),
        ("", False, False, None),
    ],
)
def test_retention_applies_only_with_its_policy(policy, is_compacted, keeps_keys, retention_ms):
    values = {"cleanup.policy": policy, "retention.ms": "+5", "retention.bytes": "-1"}
    settings = TopicSettings(values)
    assert (settings.is_compacted, settings.keeps_keys) == (is_compacted, keeps_keys)
    assert (settings.retention_ms, settings.retention_bytes) == (retention_ms, None)
    assert settings.may_be_compacted == is_compacted


def test_hidden_settings_are_unknown():
    settings = TopicSettings({"cleanup.policy": None})
    assert (settings.is_known, settings.is_compacted) == (False, False)
    assert settings.may_be_compacted
