import pytest

from duolog_protocol.addresses import join_address, parse_address, split_address


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("kafka:9092", "kafka", "9092"),
        (" kafka ", "kafka", ""),
        (":9092", "", "9092"),
        ("kafka:http", "kafka", "http"),
        ("[::1]:7", "::1", "7"),
        ("[::1]:x", "::1", "x"),
        ("[::1]", "::1", ""),
        ("::1", "::1", ""),
        ("::", "::", ""),
        (":::7", "::", "7"),
        ("::1:7", "::1", "7"),
        ("fe80::1%eth0:7", "fe80::1%eth0", "7"),
        ("::ffff:10.0.0.1", "::ffff:10.0.0.1", ""),
        ("::ffff:10.0.0.1:7", "::ffff:10.0.0.1", "7"),
        ("1:2:3:4:5:6:7:8", "1:2:3:4:5:6:7:8", ""),
        ("1:2:3:4:5:6:7:8:9", "1:2:3:4:5:6:7:8", "9"),
    ],
)
def test_an_address_is_split_at_the_colon_before_its_port(text, host, port):
    assert split_address(text) == (host, port)


@pytest.mark.parametrize(
    "text", ["", ":7", "kafka:", "[::1]:", "kafka:0", "kafka:65536", "kafka:-1", "a:b:7", "a:7:8"]
)
def test_a_malformed_address_is_refused(text):
    with pytest.raises(ValueError, match="is not of the form host:port"):
        parse_address(text, 9092)


def test_a_port_is_required_without_a_default():
    assert parse_address("kafka", 9092) == ("kafka", 9092)
    with pytest.raises(ValueError, match="'kafka' is not of the form host:port"):
        parse_address("kafka")


@pytest.mark.parametrize(
    "host", ["kafka", "10.0.0.1", "::1", "2001:db8::5:1", "0:0:0:0:0:ffff:1.2.3.4"]
)
def test_a_joined_address_is_parsed_back(host):
    assert parse_address(join_address(host, 7)) == (host, 7)
