"""`duolog schema list|get|register|check|compatibility|delete`: use a schema registry."""

import argparse
import json
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from duolog_protocol.errors import Error
from duolog_registry.schemas import MAX_SCHEMA_BYTES, request_in
from duolog_runtime.settings.text_files import read_small_text

from ...extras import require
from ...operations.access_plans import require_plain_name
from ..common import parser, run_async, sentence, table
from ..common.profiles import add_profile
from ..records.schema_options import add_registry

if TYPE_CHECKING:
    from duolog_registry.remote import Remote

_TYPES: Final = {".proto": "PROTOBUF", ".json": "JSON"}


def run(words: Sequence[str]) -> int:
    """Run one subcommand."""
    options = _parser().parse_args(words)
    if (subject := getattr(options, "subject", None)) == "" or options.action is _register:
        require_plain_name("subject", subject or "")  # an empty one would mean all subjects
    require("registry")
    from duolog_registry.remote import remote_of

    async def act() -> None:
        async with remote_of(options.registry) as registry:
            found, text = await options.action(registry, options)
        print(json.dumps(found) if options.json else text)

    run_async(act())
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser("schema", "List, print, register and delete the schemas in a schema registry.")
    verbs = command.add_subparsers(required=True, metavar="|".join(_ACTIONS))
    for name, (action, text) in _ACTIONS.items():
        each = verbs.add_parser(name, help=text, description=sentence(text))
        each.set_defaults(action=action)
        add = each.add_argument
        if name == "compatibility":
            add(
                "subject",
                nargs="?",
                metavar="SUBJECT",
                help="subject to show or change (default: the global setting)",
            )
            add(
                "--set",
                metavar="LEVEL",
                help="new compatibility level, such as BACKWARD, FULL or NONE",
            )
        elif name != "list":
            add("subject", metavar="SUBJECT", help="subject name, such as orders-value")
        if name in ("get", "delete"):
            default = "the latest" if name == "get" else "all"
            meaning = f"schema version (default: {default})"
            add("version", nargs="?", type=int, metavar="VERSION", help=meaning)
        if name in ("register", "check"):
            add("file", metavar="FILE", help='file with the schema, or with {"schema": ...}')
            add(
                "--type",
                type=str.upper,
                choices=["AVRO", "JSON", "PROTOBUF"],
                help="schema type (default: that of the registry's form, PROTOBUF for .proto "
                "files, JSON for other .json files, otherwise AVRO)",
            )
            add(
                "--reference",
                nargs=3,
                action="append",
                default=[],
                metavar=("NAME", "SUBJECT", "VERSION"),
                help="a schema that this one imports as NAME; repeatable",
            )
        if name == "delete":
            add(
                "--permanent",
                action="store_true",
                help="permanently remove a subject or version that was already soft-deleted",
            )
        add("--json", action="store_true", help="print JSON")
        add_registry(each)
        add_profile(each)
    return command


def _path(options: argparse.Namespace) -> str:
    return f"/subjects/{quote(options.subject, safe='')}"


async def _list(registry: Remote, _options: argparse.Namespace) -> tuple[Any, str]:
    found = await registry.call("GET", "/schemas?latestOnly=true", list)
    rows = [(x["subject"], x["version"], x["id"], x.get("schemaType", "AVRO")) for x in found]
    head = ["subject", "version", "id", "type"]
    return [dict(zip(head, each, strict=True)) for each in sorted(rows)], table(head, sorted(rows))


async def _get(registry: Remote, options: argparse.Namespace) -> tuple[Any, str]:
    number = -1 if options.version is None else options.version
    found = await registry.version(options.subject, number)
    return found, found["schema"]


def _schema(options: argparse.Namespace) -> dict[str, Any]:
    text = read_small_text("FILE", options.file, MAX_SCHEMA_BYTES)
    suffix = os.path.splitext(options.file)[1].lower()
    request = request_in(text) or {"schema": text, "schemaType": options.type or _TYPES.get(suffix)}
    kind = request.get("schemaType") or options.type or "AVRO"
    if options.type not in (None, kind):
        raise Error(f"{options.file} has the schemaType {kind}, so leave out --type {options.type}")

    references = [
        {"name": name, "subject": subject, "version": int(x) if x.isdecimal() else x}
        for name, subject, x in options.reference
    ]
    return request | {"schemaType": kind, "references": references or request.get("references", [])}


async def _register(registry: Remote, options: argparse.Namespace) -> tuple[Any, str]:
    found = await registry.call("POST", f"{_path(options)}/versions", dict, _schema(options))
    return found, f"registered {options.subject} with the id {found.get('id')}"


async def _check(registry: Remote, options: argparse.Namespace) -> tuple[Any, str]:
    path = f"/compatibility{_path(options)}/versions?verbose=true"
    found = await registry.call("POST", path, dict, _schema(options))
    if not found.get("is_compatible"):
        reasons = "; ".join(found.get("messages", ()))
        raise Error(f"{options.file} is not compatible with {options.subject}: {reasons}")
    return found, f"{options.file} is compatible with {options.subject}"


async def _compatibility(registry: Remote, options: argparse.Namespace) -> tuple[Any, str]:
    path = f"/config/{quote(options.subject or '', safe='')}".rstrip("/")
    if options.set:
        await registry.call("PUT", path, dict, {"compatibility": options.set.upper()})
    found = await registry.call("GET", f"{path}?defaultToGlobal=true", dict)
    return found, str(found.get("compatibilityLevel"))


async def _delete(registry: Remote, options: argparse.Namespace) -> tuple[Any, str]:
    path = _path(options) + ("" if options.version is None else f"/versions/{options.version}")
    found = await registry.call("DELETE", path + "?permanent=true" * options.permanent, list | int)
    versions = found if isinstance(found, list) else [found]
    return versions, f"deleted {options.subject}: version {', '.join(map(str, versions))}"


_ACTIONS: Final = {
    "list": (_list, "list the subjects with their latest versions"),
    "get": (_get, "print a schema"),
    "register": (_register, "register a new schema version under a subject"),
    "check": (
        _check,
        "check a schema for compatibility, and exit with status 1 if it is incompatible",
    ),
    "compatibility": (_compatibility, "show or set the compatibility level"),
    "delete": (_delete, "delete a subject or one of its versions"),
}
