"""The pure parts of access control, and its settings."""

import random
from base64 import b64decode
from itertools import product

import pytest

from duolog_protocol.broker.acl_types import AclOperation as Op
from duolog_protocol.broker.security_messages import AclEntry
from duolog_protocol.errors import ConfigError
from duolog_runtime.daemon.config import load_config
from kbroker.security.pure.acls import Acls
from kbroker.security.pure.check import merged
from kbroker.security.pure.principal_mapping import PrincipalMapping
from kbroker.security.pure.quotas import PRODUCE_RATE, Quotas
from kbroker.security.pure.rules import Rights, Rules
from kbroker.security.pure.sasl import LoginError, Mechanisms, derive
from kbroker.security.pure.users import Users
from kbroker.settings.broker_config import BrokerConfig, listener_security

NAMES = ["a", "ab", "abc", "b", "*"]
HOSTS = {"*": True, "::1": True, "0:0:0:0:0:0:0:1": True, "::/64": True, "10.0.0.1": False}
"""Whether a host of an ACL includes the address ::1."""


def naive(by_pattern, operation, name, default):
    applying = [
        each
        for (_, text, pattern_type), entries in by_pattern.items()
        for each in entries
        if (name.startswith(text) if pattern_type == 4 else text in (name, "*"))
    ]
    own = {x[2:] for x in applying if x.principal != "User:other" and HOSTS[x.host]}
    enough = [operation, Op.ALL, *([Op.READ, Op.WRITE] if operation == Op.DESCRIBE else [])]
    if not applying:
        return default
    return not own & {(operation, 2), (Op.ALL, 2)} and any((x, 3) in own for x in enough)


@pytest.mark.parametrize("default", [False, True])
def test_decisions_equal_those_of_a_naive_model_after_random_changes(default):
    rng, acls, model = random.Random(1), Acls(allows_if_none=default), {}
    operations = [Op.READ, Op.WRITE, Op.DESCRIBE]
    choices = ["User:me", "User:*", "User:other"], list(HOSTS), [*operations, Op.ALL], [2, 3, 3]
    names = [*NAMES, "z", *[f"{each}z" for each in NAMES]]
    for _ in range(200):
        pattern = 2, rng.choice(NAMES), rng.choice([3, 4])
        model[pattern] = [AclEntry(*map(rng.choice, choices)) for _ in range(rng.choice([0, 0, 2]))]
        acls.set(pattern, model[pattern])
        for operation in operations:
            expected = [naive(model, operation, name, default) for name in names]
            assert [acls.allows("User:me", "::1", operation, 2, x) for x in names] == expected
            assert acls.allows_some("User:me", "::1", operation, 2) == any(expected)


def test_an_acl_allows_only_its_operation_and_what_that_implies():
    implied = dict.fromkeys([Op.READ, Op.WRITE, Op.DELETE, Op.ALTER], Op.DESCRIBE)
    implied[Op.ALTER_CONFIGS] = Op.DESCRIBE_CONFIGS
    operations = [each for each in Op if each > Op.ALL]
    for granted in operations:
        acls = Acls()
        acls.set((2, "a", 3), [AclEntry("User:me", "*", granted, 3)])
        allowed = {each for each in operations if acls.allows("User:me", "::1", each, 2, "a")}
        assert allowed == {granted, implied.get(granted, granted)}
        assert not acls.allows("User:me", "::1", granted, 3, "a"), "a group of the same name"
        assert not acls.allows_some("User:me", "::1", granted, 3)


def test_a_cached_decision_applies_to_one_operation_on_one_resource():
    acls = Acls()
    acls.set((2, "a", 3), [AclEntry("User:me", "*", Op.READ, 3)])
    rights = Rights(Rules(acls, ["User:me2"], None, Quotas()), "me", "::1", print)
    asked = list(product([Op.READ, Op.WRITE], [2, 3], "ab"))
    assert [each for each in asked * 2 if rights.has(*each)] == [(Op.READ, 2, "a")] * 2


def test_refused_elements_return_to_their_places():
    for refused in product([False, True], repeat=4):
        served = [at for at in range(4) if not refused[at]]
        assert merged(served, [(at, at) for at in range(4) if refused[at]]) == [0, 1, 2, 3]
    assert merged([], [(1, "a"), (3, "b")]) == ["a", "b"]


