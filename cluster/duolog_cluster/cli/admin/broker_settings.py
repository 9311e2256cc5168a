"""`duolog cluster settings`: show and change the settings of running brokers."""

import argparse
import json
from functools import partial

from duolog_runtime.settings.problems import UsageError

from ...operations.topic_plans import plan_broker_settings
from ..common import table
from ..common.consent import add_consent, carry_out
from ..common.setting_changes import add_changes, changes_of
from ..common.waiting import admin_of


def add_settings(to: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    to.add_argument(
        "names",
        nargs="*",
        metavar="NAME",
        help="settings to show (default: those that differ from their defaults)",
    )
    to.add_argument(
        "--broker", type=int, metavar="ID", help="apply to this broker only (default: all brokers)"
    )
    to.add_argument(
        "--all", action="store_true", help="include settings that have their default value"
    )
    add_changes(to, "broker")
    add_consent(to)
    to.set_defaults(action=_settings)


async def _settings(options: argparse.Namespace) -> int:
    changes = changes_of(options.config, options.default)
    async with admin_of(options.connection) as admin:
        if changes:
            plan = partial(plan_broker_settings, admin, options.broker, changes, options.timeout)
            report = (lambda _: print(json.dumps(changes))) if options.json else print
            await carry_out(plan, is_confirmed=options.yes, on_done=report)
            return 0
        found = await admin.describe_broker_configs(options.broker, timeout=options.timeout)
    for name in options.names:
        if not any(name in each for each in found.values()):
            raise UsageError(
                "NAME", name, f"unknown broker setting {name!r}; use --all to list the settings"
            )
    rows = [
        (broker_id, name, each.value, each.source.removesuffix("_config"))
        for broker_id, settings in found.items()
        for name, each in sorted(settings.items())
        if (name in options.names if options.names else options.all or not each.is_default)
    ]
    head = ["broker", "name", "value", "source"]
    if options.json:
        print(json.dumps([dict(zip(head, each, strict=True)) for each in rows]))
    else:
        print(table(head, rows))
    return 0
