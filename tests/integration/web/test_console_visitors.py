"""What the console keeps for a user who is away."""

import time

import pytest

from duolog_cluster.testing.cluster import Cluster
from duolog_console.visitors import Coordination, Visitors
from duolog_registry.web.logins import Credentials, Logins

pytestmark = pytest.mark.one_loop


async def test_without_logins_the_timeline_outlasts_a_quiet_hour():
    async def no_servers():
        return []

    async with Cluster() as cluster:
        logins = Logins(cluster.client_settings())
        visitors = Visitors(logins, Coordination({"hosts": cluster.zookeeper}, no_servers))
        timeline = visitors.find("").monitor.timeline
        tree = await visitors.find("").tree("")

        await visitors.expire(time.monotonic() + 3600)
        assert visitors.find("").monitor.timeline is timeline
        assert not tree.zk.connected and (await visitors.find("").tree("")).zk.connected
        await visitors.aclose()
        await logins.aclose()


async def test_with_logins_the_timeline_lasts_as_long_as_the_session():
    async def no_servers():
        return []

    async with Cluster(security="SASL_PLAINTEXT") as cluster:
        settings = cluster.client_settings()
        logins = Logins(settings)
        visitors = Visitors(logins, Coordination({"hosts": cluster.zookeeper}, no_servers))
        token = await visitors.log_in(Credentials("admin", settings["sasl_plain_password"]))
        timeline = visitors.find(token).monitor.timeline

        await visitors.expire(time.monotonic() + 3600)
        assert visitors.find(token).monitor.timeline is timeline
        await visitors.expire(time.monotonic() + 13 * 3600)
        assert visitors.find(token) is None
        await visitors.aclose()
        await logins.aclose()