def test_the_most_specific_quota_applies():
    user, any_user = ("user", "u"), ("user", None)
    client, any_client = ("client-id", "c"), ("client-id", None)
    order = [(user, client), (user, any_client), (user,), (any_user, client)]
    order += [(any_user, any_client), (any_user,), (client,), (any_client,)]
    quotas = Quotas()
    for rate, entity in enumerate(reversed(order), 1):
        quotas.set(entity, {PRODUCE_RATE: rate})
        bucket = quotas.of_client(PRODUCE_RATE, "u", "c")
        assert bucket.rate == rate
        is_shared = bucket is quotas.of_client(PRODUCE_RATE, "u", "other")
        assert is_shared == (entity in [(user,), (any_user,)])


def test_a_client_that_waits_as_told_gets_its_rate_after_one_burst():
    quotas, now_ms = Quotas(), 1_000_000
    quotas.set((("user", None),), {PRODUCE_RATE: 1000})
    for _ in range(100):
        now_ms += quotas.of_client(PRODUCE_RATE, "u", "c").take(300, now_ms)
    assert now_ms == 1_029_000


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        (b"", b"", ""),
        (b"$k0", b"$k1", "different exchange"),
        (b"biws", b"eSws", "different exchange"),
        (b"p=d", b"p=e", "wrong password"),
        (b"p=d", b"p=\xff", "not valid"),
    ],
)
def test_the_example_of_rfc_7677_succeeds_only_unchanged(old, new, problem):
    class Nonce(bytes):
        def hex(self):
            return "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"

    users, name = Users(), "SCRAM-SHA-256"
    users.set("user", {name: derive(name, "pencil", b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="), 4096)})
    exchange = Mechanisms(lambda: users, Nonce).begin(name, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO")
    nonce = next(exchange).partition(b",")[0]
    final = b"c=biws,%s,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=" % nonce
    with pytest.raises(LoginError if problem else StopIteration, match=problem or "v=6rriTRBi23Wp"):
        exchange.send(final.replace(old, new))


def test_the_first_matching_rule_names_the_user():
    rules = r"RULE:^CN=(.*?),OU=a\/b$/$1/L, RULE:^CN=(?<n>.*?),OU=(.*)$/${n}@$2$3/"
    subjects = "CN=Ann,OU=a/b", "CN=Ann,OU=x", "O=y"
    assert [PrincipalMapping(rules).user_of(x) for x in subjects] == ["ann", "Ann@x$3", None]
    assert PrincipalMapping(f"{rules},DEFAULT").user_of("O=y") == "O=y"
    for invalid in ("RULE:a/b", "RULE:(/b/", "default"):
        with pytest.raises(ConfigError, match="ssl_principal_mapping_rules"):
            PrincipalMapping(invalid)


def config_of(flags):
    stores = "--data d --ssl-keystore-location k --ssl-truststore-location t"
    return load_config((BrokerConfig,), f"{stores} --listeners {flags}".split(), {}, "K_")[0]


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ("SASL_SSL://:1", None),
        ("SSL://:1 --ssl-client-auth required", None),
        ("SSL://:1 --listener-overrides listener.name.ssl.ssl.client.auth=required", None),
        ("SASL_PLAINTEXT://:1 --sasl-enabled-mechanisms scram-sha-256", None),
        ("SASL_PLAINTEXT://:1", "without encryption: add --insecure"),
        ("SSL://:1 --ssl-client-auth requested", "not authenticated: add --insecure"),
        ("SASL_SSL://:1,OTHER://:2", "not authenticated: add --insecure"),
        ("SASL_SSL://:1 --host 0.0.0.0 --metrics-port 2", "set --metrics-host"),
        (
            "A://:1,B://:2 --listener-security-protocol-map A:SSL",
            "no protocol is specified for the listener B",
        ),
        ("SASL_SSL://:1 --sasl-enabled-mechanisms OAUTHBEARER", "tokens must be signed"),
        ("SASL_SSL://:1 --sasl-enabled-mechanisms GSSAPI", "Kerberos is not supported"),
        ("SASL_SSL://:1 --sasl-enabled-mechanisms=", "must be one or more of"),
        ("SASL_SSL://:1 --super-users User:a,User:b", "semicolons"),
        ("SASL_SSL://:1 --ssl-key-password s3", "is unknown.*--ssl-key-password-file"),
        ("SASL_SSL://:1 --sasl-jaas-config=s3", "sasl.jaas.config is unknown"),
    ],
)
def test_a_listener_on_the_network_needs_complete_security_settings(flags, problem):
    if problem is None:
        assert all(each.authenticates for each in listener_security(config_of(flags)).values())
    else:
        with pytest.raises(ConfigError, match=problem) as refused:
            config_of(flags)
        assert "s3" not in str(refused.value)
