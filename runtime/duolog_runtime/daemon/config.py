"""Settings of the daemons: frozen dataclasses filled from a file, the environment and flags.

This module owns the conversion of text to typed values and the order of the sources. A TOML file
(`--config`) overrides the defaults, environment variables override the file, and flags override all
of them. An unknown setting raises an error that names the most similar known one. An invalid value
raises an error with the setting, the value and the rule. The settings classes check combinations of
values themselves, in `__post_init__`, with the function `require`.

A settings class is a frozen dataclass. Each field has a default and a docstring with its meaning,
its unit and its name in Kafka or ZooKeeper, which `--help` prints. Field types are int, float,
bool, str, Literal[...] of str, tuple[str, ...], and each of these or None. The text for a field
whose name ends in `_bytes` can have a unit, as in "64MiB"; so can that of a field that ends in
`_ms`, as in "30s". `field(metadata={"flag": "data"})` gives a setting another name than its field.
A field with the metadata `internal` is no setting: no flag, variable or file can fill it. A daemon
can have several settings classes. The attribute `SUBJECTS` of the first one groups the settings
under headings, in `--help` and in the reference documentation; see the function `by_subject`.
"""

import dataclasses
import ipaddress
import os
import re
import sys
import types
from collections.abc import Callable, Mapping, Sequence
from typing import (
    Any,
    Final,
    Literal,
    Union,
    get_args,
    get_origin,
    overload,
)

from duolog_protocol.errors import ConfigError
from duolog_protocol.remedies import Context, render
from duolog_protocol.tuples import NamedTuple

from ..settings.problems import (
    PROPERTIES,
    SettingErrors,
    SettingTypeError,
    SettingUsageError,
    UsageError,
)
from ..settings.text_files import NOT_UTF_8
from ..version import VERSION

_MAX_FILE_CHARS: Final = 4 << 20
BYTE_UNITS: Final = {
    "gib": 1024**3, "mib": 1024**2, "kib": 1024, "gb": 10**9, "mb": 10**6, "kb": 10**3, "b": 1,
}  # fmt: skip
_MILLISECONDS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_Given = dict[str, tuple[Any, str]]
"""Setting name -> (raw value, source)."""
_TRUE: Final = {"true", "yes", "on", "1"}
_FALSE: Final = {"false", "no", "off", "0"}
_EXAMPLE: Final = """\
Example: a broker keeps its metadata in a zkserver, so run both, each in its own terminal.

    zkserver --data zk --port 2181
    kbroker --data logs --port 9092 --zookeeper 127.0.0.1:2181

Kafka clients then connect to 127.0.0.1:9092. `duolog up` starts both with one command."""


class HelpRequested(Exception):
    """Raised if the flags contain `--help`. `str()` of it is the help text."""


class VersionRequested(Exception):
    """Raised if the flags contain `--version`. `str()` of it is the version."""


@overload
def load_config[A](
    classes: tuple[type[A]],
    argv: Sequence[str],
    environ: Mapping[str, str],
    prefix: str,
    read_file: Callable[[str], str] = ...,
    inherited: Mapping[str, str] = ...,
    internal: Mapping[str, Any] = ...,
    problems: SettingErrors | None = ...,
) -> tuple[A]: ...
@overload
def load_config[A, B](
    classes: tuple[type[A], type[B]],
    argv: Sequence[str],
    environ: Mapping[str, str],
    prefix: str,
    read_file: Callable[[str], str] = ...,
    inherited: Mapping[str, str] = ...,
    internal: Mapping[str, Any] = ...,
) -> tuple[A, B]: ...
@overload
def load_config[A, B, C](
    classes: tuple[type[A], type[B], type[C]],
    argv: Sequence[str],
    environ: Mapping[str, str],
    prefix: str,
    read_file: Callable[[str], str] = ...,
    inherited: Mapping[str, str] = ...,
) -> tuple[A, B, C]: ...


