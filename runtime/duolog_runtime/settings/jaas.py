"""Reads JAAS: the files of `java.security.auth.login.config`, and Kafka's `sasl.jaas.config`.

The parser either finds the same login modules and options in a text as Java does, or refuses the
text. Errors name the line, but not its content.

Source: `java.io.StreamTokenizer` as `sun.security.provider.ConfigFile` and Kafka's `JaasConfig`
set it up.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

from .given import HIDDEN
from .text_files import read_small_text

FILE_SETTING: Final = "java.security.auth.login.config"
_TOKEN: Final = r"""(?sx)(?P<skipped>[\0- ]+|//[^\r\n]*|/\*.*?\*/)
    |(?P<word>[A-Za-z_$*\xa0-\U0010ffff][A-Za-z0-9_$*.\xa0-\U0010ffff-]*)
    |(?P<quoted>"(?:\\.|[^"\\\r\n])*")
    |(?P<single>'(?:\\.|[^'\\\r\n])*')
    |(?P<mark>[{};=])"""
"""Compiled on first use: its ranges of characters take several milliseconds."""
_ESCAPES: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")


class LoginModule(NamedTuple):
    """One entry of a JAAS section."""

    class_name: str
    options: dict[str, str]

    def __repr__(self) -> str:
        return f"<LoginModule {self.class_name}>"


def users_of(modules: Iterable[LoginModule]) -> dict[str, str]:
    """Return the passwords of the options `user_NAME`. The first module with a user decides."""
    found: dict[str, str] = {}
    for module in modules:
        for key, password in module.options.items():
            if key.startswith("user_"):
                found.setdefault(key.removeprefix("user_"), password)
    return found


def parse_module(setting: str, text: str) -> LoginModule:
    """Return the only module in the value of a `sasl.jaas.config`. Raises ConfigError."""
    parser = _Parser(setting, HIDDEN, text, is_file=False)
    module = parser.module()
    parser.take("the end: the setting has exactly one login module", "end")
    return module


def read_sections(setting: str, path: str) -> dict[str, list[LoginModule]]:
    """Return the modules of each section of a file. Raises ConfigError."""
    path = re.sub("^=?(file:(//)?)?", "", path)
    return parse_sections(setting, path, read_small_text(setting, path))


def parse_sections(setting: str, path: str, text: str) -> dict[str, list[LoginModule]]:
    """Like `read_sections`, for the content of the file."""
    parser = _Parser(setting, path, text, is_file=True)
    sections: dict[str, list[LoginModule]] = {}
    while parser.kind != "end":
        if parser.text in sections:
            raise parser.error("a unique section name")
        modules = sections[parser.take("the name of a section", "word", "quoted")] = []
        parser.take("{", "{")
        while parser.kind != "}":
            modules.append(parser.module())
        parser.take("}", "}")
        parser.take("; after }", ";")
    return {name: modules for name, modules in sections.items() if modules}


class _Parser:
    """Reads tokens; `kind` and `text` describe the next one."""

    def __init__(self, setting: str, value: str, source: str, *, is_file: bool) -> None:
        self._setting, self._value, self._source = setting, value, source
        self._is_file = is_file
        self._position = 0
        self._tokens = self._scan()
        self.kind, self.text = next(self._tokens)

    def _scan(self) -> Iterator[tuple[str, str]]:
        while found := re.compile(_TOKEN).match(self._source, self._position):
            kind, text = str(found.lastgroup), found[0]
            if kind == "mark":
                yield text, text
            elif kind == "word":
                yield "other" if "*" in text and not self._is_file else kind, text
            elif kind != "skipped":
                text = re.sub(r"(?s)\\([0-3][0-7]{2}|[0-7]{1,2}|.)", _character, text[1:-1])
                yield kind if self._is_file else "quoted", text
            self._position = found.end()
        while True:
            yield "end" if self._position == len(self._source) else "other", ""

    def error(self, expected: str) -> ConfigError:
        """Return the error for the next token."""
        line = self._source.count("\n", 0, self._position) + 1
        rule = f"is not valid JAAS in line {line}: expected {expected}"
        if self._source.startswith("#", self._position):
            rule += "; a comment begins with //, not with #"
        return ConfigError(self._setting, self._value, rule)

    def take(self, expected: str, *kinds: str) -> str:
        """Return the text of the next token, which must have one of these kinds."""
        if self.kind not in kinds:
            raise self.error(expected)
        text = self.text
        self.kind, self.text = next(self._tokens)
        return text

    def module(self) -> LoginModule:
        """Read `CLASS FLAG NAME=VALUE ... ;`."""
        module = LoginModule(self.take("the class of a login module", "word"), {})
        if self.text.lower() not in _FLAGS:
            raise self.error(" or ".join(_FLAGS))
        self.take("a flag without quotes", "word")
        while self.kind != ";":
            key = self.take('NAME="VALUE" or ;', "word", "quoted")
            self.take("= after the name of an option", "=")
            if self._is_file and "${" in self.text:
                raise self.error("a value without ${...}, because properties are not expanded")
            module.options[key] = self.take("a value in double quotes", "word", "quoted")
        self.take(";", ";")
        return module


def _character(escape: re.Match[str]) -> str:
    code = escape[1]
    return chr(int(code, 8)) if code[0] in "01234567" else _ESCAPES.get(code, code)
