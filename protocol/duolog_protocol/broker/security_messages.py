"""Messages that describe and change ACLs, SCRAM credentials and quotas.

They serve both Kafka's protocol and duolog's native protocol.

Source: KIP-140, KIP-290 (ACLs), KIP-546 (quotas), KIP-554 (credentials).
"""

from typing import Annotated, Final

from ..tuples import NamedTuple
from .acl_types import AclOperation, Needs
from .declaration import DeclaredApi, Int8, Int16, Int32

_PatternType = Annotated[Int8, "@1+=3"]

# ---- ACLs --------------------------------------------------------------------------------------


class AclBinding(NamedTuple):
    """One ACL. `acl_types` has the codes."""

    resource_type: Int8
    resource_name: str
    """`*` as a literal pattern means all resources of the type."""
    pattern_type: _PatternType
    principal: str
    """`User:NAME`; `User:*` means all users."""
    host: str
    """IP address of the client; `*` means all addresses."""
    operation: Int8
    permission_type: Int8


class AclFilter(NamedTuple):
    """Selects ACLs; None and the code ANY select all values. It is the request of DescribeAcls."""

    resource_type: Int8 = 1
    resource_name: str | None = None
    pattern_type: _PatternType = 1
    principal: str | None = None
    host: str | None = None
    operation: Int8 = 1
    permission_type: Int8 = 1


class AclEntry(NamedTuple):
    """An ACL without its resource."""

    principal: str
    host: str
    operation: Int8
    permission_type: Int8


class ResourceAcls(NamedTuple):
    """The ACLs of one resource pattern."""

    resource_type: Int8
    resource_name: str
    pattern_type: _PatternType
    acls: tuple[AclEntry, ...]


class DescribeAclsResponse(NamedTuple):
    """The selected ACLs."""

    error_code: Int16
    error_message: str | None
    resources: tuple[ResourceAcls, ...]


class CreateAclsRequest(NamedTuple):
    """Create ACLs. An ACL that exists already is no error."""

    creations: tuple[AclBinding, ...]


class AclResult(NamedTuple):
    """The result for one new ACL."""

    error_code: Int16
    error_message: str | None


class CreateAclsResponse(NamedTuple):
    """One result per ACL, in the order of the request."""

    results: tuple[AclResult, ...]


class DeleteAclsRequest(NamedTuple):
    """Delete the ACLs that any of the filters selects."""

    filters: tuple[AclFilter, ...]


class DeletedAcl(NamedTuple):
    """A result, followed by the fields of `AclBinding`."""

    error_code: Int16
    error_message: str | None
    resource_type: Int8
    resource_name: str
    pattern_type: _PatternType
    principal: str
    host: str
    operation: Int8
    permission_type: Int8


class AclFilterResult(NamedTuple):
    """The ACLs that one filter has deleted."""

    error_code: Int16
    error_message: str | None
    matching_acls: tuple[DeletedAcl, ...]


class DeleteAclsResponse(NamedTuple):
    """One result per filter, in the order of the request."""

    results: tuple[AclFilterResult, ...]


DESCRIBE_ACLS: Final = DeclaredApi(
    29,
    "DescribeAcls",
    AclFilter,
    DescribeAclsResponse,
    kafka_versions=range(4),
    flexible_from=2,
    needs=(Needs(AclOperation.DESCRIBE),),
    refusal=lambda _request, code, text: DescribeAclsResponse(code, text, ()),
)
CREATE_ACLS: Final = DeclaredApi(
    30,
    "CreateAcls",
    CreateAclsRequest,
    CreateAclsResponse,
    kafka_versions=range(4),
    flexible_from=2,
    needs=(Needs(AclOperation.ALTER),),
    refusal=lambda request, code, text: CreateAclsResponse(
        (AclResult(code, text),) * len(request.creations)
    ),
)
DELETE_ACLS: Final = DeclaredApi(
    31,
    "DeleteAcls",
    DeleteAclsRequest,
    DeleteAclsResponse,
    kafka_versions=range(4),
    flexible_from=2,
    needs=(Needs(AclOperation.ALTER),),
    refusal=lambda request, code, text: DeleteAclsResponse(
        (AclFilterResult(code, text, ()),) * len(request.filters)
    ),
)

# ---- quotas ------------------------------------------------------------------------------------

MATCH_NAME: Final = 0
MATCH_DEFAULT: Final = 1
MATCH_ANY: Final = 2


class QuotaEntityPart(NamedTuple):
    """A user, a client id or an address. An entity has one part, or a user and a client id."""

    entity_type: str
    """`user`, `client-id` or `ip`."""
    entity_name: str | None
    """None means the default of the type."""


class QuotaFilter(NamedTuple):
    """Selects the entities that have a certain part."""

    entity_type: str
    match_type: Int8
    """`MATCH_NAME`, `MATCH_DEFAULT` or `MATCH_ANY`."""
    match: str | None


class DescribeClientQuotasRequest(NamedTuple):
    """Describe the quotas of the entities that all components select."""

    components: tuple[QuotaFilter, ...]
    strict: bool
    """Whether entities with further parts are omitted."""