def load_config(
    classes: tuple[type[Any], ...],
    argv: Sequence[str],
    environ: Mapping[str, str],
    prefix: str,
    read_file: Callable[[str], str] | None = None,
    inherited: Mapping[str, str] | None = None,
    internal: Mapping[str, Any] | None = None,
    problems: SettingErrors | None = None,
) -> tuple[Any, ...]:
    """Create one instance of each settings class.

    Args:
        classes: the settings classes. A field name may occur only once in all of them.
        argv: the flags, without the name of the program.
        environ: the environment variables. Only names that start with `prefix` are used.
        prefix: prefix of the environment variables, such as "ZKSERVER_".
        read_file: returns the text of the TOML file at a path, or raises OSError.
        inherited: texts from Kafka's or ZooKeeper's settings; all other sources override them.
        internal: values of the fields that are no settings.
        problems: gets the errors of values that cannot be converted, which keep their defaults.

    Raises:
        ConfigError: an unknown setting or an invalid value.
        HelpRequested: the flags contain `--help` or `-h`.
        VersionRequested: the flags contain `--version`.
    """
    if "--version" in argv:
        raise VersionRequested(VERSION)
    settings = _settings(classes)
    flags = _from_flags(settings, argv)
    if "help" in flags:
        raise HelpRequested(help_text(classes, prefix))
    base = {name: (str(text), PROPERTIES) for name, text in (inherited or {}).items()}
    given = base | _from_sources(settings, flags, environ, prefix, read_file or _read_text)
    values, invalid = dict(internal or {}), problems or SettingErrors()
    for name, raw in given.items():
        with invalid:
            values[settings[name].field] = settings[name].convert(*raw)
    if problems is None:
        invalid.check()
    for setting in settings.values():
        if setting.required and setting.field not in values:
            raise UsageError(setting.name, None, f"{setting.flag} is required")
    return tuple(
        each(**{name: values[name] for name in _field_names(each) if name in values})
        for each in classes
    )


def given_values(
    classes: tuple[type[Any], ...], argv: Sequence[str], environ: Mapping[str, str], prefix: str
) -> dict[str, Any]:
    """Like `load_config`, but return only the given fields, and do not check their combination."""
    settings = _settings(classes)
    given = _from_sources(settings, _from_flags(settings, argv), environ, prefix, _read_text)
    return {settings[name].field: settings[name].convert(*raw) for name, raw in given.items()}


def take_flag(classes: tuple[type[Any], ...], words: Sequence[str]) -> tuple[str, int]:
    """Return the flag at the start of `words` as one word, and the number of words that it has.

    The number is 0 if the first word is no flag of the settings. A boolean can have its value as
    the next word.
    """
    settings, flag = _settings(classes), words[0]
    name = flag.partition("=")[0][2:].replace("-", "_")
    if not flag.startswith("--") or not settings.keys() & {name, name.removeprefix("no_")}:
        return "", 0
    is_followed_by_word = len(words) > 1 and not words[1].startswith("--")
    if "=" in flag or name not in settings or not is_followed_by_word:
        return flag, 1
    has_value = settings[name].kind is not bool or _bool(words[1]) is not None
    return (f"{flag}={words[1]}", 2) if has_value else (flag, 1)


def converted(
    classes: tuple[type[Any], ...], values: Mapping[str, Any], source: str
) -> dict[str, Any]:
    """Convert a program's values for fields to their types. Raises ConfigError.

    Compiled code checks its annotations, so a float must not reach it in place of an integer.
    """
    by_field = {each.field: each for each in _settings(classes).values()} if values else {}
    return {
        field: by_field[field]._replace(name=field).convert(value, source)
        if field in by_field
        else value
        for field, value in values.items()
    }


def not_overridden(
    names: Mapping[str, str], words: Sequence[str], environ: Mapping[str, str], prefix: str
) -> dict[str, str]:
    """Return `names` without the fields that a flag or a variable sets."""
    flags = {each.partition("=")[0] for each in words}
    found = {}
    for field, name in names.items():
        has_flag = f"--{field.replace('_', '-')}" in flags
        if not has_flag and prefix + field.upper() not in environ:
            found[field] = name
    return found


def exit_on_config_error[A](
    program: str, load: Callable[[], A], version_suffix: str = "", names: Mapping[str, str] = {}
) -> A:
    """Return `load()`, or end the process after `--help` or an error.

    Help and version are printed on stdout, with exit code 0; a ConfigError on stderr, with exit
    code 2. `names` has the spelling of the settings in the user's kind of file.
    """
    try:
        return load()
    except HelpRequested as request:
        sys.stdout.write(f"{request}\n")
        raise SystemExit(0) from None
    except VersionRequested as request:
        sys.stdout.write(f"{program} {request}{version_suffix}\n")
        raise SystemExit(0) from None
    except ConfigError as error:
        sys.stderr.write(f"{program}: {render(str(error), Context(setting_names=names))}\n")
        raise SystemExit(2) from None


