"""Examples of the messages for logins, ACLs, quotas and credentials."""

from duolog_protocol.broker import sasl_messages as sasl
from duolog_protocol.broker import security_messages as m

ACL = m.AclBinding(2, "orders", 3, "User:alice", "*", 3, 3)
ENTITY = (m.QuotaEntityPart("user", "alice"), m.QuotaEntityPart("client-id", None))
RATE = "producer_byte_rate", 1024.0
FIELDS = {
    sasl.SASL_HANDSHAKE: (["PLAIN"], [0, ("PLAIN",)]),
    sasl.SASL_AUTHENTICATE: ([b"\0alice\0secret"], [0, None, b"", 60_000]),
    m.DESCRIBE_ACLS: ([], [0, None, (m.ResourceAcls(*ACL[:3], (m.AclEntry(*ACL[3:]),)),)]),
    m.CREATE_ACLS: ([(ACL,)], [(m.AclResult(0, None),)]),
    m.DELETE_ACLS: (
        [(m.AclFilter(*ACL),)],
        [(m.AclFilterResult(0, None, (m.DeletedAcl(0, None, *ACL),)),)],
    ),
    m.DESCRIBE_CLIENT_QUOTAS: (
        [(m.QuotaFilter("user", 0, "alice"),), False],
        [0, None, (m.EntityQuotas(ENTITY, (m.QuotaValue(*RATE),)),)],
    ),
    m.ALTER_CLIENT_QUOTAS: (
        [(m.QuotaAlteration(ENTITY, (m.QuotaChange(*RATE, False),)),), False],
        [(m.QuotaResult(0, None, ENTITY),)],
    ),
    m.DESCRIBE_USER_SCRAM_CREDENTIALS: (
        [(m.UserName("alice"),)],
        [0, None, (m.UserCredentials("alice", 0, None, (m.CredentialInfo(1, 4096),)),)],
    ),
    m.ALTER_USER_SCRAM_CREDENTIALS: (
        [(m.CredentialDeletion("bob", 2),), (m.CredentialUpsertion("alice", 1, 4096, b"s", b"p"),)],
        [(m.UserResult("alice", 0, None),)],
    ),
}
SECURITY_REQUESTS = {api.key: [api.request.cls(*each[0])] for api, each in FIELDS.items()}
SECURITY_RESPONSES = {api.key: [api.response.cls(*each[1])] for api, each in FIELDS.items()}
