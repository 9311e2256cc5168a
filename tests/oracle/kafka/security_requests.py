"""Random requests for logins, ACLs, SCRAM credentials and quotas.

An ACL names a user or a resource of its own program, so it has no effect on other programs.
"""

from .draft import Draft, request
from .steps import Step

ANY = 1
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
MATCH, LITERAL, PREFIXED = 2, 3, 4
DENY, ALLOW = 2, 3
ALL, READ, WRITE = 2, 3, 4
RESOURCES = {
    TOPIC: (
        ["@a", "@b", "@c", "@unknown"],
        [ALL, ALL, READ, READ, WRITE, WRITE, 5, 6, 7, 8, 10, 11],
    ),
    GROUP: (["@g", "@h", "@offsets"], [ALL, READ, READ, 6, 8, 10]),
    CLUSTER: (["kafka-cluster"], [ALL, 5, 6, 7, 8, 9, 10, 11, 12]),
    TRANSACTIONAL_ID: (["@p", "@q"], [ALL, WRITE, WRITE, 8]),
}
"""Names and operations (Kafka's `AclOperation`) of each type."""
PRINCIPALS = ["User:%a", "User:%a", "User:%b"]


def acl(d: Draft) -> dict:
    kind = d.pick(TOPIC, TOPIC, *RESOURCES)
    name, operation = map(d.choice, RESOURCES[kind])
    pattern, principal = LITERAL, d.choice(PRINCIPALS)
    if kind != CLUSTER:
        name, pattern = d.pick((name, LITERAL), (name, PREFIXED), ("@", PREFIXED), ("*", LITERAL))
    # The permission to write to any topic also allows InitProducerId, in every program.
    if name[0] == "@" and (kind != TOPIC or operation not in (ALL, WRITE)) and d.chance(0.2):
        principal = "User:*"
    return {
        "resource_type": kind,
        "resource_name": name,
        "resource_pattern_type": pattern,
        "principal": principal,
        "host": d.pick("*", "*", "*", "*", "127.0.0.1", "192.0.2.1"),
        "operation": operation,
        "permission_type": DENY if d.chance(0.15) else ALLOW,
    }


def _filter(d: Draft) -> dict:
    like = acl(d)
    return {
        "resource_type_filter": d.pick(ANY, like["resource_type"]),
        "resource_name_filter": d.pick(None, like["resource_name"]),
        "pattern_type_filter": d.pick(ANY, MATCH, LITERAL, PREFIXED),
        "principal_filter": d.choice(PRINCIPALS),
        "host_filter": d.pick(None, None, like["host"]),
        "operation": d.pick(ANY, like["operation"]),
        "permission_type": d.pick(ANY, ALLOW, DENY),
    }


@request("CreateAcls", security=3)
def create_acls(d: Draft, step: Step) -> dict:
    wrong = [{"resource_name": ""}, {"principal": "nobody"}, {"resource_type": CLUSTER}]
    return {"creations": [acl(d) | d.mostly({}, *wrong) for _ in range(d.randint(1, 4))]}


@request("DeleteAcls", security=2)
def delete_acls(d: Draft, step: Step) -> dict:
    return {"filters": [_filter(d) for _ in range(d.pick(1, 1, 2))]}


@request("DescribeAcls", security=8)
def describe_acls(d: Draft, step: Step) -> dict:
    return _filter(d)


@request("SaslHandshake", security=1)
def sasl_handshake(d: Draft, step: Step) -> dict:
    step.is_first = True  # after a login, this request begins the next login
    return {"mechanism": d.pick("PLAIN", "OTHER")}


@request("SaslAuthenticate", security=1.5)
def sasl_authenticate(d: Draft, step: Step) -> dict:
    step.is_first = True
    return {"auth_bytes": b"\0nobody\0wrong"}


@request("AlterUserScramCredentials", security=2)
def alter_user_scram_credentials(d: Draft, step: Step) -> dict:
    fields = {"deletions": [], "upsertions": []}
    for name in d.some(["@u", "@v", "@w"]) + d.mostly([], [""], ["@u"]):
        entry = {"name": name, "mechanism": d.mostly(d.pick(1, 2), 0, 3)}
        if d.chance(0.3):
            fields["deletions"].append(entry)
        else:
            entry["iterations"] = d.mostly(d.pick(4096, 16384), 4095, 16385, -1)
            entry["salted_password"] = d.randbytes(64 if entry["mechanism"] == 2 else 32)
            fields["upsertions"].append(entry | {"salt": b"salt"})
    return fields


@request("DescribeUserScramCredentials", security=3)
def describe_user_scram_credentials(d: Draft, step: Step) -> dict:
    users = [{"name": each} for each in d.some(["@u", "@v", "@w", "@u"])]
    # Kafka does not answer if it denies a request with a null list.
    return {"users": d.mostly(users, [] if step.user else None, [])}


def _entity(d: Draft) -> list[tuple[str, str | None]]:
    """Return an entity that matches no connection of any program."""
    user, client = ("user", d.pick("@u", "@v")), ("client-id", "@c")
    usual = d.pick([user], [client], [user, client], [user, ("client-id", None)])
    wrong = [[("other", "@u")], [user, ("ip", "192.0.2.1")]]
    return d.mostly(usual, [("user", None), client], *wrong)


@request("AlterClientQuotas", security=3)
def alter_client_quotas(d: Draft, step: Step) -> dict:
    keys = ["producer_byte_rate", "consumer_byte_rate", "controller_mutation_rate"]
    rare = ["other", "connection_creation_rate", "request_percentage", keys[0]]
    changes = [
        {"key": key, "value": d.mostly(d.pick(1.0, 1e6), 0.0, -1.0, 0.5), "remove": d.chance(0.3)}
        for key in d.some(keys) + d.mostly([], [d.choice(rare)])
    ]
    entity = [{"entity_type": kind, "entity_name": name} for kind, name in _entity(d)]
    return {"entries": [{"entity": entity, "ops": changes}], "validate_only": d.chance(0.3)}


@request("DescribeClientQuotas", security=4)
def describe_client_quotas(d: Draft, step: Step) -> dict:
    components = [
        {"entity_type": kind, "match": name, "match_type": 0 if name else d.pick(1, 2)}
        | d.mostly({}, {"match_type": d.randrange(4)})
        for kind, name in _entity(d)
    ]
    return {"components": d.mostly(components, []), "strict": d.chance()}