def require(
    holds: bool, field: str, value: object, rule: str, kind: type[ConfigError] = ConfigError
) -> None:
    """Raise `kind` unless `holds` is true. For `__post_init__` of settings classes."""
    if not holds:
        raise kind(field, value, rule)


def is_loopback(host: str) -> bool:
    """Return whether an address to listen on is reachable only from this machine.

    False for all names except localhost, because the address of a name can change.
    """
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_injected(variable: str, value: str) -> bool:
    """Return whether Kubernetes has set a variable to describe a Service."""
    if variable.endswith("_PORT") and value.startswith(("tcp://", "udp://", "sctp://")):
        return True
    return bool(re.search(r"_SERVICE_(HOST$|PORT($|_))|_PORT_\d+_(TCP|UDP|SCTP)", variable))


def field_docs(settings_class: type[Any]) -> dict[str, str]:
    """Return the docstrings of the fields of a settings class."""
    import ast
    import inspect
    import textwrap

    docs: dict[str, str] = {}
    for each in reversed(settings_class.__mro__[:-1]):
        body = ast.parse(textwrap.dedent(inspect.getsource(each))).body[0]
        assert isinstance(body, ast.ClassDef), each
        for node, below in zip(body.body, body.body[1:], strict=False):
            if (
                isinstance(node, ast.AnnAssign)
                and isinstance(node.target, ast.Name)
                and isinstance(below, ast.Expr)
                and isinstance(below.value, ast.Constant)
                and isinstance(below.value.value, str)
            ):
                docs[node.target.id] = inspect.cleandoc(below.value.value)
    return docs


def by_subject(settings_class: type[Any], subjects: Mapping[str, str]) -> dict[str, list[Setting]]:
    """Group the settings of a class. Those without a subject come first, under the empty text.

    `subjects` maps each title to names or patterns, separated by spaces. The first match decides.
    """
    from fnmatch import fnmatchcase

    left = _settings((settings_class,))
    found: dict[str, list[Setting]] = {}
    for title, patterns in subjects.items():
        for pattern in patterns.split():
            for name in [each for each in left if fnmatchcase(each, pattern)]:
                found.setdefault(title, []).append(left.pop(name))
    return ({"": list(left.values())} if left else {}) | found


def _introduction(classes: tuple[type[Any], ...]) -> list[str]:
    """Return the example, and a line for each setting in `COMMON` of the first class."""
    common: Mapping[str, str] = getattr(classes[0], "COMMON", {})
    if not common:
        return []
    width = max(map(len, common))
    options = [f"    {usage:{width}}  {text}" for usage, text in common.items()]
    return [_EXAMPLE, "", "Common options (all settings follow below):", "", *options, ""]


def help_text(classes: tuple[type[Any], ...], prefix: str) -> str:
    """Return the text of `--help`: each setting with its type, default and documentation."""
    import textwrap

    program = prefix.rstrip("_").lower()
    lines = [
        f"usage: {program} [--config FILE.toml] [--SETTING VALUE ...]",
        "",
        *_introduction(classes),
        "Each setting can also be a key in the TOML file (port = 7000) or an environment",
        f"variable ({prefix}PORT). Flags override the environment, which overrides the file.",
        "The first argument can be Kafka's server.properties or ZooKeeper's zoo.cfg.",
    ]
    for each in classes:
        title = (each.__doc__ or each.__name__).strip().splitlines()[0]
        docs = field_docs(each)
        lines += ["", title]
        for subject, settings in by_subject(each, getattr(classes[0], "SUBJECTS", {})).items():
            lines += ["", f"{subject}:"] if subject else []
            for setting in settings:
                lines += ["", f"  {setting.usage}"]
                text = docs.get(setting.field, "").replace("\n", " ")
                lines += textwrap.wrap(
                    f"{text} {setting.default_text}".strip(),
                    94,
                    initial_indent="      ",
                    subsequent_indent="      ",
                )
    return "\n".join(lines)


