"""Finds the listeners for which Kafka's settings ask for unsigned OAUTHBEARER tokens.

Kafka accepts such tokens if a listener has the OAuth login module in JAAS, and no other validator.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.settings.given import HIDDEN
from duolog_runtime.settings.jaas import FILE_SETTING, LoginModule
from duolog_runtime.settings.problems import SettingUsageError

from ..security.settings import KafkaSecrets, UnsignedTokenRules
from .broker_config import BrokerConfig, has_key_set, listener_security
from .jaas_users import OAUTH_MODULE, Inline, JaasFile

_PREFIX: Final = "unsecuredValidator"
_OPTIONS: Final = ("PrincipalClaimName", "ScopeClaimName", "RequiredScope", "AllowableClockSkewMs")
_FOR_SIGNED_TOKENS: Final = re.compile(
    r"oauthbearer[._-](jwks|expected|jwt|token)|OAuthBearer(Validator|Login)Callback"
    r"|^(oauth\.|client(Id|Secret)=)",
    re.IGNORECASE,
)
"""Matches a setting, flag or JAAS option that points to signed tokens, even if it is empty."""
_TOKEN_VALIDATOR: Final = re.compile(
    r"(^|oauthbearer\.|^listener\.name\.[^.]+\.)sasl\.server\.callback", re.IGNORECASE
)
"""Matches the setting of a server's handler, even if misspelt, unless it has another mechanism."""

_Modules = dict[str, tuple[str, LoginModule | None]]
"""By listener (empty for the others): the setting with its JAAS section, and its OAuth module."""


def add_rules(
    given: Mapping[str, str],
    others: Iterable[str],
    inline: Inline,
    file: JaasFile,
    to: KafkaSecrets,
) -> None:
    """Add each listener's rules, unless a setting points to signed tokens.

    `others` are the flags and the names of the environment variables.
    """
    modules = _modules(inline, file)
    options = [each.options for _, each in modules.values() if each is not None]
    pairs = [f"{name}={value}" for each in (given, *options) for name, value in each.items()]
    if matches := list(filter(_FOR_SIGNED_TOKENS.search, (*pairs, *others))):
        if options:
            to.signed_token_settings = sorted({match.partition("=")[0] for match in matches})
        return
    for listener, (setting, module) in modules.items():
        to.unsigned_tokens[listener] = None
        with suppress(ConfigError):  # `check` reports it, if a listener uses this module
            to.unsigned_tokens[listener] = _rules_of(setting, module)


def removal_warning(name: str, value: str = "") -> str:
    """Return a sentence to append to the advice to remove a setting; empty if that is harmless."""
    pair = f"{name}={value}"
    if not (_FOR_SIGNED_TOKENS.search(pair) or _TOKEN_VALIDATOR.search(pair)):
        return ""
    return (
        ". Without it, an OAUTHBEARER listener may accept unsigned tokens, which anybody can "
        "forge, unless you set sasl.oauthbearer.jwks.endpoint.url"
    )


def check(config: BrokerConfig, given: Mapping[str, str], inline: Inline, file: JaasFile) -> None:
    """Raise ConfigError if the options for unsigned tokens are invalid or contradict a key set."""
    modules = _modules(inline, file)
    settings = [name for name, value in given.items() if "UnsecuredValidatorCallback" in value]
    for name, listener in listener_security(config).items():
        setting, module = modules.get(name) or modules.get("", ("", None))
        if module and listener.protocol.startswith("SASL") and "OAUTHBEARER" in listener.mechanisms:
            _rules_of(setting, module)
            _require_replacements(config, setting, module)
            settings += [setting] if _validator_options(module) else []

    if settings and has_key_set(config):
        rule = (
            "enables unsigned tokens, but a broker with a key set accepts only signed ones: remove "
            f"the {_PREFIX}* options and that callback handler, or the key set"
        )
        raise SettingUsageError(settings[0], HIDDEN, rule)


def _require_replacements(config: BrokerConfig, setting: str, module: LoginModule) -> None:
    """Refuse the checks of Strimzi's validator, unless Kafka's own settings make them."""
    replacements = {
        "oauth.valid.issuer.uri": ("issuer", config.sasl_oauthbearer_expected_issuer),
        "oauth.check.audience": ("audience", config.sasl_oauthbearer_expected_audience),
    }
    for option, (claim, expected) in replacements.items():
        is_wanted = module.options.get(option, "").lower() not in ("", "false")
        if is_wanted and has_key_set(config) and not expected:
            rule = f"only Strimzi's validator reads this: set sasl.oauthbearer.expected.{claim}"
            raise ConfigError(setting, option, rule)


def _modules(inline: Inline, file: JaasFile) -> _Modules:
    found: _Modules = {}
    for section, modules in file.sections.items():
        listener, _, kind = section.rpartition(".")
        if kind == "KafkaServer":
            found[listener.upper()] = FILE_SETTING, _oauth_module(modules)
    for (listener, mechanism), (setting, module) in inline.items():
        if mechanism == "OAUTHBEARER":
            found[listener] = setting, _oauth_module([module])
    return found


def _oauth_module(modules: Iterable[LoginModule]) -> LoginModule | None:
    return next((each for each in modules if each.class_name == OAUTH_MODULE), None)


def _validator_options(module: LoginModule) -> dict[str, str]:
    pairs = module.options.items()
    return {name.removeprefix(_PREFIX): x.strip() for name, x in pairs if name.startswith(_PREFIX)}


def _rules_of(setting: str, module: LoginModule | None) -> UnsignedTokenRules | None:
    if module is None:
        return None

    options = _validator_options(module)
    if unknown := [name for name in options if name not in _OPTIONS]:
        rule = f"the options that begin with {_PREFIX} end in {', '.join(_OPTIONS)}: correct it"
        raise ConfigError(setting, _PREFIX + unknown[0], rule)
    principal_claim, scope_claim, scopes, skew_ms = (options.get(name, "") for name in _OPTIONS)
    if not re.fullmatch("[0-9]{0,10}", skew_ms):
        raise ConfigError(setting, skew_ms, f"{_PREFIX}AllowableClockSkewMs must be a number of ms")
    return UnsignedTokenRules(
        principal_claim or "sub", scope_claim or "scope", tuple(scopes.split()), int(skew_ms or 0)
    )