class QuotaValue(NamedTuple):
    """One quota, such as `producer_byte_rate`."""

    key: str
    value: float


class EntityQuotas(NamedTuple):
    """The quotas of one entity."""

    entity: tuple[QuotaEntityPart, ...]
    values: tuple[QuotaValue, ...]


class DescribeClientQuotasResponse(NamedTuple):
    """The selected entities; None after an error."""

    error_code: Int16
    error_message: str | None
    entries: tuple[EntityQuotas, ...] | None


class QuotaChange(NamedTuple):
    """Sets or removes one quota."""

    key: str
    value: float
    remove: bool


class QuotaAlteration(NamedTuple):
    """Changes of one entity."""

    entity: tuple[QuotaEntityPart, ...]
    changes: tuple[QuotaChange, ...]


class AlterClientQuotasRequest(NamedTuple):
    """Change quotas."""

    entries: tuple[QuotaAlteration, ...]
    validate_only: bool


class QuotaResult(NamedTuple):
    """The result for one entity."""

    error_code: Int16
    error_message: str | None
    entity: tuple[QuotaEntityPart, ...]


class AlterClientQuotasResponse(NamedTuple):
    """One result per entity."""

    entries: tuple[QuotaResult, ...]


DESCRIBE_CLIENT_QUOTAS: Final = DeclaredApi(
    48,
    "DescribeClientQuotas",
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    kafka_versions=range(2),
    flexible_from=1,
    needs=(Needs(AclOperation.DESCRIBE_CONFIGS),),
    refusal=lambda _request, code, text: DescribeClientQuotasResponse(code, text, None),
)
ALTER_CLIENT_QUOTAS: Final = DeclaredApi(
    49,
    "AlterClientQuotas",
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    kafka_versions=range(2),
    flexible_from=1,
    needs=(Needs(AclOperation.ALTER_CONFIGS),),
    refusal=lambda request, code, text: AlterClientQuotasResponse(
        tuple([QuotaResult(code, text, each.entity) for each in request.entries])
    ),
)

# ---- SCRAM credentials -------------------------------------------------------------------------

SCRAM_MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""Names by the code in the field `mechanism`."""


class UserName(NamedTuple):
    """The name of a user, without `User:`."""

    name: str


class DescribeUserScramCredentialsRequest(NamedTuple):
    """Describe the credentials of users; None or an empty list means all users."""

    users: tuple[UserName, ...] | None


class CredentialInfo(NamedTuple):
    """The part of a credential that is not secret."""

    mechanism: Int8
    iterations: Int32


class UserCredentials(NamedTuple):
    """The credentials of one user."""

    user: str
    error_code: Int16
    error_message: str | None
    credentials: tuple[CredentialInfo, ...]


class DescribeUserScramCredentialsResponse(NamedTuple):
    """One result per user."""

    error_code: Int16
    error_message: str | None
    results: tuple[UserCredentials, ...]


class CredentialDeletion(NamedTuple):
    """Deletes the credential of a user for one mechanism."""

    name: str
    mechanism: Int8


class CredentialUpsertion(NamedTuple):
    """Creates or replaces the credential of a user for one mechanism."""

    name: str
    mechanism: Int8
    iterations: Int32
    """From 4,096 to 16,384."""
    salt: bytes
    salted_password: bytes
    """PBKDF2 of the password, with the hash function of the mechanism."""


class AlterUserScramCredentialsRequest(NamedTuple):
    """Change credentials. A request can contain each user once."""

    deletions: tuple[CredentialDeletion, ...]
    upsertions: tuple[CredentialUpsertion, ...]


class UserResult(NamedTuple):
    """The result for one user."""

    user: str
    error_code: Int16
    error_message: str | None


class AlterUserScramCredentialsResponse(NamedTuple):
    """One result per user."""

    results: tuple[UserResult, ...]


DESCRIBE_USER_SCRAM_CREDENTIALS: Final = DeclaredApi(
    50,
    "DescribeUserScramCredentials",
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    needs=(Needs(AclOperation.DESCRIBE),),
    refusal=lambda request, code, text: DescribeUserScramCredentialsResponse(
        code, text, (UserCredentials("", code, text, ()),) * len(request.users or ())
    ),
)
ALTER_USER_SCRAM_CREDENTIALS: Final = DeclaredApi(
    51,
    "AlterUserScramCredentials",
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    kafka_versions=range(1),
    flexible_from=0,
    needs=(Needs(AclOperation.ALTER),),
    refusal=lambda request, code, text: AlterUserScramCredentialsResponse(
        tuple(
            UserResult(name, code, text)
            for name in sorted({each.name for each in request.deletions + request.upsertions})
        )
    ),
)

SECURITY_APIS: Final = {
    api.key: api
    for api in (
        DESCRIBE_ACLS,
        CREATE_ACLS,
        DELETE_ACLS,
        DESCRIBE_CLIENT_QUOTAS,
        ALTER_CLIENT_QUOTAS,
        DESCRIBE_USER_SCRAM_CREDENTIALS,
        ALTER_USER_SCRAM_CREDENTIALS,
    )
}
