"""Handlers that describe and change ACLs, quotas and SCRAM credentials.

A change is in force on this broker when its response is sent.

Source: Kafka `AclApis`, `ClientQuotaControlManager`, `ScramControlManager`.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from operator import itemgetter
from typing import Final, NamedTuple

from duolog_protocol.broker import security_messages as m
from duolog_protocol.broker.acl_types import (
    AclOperation,
    AclPatternType,
    AclPermissionType,
    AclResourceType,
)
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.errors import (
    BrokerError,
    BrokerRequestTimedOutError,
    Error,
    InvalidRequestError,
)
from duolog_runtime.logs import Logger

from ..controller.access_store import AccessStore
from ..controller.znode_reader import in_parallel
from ..network.limited_log import one_line
from ..network.requests import Handler, RequestContext, route
from ..security.pure import znodes
from ..security.pure.acls import DENY, Acls, Pattern, binding_problem, filter_problem
from ..security.pure.quotas import KEYS, USER, checked_entity
from ..security.pure.rules import Rules
from ..security.pure.users import MAX_ITERATIONS, MIN_ITERATIONS, credential_of

CHANGE_SECONDS: Final = 25.0
CATCH_UP_SECONDS: Final = 1.0
MAX_ZNODE_BYTES: Final = 1_000_000

Result = tuple[int, str | None]
Edit = Callable[[bytes], bytes]
_OK: Final[Result] = (0, None)


class SecurityApis:
    """Answers the requests about ACLs, quotas and credentials."""

    def __init__(self, store: AccessStore, rules: Rules, log: Logger) -> None:
        self._store = store
        self._rules = rules
        self._log = log
        self._in_turn = asyncio.Lock()
        self.handlers: dict[int, Handler] = {
            **route(m.DESCRIBE_ACLS, self.on_describe_acls),
            **route(m.CREATE_ACLS, self.on_create_acls),
            **route(m.DELETE_ACLS, self.on_delete_acls),
            **route(m.DESCRIBE_CLIENT_QUOTAS, self.on_describe_quotas),
            **route(m.ALTER_CLIENT_QUOTAS, self.on_alter_quotas),
            **route(m.DESCRIBE_USER_SCRAM_CREDENTIALS, self.on_describe_users),
            **route(m.ALTER_USER_SCRAM_CREDENTIALS, self.on_alter_users),
        }

    async def _catch_up(self) -> None:
        """Apply the changes of other brokers, if zkserver is reachable."""
        with suppress(Error, TimeoutError):
            async with asyncio.timeout(CATCH_UP_SECONDS):
                await self._store.catch_up()

    @asynccontextmanager
    async def _changing(self) -> AsyncIterator[None]:
        """Run one change at a time, on current rules. Clients retry after a failure of zkserver."""
        try:
            async with asyncio.timeout(CHANGE_SECONDS), self._in_turn:
                await self._store.catch_up()
                yield
        except (Error, TimeoutError) as error:
            raise BrokerRequestTimedOutError(
                f"zkserver did not confirm the change ({str(error) or 'timeout'}): try again"
            ) from error

    async def _write(self, edits: Mapping[str, Edit]) -> dict[str, Result]:
        """Change znodes and return the result of each."""

        async def write(path: str) -> Result:
            try:
                await self._store.change(path, edits[path])
            except BrokerError as error:
                return int(error.code), str(error)
            except ValueError as error:
                return int(Code.INVALID_REQUEST), f"znode {path[:200]} is invalid: {error}"[:500]
            return _OK

        results = dict(zip(edits, await in_parallel(list(edits), write), strict=True))
        await self._store.refresh([path for path in edits if results[path] == _OK])
        return results

    # ---- ACLs ----------------------------------------------------------------------------------

    def _acls(self) -> Acls:
        if self._rules.acls is None:
            raise BrokerError("No Authorizer is configured on the broker", Code.SECURITY_DISABLED)
        return self._rules.acls

    async def on_describe_acls(
        self, context: RequestContext[m.DescribeAclsResponse], request: m.AclFilter
    ) -> None:
        """Return the ACLs that a filter selects."""
        acls = self._acls()
        if problem := filter_problem(request):
            raise InvalidRequestError(problem)
        await self._catch_up()
        found = [m.ResourceAcls(*each, tuple(x)) for each, x in acls.select(request).items()]
        context.answer(m.DescribeAclsResponse(0, "", tuple(found)))

    async def on_create_acls(
        self, context: RequestContext[m.CreateAclsResponse], request: m.CreateAclsRequest
    ) -> None:
        """Create ACLs. An invalid one does not affect the others."""
        self._acls()
        problems = {each: binding_problem(each) for each in request.creations}
        wanted: defaultdict[Pattern, list[m.AclEntry]] = defaultdict(list)
        for acl, problem in problems.items():
            if problem is None:
                wanted[acl[:3]].append(m.AclEntry(*acl[3:]))
        async with self._changing():
            written = await self._write_acls(context, wanted, is_adding=True)
        results = [
            m.AclResult(int(Code.INVALID_REQUEST), problems[each])
            if problems[each]
            else m.AclResult(*written[each[:3]])
            for each in request.creations
        ]
        context.answer(m.CreateAclsResponse(tuple(results)))

    async def on_delete_acls(
        self, context: RequestContext[m.DeleteAclsResponse], request: m.DeleteAclsRequest
    ) -> None:
        """Delete the ACLs that filters select."""
        acls = self._acls()
        selected: list[dict[Pattern, list[m.AclEntry]]] = []
        wanted: defaultdict[Pattern, list[m.AclEntry]] = defaultdict(list)
        async with self._changing():
            for each in request.filters:
                selected.append({} if filter_problem(each) else acls.select(each))
                for pattern, entries in selected[-1].items():
                    wanted[pattern] += entries
                await asyncio.sleep(0)
            written = await self._write_acls(context, wanted, is_adding=False)
        results = []
        for each, found in zip(request.filters, selected, strict=True):
            deleted = [
                m.DeletedAcl._make(written[x] + x + entry) for x in found for entry in found[x]
            ]
            problem = filter_problem(each)
            code = int(Code.INVALID_REQUEST) if problem else 0
            results.append(m.AclFilterResult(code, problem, tuple(deleted)))
        context.answer(m.DeleteAclsResponse(tuple(results)))

    async def _write_acls[R: NamedTuple](
        self,
        context: RequestContext[R],
        acls: Mapping[Pattern, list[m.AclEntry]],
        *,
        is_adding: bool,
    ) -> dict[Pattern, Result]:
        """Add denials first and remove them last, so that no step in between allows too much."""
        results: dict[Pattern, Result] = {}
        for is_denial in (is_adding, not is_adding):
            edits: dict[str, Edit] = {}
            parts: dict[str, tuple[Pattern, list[m.AclEntry]]] = {}
            for pattern, entries in acls.items():
                if part := [x for x in entries if (x.permission_type == DENY) == is_denial]:
                    path = znodes.pattern_path(pattern)
                    edits[path], parts[path] = partial(_with_acls, part, is_adding), (pattern, part)
            for path, result in (await self._write(edits)).items():
                pattern, part = parts[path]
                if results.get(pattern, _OK) == _OK:
                    results[pattern] = result
                for entry in dict.fromkeys(part) if result == _OK else ():
                    event = "acl_created" if is_adding else "acl_deleted"
                    self._log.info(event, by=context.principal, acl=_text_of(pattern, entry))
                    await asyncio.sleep(0)
        return results

    # ---- quotas --------------------------------------------------------------------------------

    async def on_describe_quotas(
        self,
        context: RequestContext[m.DescribeClientQuotasResponse],
        request: m.DescribeClientQuotasRequest,
    ) -> None:
        """Return the quotas of the selected entities."""
        await self._catch_up()
        quotas = self._rules.quotas
        entries = [
            m.EntityQuotas(
                tuple(map(m.QuotaEntityPart._make, entity)),
                tuple(map(m.QuotaValue._make, quotas.by_entity[entity].items())),
            )
            for entity in quotas.select(request)
        ]
        context.answer(m.DescribeClientQuotasResponse(0, "", tuple(entries)))

    async def on_alter_quotas(
        self,
        context: RequestContext[m.AlterClientQuotasResponse],
        request: m.AlterClientQuotasRequest,
    ) -> None:
        """Set and remove quotas. An error of one entity does not affect the others."""
        results: dict[tuple[m.QuotaEntityPart, ...], Result] = {}
        valid: dict[str, m.QuotaAlteration] = {}
        for each in request.entries:
            try:
                path = znodes.entity_path(checked_entity(each))
                if each.entity in results or path in valid:
                    raise InvalidRequestError("duplicate entity; only its first entry is applied")
                valid[path], results[each.entity] = each, _OK
            except BrokerError as error:
                results[each.entity] = int(error.code), str(error)
        if not request.validate_only:
            texts = {path: _quota_texts(each) for path, each in valid.items()}
            async with self._changing():
                written = await self._write({x: partial(_with_settings, texts[x]) for x in texts})
            for path, result in written.items():
                if result == _OK:
                    self._log.info("quota_changed", by=context.principal, path=path, **texts[path])
                else:
                    results[valid[path].entity] = result

        # Kafka lists a client id before its user, whatever the order in the request.
        entries = [
            m.QuotaResult(*result, tuple(sorted(entity, key=itemgetter(0))))
            for entity, result in results.items()
        ]
        context.answer(m.AlterClientQuotasResponse(tuple(entries)))

    # ---- credentials ---------------------------------------------------------------------------

    async def on_describe_users(
        self,
        context: RequestContext[m.DescribeUserScramCredentialsResponse],
        request: m.DescribeUserScramCredentialsRequest,
    ) -> None:
        """Return the mechanisms and iterations of stored and initial credentials."""
        await self._catch_up()
        users, results = self._rules.users, []
        known = {*users.stored, *(user for user, _ in users.initial if users.iterations_of(user))}
        for user, count in Counter([x.name for x in request.users or ()] or sorted(known)).items():
            iterations = users.iterations_of(user)
            if not iterations and user in users.passwords:  # a tool must not take the name as free
                iterations = dict.fromkeys(m.SCRAM_MECHANISMS.values(), MIN_ITERATIONS)
            result: Result = 0, ""
            if count > 1:
                result = int(Code.DUPLICATE_RESOURCE), f"user {user[:100]!r} is listed twice"
            elif not iterations:
                result = int(Code.RESOURCE_NOT_FOUND), f"user {user[:100]!r} has no credential"
            infos = [
                m.CredentialInfo(code, iterations[name])
                for code, name in m.SCRAM_MECHANISMS.items()
                if not result[0] and name in iterations
            ]
            results.append(m.UserCredentials(user, *result, tuple(infos)))
        context.answer(m.DescribeUserScramCredentialsResponse(0, "", tuple(results)))

    async def on_alter_users(
        self,
        context: RequestContext[m.AlterUserScramCredentialsResponse],
        request: m.AlterUserScramCredentialsRequest,
    ) -> None:
        """Set and delete credentials. An error of one user does not affect the others."""
        results: dict[str, Result] = {}
        changes = request.deletions + request.upsertions
        async with self._changing():
            for each in changes:
                if each.name not in results:
                    results[each.name] = self._credential_problem(each)
                elif results[each.name] == _OK:
                    text = "a request can change only one credential per user"
                    results[each.name] = int(Code.DUPLICATE_RESOURCE), text
            valid = {
                znodes.entity_path(((USER, each.name),)): each
                for each in changes
                if results[each.name] == _OK
            }
            edit = partial(_with_credential, self._rules.users.initial)
            written = await self._write({x: partial(edit, valid[x]) for x in valid})
        for path, each in valid.items():
            results[each.name] = written[path]
            if written[path] == _OK:
                is_deleted = isinstance(each, m.CredentialDeletion)
                self._log.info(
                    "credential_deleted" if is_deleted else "credential_set",
                    by=context.principal,
                    user=one_line(each.name),
                    mechanism=m.SCRAM_MECHANISMS[each.mechanism],
                )
        answers = [m.UserResult(user, *result) for user, result in results.items()]
        context.answer(m.AlterUserScramCredentialsResponse(tuple(answers)))

    def _credential_problem(self, change: m.CredentialDeletion | m.CredentialUpsertion) -> Result:
        users, unacceptable = self._rules.users, int(Code.UNACCEPTABLE_CREDENTIAL)
        mechanism = m.SCRAM_MECHANISMS.get(change.mechanism)
        if not change.name:
            return unacceptable, "the user name is empty"
        if mechanism is None:
            text = f"mechanism must be 1 (SHA-256) or 2 (SHA-512), not {change.mechanism}"
            return int(Code.UNSUPPORTED_SASL_MECHANISM), text
        if change.name == users.broker_user:
            return (
                unacceptable,
                "the inter-broker user's password can only be changed in sasl_users_file",
            )
        if isinstance(change, m.CredentialDeletion):
            if mechanism not in users.iterations_of(change.name):
                text = f"user {change.name[:100]!r} has no stored credential for {mechanism}"
                return int(Code.RESOURCE_NOT_FOUND), text
            if change.name in users.passwords:
                text = "its older password would work again: remove the user from sasl_users_file"
                return (
                    unacceptable,
                    f"user {change.name[:100]!r} was not deleted, because {text} first",
                )
        elif not MIN_ITERATIONS <= change.iterations <= MAX_ITERATIONS:
            limits = f"{MIN_ITERATIONS} to {MAX_ITERATIONS}"
            return unacceptable, f"iterations must be {limits}, not {change.iterations}"
        elif not change.salted_password:
            return unacceptable, "the salted password is empty"
        return _OK


def _with_acls(entries: list[m.AclEntry], is_adding: bool, data: bytes) -> bytes:
    found = dict.fromkeys(znodes.decode_acls(data) + entries)
    for each in () if is_adding else entries:
        found.pop(each, None)
    return _limited(znodes.encode_acls(found))


def _text_of(pattern: Pattern, entry: m.AclEntry) -> str:
    return one_line(
        f"{AclPermissionType(entry.permission_type).name} {entry.principal} from {entry.host} "
        f"{AclOperation(entry.operation).name} on {AclResourceType(pattern[0]).name} "
        f"{AclPatternType(pattern[2]).name} {pattern[1]}"
    )


def _quota_texts(alteration: m.QuotaAlteration) -> dict[str, str | None]:
    return {
        key: None if is_removed else str(value if value % 1 else int(value))
        for key, value, is_removed in alteration.changes
        if key in KEYS  # the same znode has the credentials
    }


def _with_credential(
    initial: frozenset[tuple[str, str]],
    change: m.CredentialDeletion | m.CredentialUpsertion,
    data: bytes,
) -> bytes:
    mechanism, text = m.SCRAM_MECHANISMS[change.mechanism], None
    if isinstance(change, m.CredentialUpsertion):
        found = credential_of(mechanism, change.salted_password, change.salt, change.iterations)
        text = znodes.credential_text(found)
    changes = {mechanism: text}
    if (change.name, mechanism) in initial:
        changes[znodes.revocation_key(mechanism)] = "true"
    return _with_settings(changes, data)


def _with_settings(changes: Mapping[str, str | None], data: bytes) -> bytes:
    found = {**znodes.decode_settings(data), **changes}
    return _limited(znodes.encode_settings({key: x for key, x in found.items() if x is not None}))


def _limited(data: bytes) -> bytes:
    if len(data) > MAX_ZNODE_BYTES:
        raise InvalidRequestError(
            f"the entries for one resource or user would take {len(data)} bytes, but a znode can "
            f"hold only {MAX_ZNODE_BYTES}"
        )
    return data
