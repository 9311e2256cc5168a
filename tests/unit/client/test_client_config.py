"""Settings files of Java and librdkafka, as users save them."""

import pytest

from duolog import Admin, ConfigError, read_client_config

JAVA = r"""# a comment
bootstrap.servers : a\:1
security.protocol=sasl_plaintext

sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username='zo\u00eb' \
    password="a \\"b\\";\\\\";
"""
LIBRDKAFKA = """metadata.broker.list=a:1
sasl.password=a "b";\\
sasl.username = zoë
security.protocol=SASL_PLAINTEXT"""


@pytest.mark.parametrize("text", [JAVA, LIBRDKAFKA], ids=["java", "librdkafka"])
@pytest.mark.parametrize(("encoding", "end"), [("utf-8-sig", "\r"), ("utf-8", " \r\n")])
def test_both_formats_give_the_same_arguments(tmp_path, text, encoding, end):
    (tmp_path / "file").write_bytes(text.replace("\n", end).encode(encoding))
    assert read_client_config(tmp_path / "file") == {
        "bootstrap_servers": "a:1",
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_plain_username": "zoë",
        "sasl_plain_password": 'a "b";\\',
    }


@pytest.mark.parametrize(
    ("encoding", "cause"), [("utf-16", "is not UTF-8"), ("latin-1", "line 3 is not UTF-8")]
)
def test_a_value_in_another_encoding_is_refused_without_showing_it(tmp_path, encoding, cause):
    text = "# Größe\nbootstrap.servers=a:1\nsasl.password=geheimß\n"
    (tmp_path / "file").write_bytes(text.encode(encoding))
    with pytest.raises(ConfigError, match=cause) as refusal:
        read_client_config(tmp_path / "file")
    assert "geheim" not in str(refusal.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('\n"password hunter2"', "line 2"),
        ("security.protocol=SSL\nssl.truststore.location=store", "is damaged"),
        ("security.protocol=SSL\nssl.keystore.key=hunter2", "PEM format"),
        ("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI", "SCRAM-SHA-512"),
        ("security.protocol=SASL_PLAINTEXT\nsasl.password=hunter2", "sasl_plain_username"),
    ],
)
def test_errors_name_the_cause_but_no_secret(tmp_path, monkeypatch, text, words):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "store").write_bytes(b"\xfe\xed\xfe\xed")
    (tmp_path / "file").write_text(text)
    with pytest.raises(ConfigError, match=words) as caught:
        Admin(**read_client_config("file"))
    assert "hunter2" not in str(caught.value)