class Setting(NamedTuple):
    """A setting: one field of a settings class."""

    name: str
    field: str
    kind: type[Any]
    choices: tuple[str, ...]
    many: bool
    optional: bool
    default: Any

    @property
    def required(self) -> bool:
        return self.default is dataclasses.MISSING

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def usage(self) -> str:
        if self.kind is bool:
            return f"{self.flag} | --no-{self.flag[2:]}"
        one = "|".join(self.choices) if self.choices else self.kind.__name__.upper()
        return f"{self.flag} {one}{',...' if self.many else ''}"

    @property
    def default_text(self) -> str:
        if self.required:
            return "(required)"
        value = self.default
        if isinstance(value, tuple):
            value = ",".join(map(str, value))
        if value is None or value == "":
            value = "none"
        return f"(default: {str(value).lower() if isinstance(value, bool) else value})"

    def convert(self, raw: Any, source: str) -> Any:
        """Convert the raw value of a source to its type. Raises ConfigError."""
        if self.optional and (raw is None or raw in ("", "none")):
            return None
        if not self.many:
            return self._convert_one(raw, source)
        items = raw
        if isinstance(raw, str):
            items = [item.strip() for item in raw.split(",")] if raw.strip() else []
        if not isinstance(items, list | tuple):
            raise self._wrong(raw, "must be a list", source)
        return tuple(self._convert_one(item, source) for item in items)

    def _convert_one(self, raw: Any, source: str) -> Any:
        if self.choices:
            if raw in self.choices:
                return raw
            raise self._wrong(raw, f"must be one of {', '.join(self.choices)}", source)
        value: Any
        if self.kind is bool:
            value, rule = _bool(raw), "must be true or false"
        elif self.kind is int:
            units, rule = self._units()
            value = whole_number(raw, units)
        elif self.kind is float:
            value, rule = _float(raw), "must be a number"
        else:
            raw = os.fspath(raw) if isinstance(raw, os.PathLike) else raw
            value, rule = raw if isinstance(raw, str) else None, "must be a string"
        if value is None:
            raise self._wrong(raw, rule, source)
        return value

    def _units(self) -> tuple[Mapping[str, int], str]:
        if self.field.endswith("_bytes"):
            return (
                BYTE_UNITS,
                'must be a whole number of bytes or a number with a unit, such as "64MiB"',
            )
        if self.field.endswith("_ms"):
            return (
                _MILLISECONDS,
                'must be a whole number of ms or a number with a unit, such as "30s"',
            )
        return {}, "must be a whole number"

    def _wrong(self, raw: Any, rule: str, source: str) -> ConfigError:
        return SettingTypeError(self.name, raw, rule, source)


def _bool(raw: Any) -> bool | None:
    if isinstance(raw, int) and raw in (0, 1):
        return bool(raw)
    text = raw.strip().lower() if isinstance(raw, str) else ""
    return True if text in _TRUE else False if text in _FALSE else None


def whole_number(raw: Any, units: Mapping[str, int]) -> int | None:
    """Convert a number such as 50e6, or a text that may end with a unit; None for all else."""
    if isinstance(raw, int | float) and not isinstance(raw, bool):
        return int(raw) if isinstance(raw, int) or (raw.is_integer() and abs(raw) < 2**63) else None
    if not isinstance(raw, str):
        return None
    text, factor = raw.strip().lower(), 1
    for unit in units:  # in this order, because "mib" also ends in "b"
        if text.endswith(unit):
            text, factor = text[: -len(unit)].strip(), units[unit]
            break
    try:
        return int(text) * factor
    except ValueError:
        return None


def _float(raw: Any) -> float | None:
    if isinstance(raw, bool) or not isinstance(raw, int | float | str):
        return None
    try:
        value = float(raw)
    except ValueError, OverflowError:
        return None
    return value if value - value == 0 else None  # rejects infinity and NaN


def _field_names(settings_class: type[Any]) -> list[str]:
    return [field.name for field in dataclasses.fields(settings_class)]


def _settings(classes: tuple[type[Any], ...]) -> dict[str, Setting]:
    """Return all settings by name."""
    settings: dict[str, Setting] = {}
    fields: set[str] = set()
    for each in classes:
        for field in dataclasses.fields(each):
            if not field.init or "internal" in field.metadata:
                continue
            name = str(field.metadata.get("flag", field.name)).replace("-", "_")
            assert name not in settings and name not in {"config", "help"}, name
            assert field.name not in fields, field.name
            fields.add(field.name)
            default = field.default
            if default is dataclasses.MISSING and field.default_factory is not dataclasses.MISSING:
                default = field.default_factory()
            settings[name] = _setting(name, field.name, field.type, default)
    return settings


def _setting(name: str, field: str, hint: Any, default: Any) -> Setting:
    if hint in (int, float, bool, str):
        return Setting(name, field, hint, (), False, False, default)
    optional = many = False
    choices: tuple[str, ...] = ()
    if get_origin(hint) in (Union, types.UnionType):
        (hint,) = (each for each in get_args(hint) if each is not type(None))
        optional = True
    if get_origin(hint) is tuple:
        hint, dots = get_args(hint)
        assert dots is ..., (field, hint)
        many = True
    if get_origin(hint) is Literal:
        choices = get_args(hint)
        hint = str
    assert hint in (int, float, bool, str), (field, hint)
    return Setting(name, field, hint, choices, many, optional, default)


