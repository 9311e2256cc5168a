"""Lets `duolog up --detach` continue the cluster of its project, with its options and its ports."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ...ports import is_free
from ..common.detached_selection import nearest
from ..common.detached_state import ClusterRecord, DetachedCluster, listed_clusters
from .launch_options import LaunchOptions
from .launcher import say

_NEUTRAL_WORDS: Final = frozenset({"-d", "--detach", "--json", "-v", "--verbose"})
"""The options of `duolog up` that say nothing about the cluster."""


def cluster_words(words: Sequence[str]) -> list[str]:
    """Return the words of a command line that describe its cluster."""
    return [word for word in words if word not in _NEUTRAL_WORDS]


def server_variables(values: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that configure the servers."""
    return {name: x for name, x in values.items() if name.startswith(("KBROKER_", "ZKSERVER_"))}


def own_clusters(clusters: list[DetachedCluster]) -> list[DetachedCluster]:
    """Return the nearest clusters, as if no start had ever failed."""
    return nearest([x for x in clusters if x.is_running or x.record.has_served])


def continue_project(words: Sequence[str]) -> Sequence[str]:
    """Complete a command without options with those of the project's only cluster.

    This process then also has that cluster's working directory and variables, on which the meaning
    of its options depends. Raises Error.
    """
    if cluster_words(words):
        return words
    record = _record_of_project()
    if record is None:
        return words

    variables = server_variables(record.options)
    has_options = record.words or variables
    if not (has_options and server_variables(os.environ).items() <= variables.items()):
        return words
    os.chdir(record.directory)
    os.environ.update(variables)
    say(f"using the options of {record}")
    return [*words, *record.words]


def _record_of_project() -> ClusterRecord | None:
    """A cluster counts from the moment it is first ready until `duolog down`."""
    with listed_clusters() as clusters:
        own = [x for x in own_clusters(clusters) if x.record.has_served]
    own = [x for x in own if x.record.service_ports and not x.record.is_dismissed]
    candidates = [cluster for cluster in own if cluster.is_running] or own
    if len(candidates) == 1 and os.path.isdir(candidates[0].record.directory):
        return candidates[0].record
    return None


def with_former_ports(options: LaunchOptions, former: Mapping[str, Sequence[int]]) -> LaunchOptions:
    """Replace the free ports that the options ask for by those that the cluster had before."""

    def usable(service: str) -> Sequence[int]:
        ports = former.get(service, ())
        if all(map(is_free, ports)):
            return ports
        say(f"another program has taken the port of the {service}, so its address changes")
        return ()

    cluster = options.cluster
    if not cluster.port and not cluster.listeners():
        ports = usable("brokers")
        cluster = replace(cluster, broker_ports=ports if len(ports) == cluster.brokers else ())

    # An ensemble keeps its ports in its data directory.
    if not cluster.zk_port and cluster.zk == 1:
        cluster = replace(cluster, zk_port=next(iter(usable("zkserver")), 0))
    web_ports = {
        name: port or next(iter(usable(name)), 0) for name, port in options.web_ports.items()
    }
    return options._replace(cluster=cluster, web_ports=web_ports)