def _from_sources(
    settings: Mapping[str, Setting],
    flags: _Given,
    environ: Mapping[str, str],
    prefix: str,
    read_file: Callable[[str], str],
) -> _Given:
    given = _from_environment(settings, environ, prefix) | flags
    config = given.pop("config", None)
    return given if config is None else _from_file(settings, str(config[0]), read_file) | given


def _from_flags(settings: Mapping[str, Setting], argv: Sequence[str]) -> _Given:
    """Read `--name value`, `--name=value`, `--name` and `--no-name`. The last occurrence counts."""
    given: _Given = {}
    rest = list(reversed(argv))
    while rest:
        argument = rest.pop()
        if argument in {"-h", "--help"}:
            given["help"] = (True, argument)
            continue
        if not argument.startswith("--") or argument == "--":
            rule = f"unexpected argument {argument!r}: use --name value or --name=value"
            raise UsageError(argument, None, rule)
        flag, equals, value = argument.partition("=")
        name = flag[2:].replace("-", "_")
        setting = settings.get(name)
        negated = settings.get(name[3:]) if name.startswith("no_") else None
        if setting is None and negated is not None and negated.kind is bool and not equals:
            given[negated.name] = (False, flag)
        elif setting is None and name != "config":
            raise _unknown(name, value or None, flag, [each.flag for each in settings.values()])
        elif equals:
            given[name] = (value, flag)
        elif setting is not None and setting.kind is bool and not setting.many:
            given[name] = (True, flag)
        elif not rest or rest[-1].startswith("--"):
            raise UsageError(
                name, None, f"{flag} requires a value: use {flag} VALUE or {flag}=VALUE"
            )
        else:
            given[name] = (rest.pop(), flag)
    return given


def _from_environment(
    settings: Mapping[str, Setting], environ: Mapping[str, str], prefix: str
) -> _Given:
    given: _Given = {}
    for variable, value in environ.items():
        if variable.startswith(prefix) and not is_injected(variable, value):
            name = variable[len(prefix) :].lower()
            if name not in settings and name != "config":
                known = [prefix + each.upper() for each in settings]
                raise _unknown(variable, value, f"environment variable {variable}", known)
            given[name] = (value, f"environment variable {variable}")
    return given


def _from_file(
    settings: Mapping[str, Setting], path: str, read_file: Callable[[str], str]
) -> _Given:
    import tomllib

    try:
        table = tomllib.loads(read_file(path))
    except OSError as error:
        raise ConfigError(
            "config", path, f"the file cannot be read: {error.strerror or error}"
        ) from error
    except UnicodeError:
        raise ConfigError("config", path, f"the file {NOT_UTF_8}") from None
    except ValueError as error:
        rule = f"the file is not valid TOML: {error}"
        if str(path).endswith((".cfg", ".properties")):
            rule += "; pass a file in Apache's format as the first argument, without --config"
        raise ConfigError("config", path, rule) from error
    given: _Given = {}
    for key, value in table.items():
        name = key.replace("-", "_")
        if name not in settings:
            raise _unknown(key, value, f"file {path}", list(settings))
        if name in given:
            raise SettingUsageError(name, value, f"occurs twice in {path}")
        given[name] = (value, f"file {path}")
    return given


def _read_text(path: str) -> str:
    with open(path, encoding="utf-8-sig") as file:
        text = file.read(_MAX_FILE_CHARS + 1)
    if len(text) > _MAX_FILE_CHARS:
        raise OSError(f"it has more than {_MAX_FILE_CHARS:,} characters")
    return text


def _unknown(name: str, value: object, source: str, known: list[str]) -> ConfigError:
    import difflib

    # A name in Kafka's or ZooKeeper's style, such as tickTime, is compared without its style.
    bare = {_bare(each): each for each in known}
    near = difflib.get_close_matches(_bare(name), bare, 1, 0.5)
    hint = f"; did you mean {bare[near[0]]}?" if near else "; --help lists all settings"
    if re.search("password|secret|jaas|_key$", _bare(name)):
        value = "(hidden)"
    return SettingUsageError(name, value, f"is unknown (from {source}){hint}")


def _bare(name: str) -> str:
    snake: str = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name.lstrip("-"))
    return snake.replace("-", "_").replace(".", "_").lower()
