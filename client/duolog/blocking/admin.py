"""`BlockingAdmin`: an `Admin` for programs without asyncio."""

from functools import partial
from typing import Any

from ..admin.admin import Admin
from .methods import arguments_of, blocking, direct
from .wrapper import BlockingClient


class BlockingAdmin(BlockingClient):
    """An `Admin` whose methods block. It connects at its first use, and again after a fork."""

    @arguments_of(Admin.__init__)
    def __init__(self, **settings: Any) -> None:
        super().__init__(partial(Admin, **settings), survives_fork=True)

    def stop(self) -> None:
        """Close all connections. Idempotent."""
        self._end(self._client.stop)

    health = direct(Admin.health)
    create_topics = blocking(Admin.create_topics)
    delete_topics = blocking(Admin.delete_topics)
    list_topics = blocking(Admin.list_topics)
    describe_topics = blocking(Admin.describe_topics)
    describe_configs = blocking(Admin.describe_configs)
    list_offsets = blocking(Admin.list_offsets)
    describe_cluster = blocking(Admin.describe_cluster)
    create_partitions = blocking(Admin.create_partitions)
    delete_records = blocking(Admin.delete_records)
    elect_leaders = blocking(Admin.elect_leaders)
    alter_partition_reassignments = blocking(Admin.alter_partition_reassignments)
    list_partition_reassignments = blocking(Admin.list_partition_reassignments)
    describe_log_dirs = blocking(Admin.describe_log_dirs)
    alter_configs = blocking(Admin.alter_configs)
    alter_group_configs = blocking(Admin.alter_group_configs)
    alter_broker_configs = blocking(Admin.alter_broker_configs)
    describe_broker_configs = blocking(Admin.describe_broker_configs)
    list_consumer_groups = blocking(Admin.list_consumer_groups)
    describe_consumer_groups = blocking(Admin.describe_consumer_groups)
    delete_consumer_groups = blocking(Admin.delete_consumer_groups)
    remove_members_from_consumer_group = blocking(Admin.remove_members_from_consumer_group)
    list_consumer_group_offsets = blocking(Admin.list_consumer_group_offsets)
    alter_consumer_group_offsets = blocking(Admin.alter_consumer_group_offsets)
    delete_consumer_group_offsets = blocking(Admin.delete_consumer_group_offsets)
    consumer_group_lag = blocking(Admin.consumer_group_lag)
    describe_share_groups = blocking(Admin.describe_share_groups)
    list_share_group_offsets = blocking(Admin.list_share_group_offsets)
    alter_share_group_offsets = blocking(Admin.alter_share_group_offsets)
    delete_share_group_offsets = blocking(Admin.delete_share_group_offsets)
    list_transactions = blocking(Admin.list_transactions)
    describe_transactions = blocking(Admin.describe_transactions)
    fence_producers = blocking(Admin.fence_producers)
    describe_producers = blocking(Admin.describe_producers)
    abort_transaction = blocking(Admin.abort_transaction)
    set_password = blocking(Admin.set_password)
    delete_user = blocking(Admin.delete_user)
    describe_users = blocking(Admin.describe_users)
    create_acls = blocking(Admin.create_acls)
    describe_acls = blocking(Admin.describe_acls)
    delete_acls = blocking(Admin.delete_acls)
    alter_client_quotas = blocking(Admin.alter_client_quotas)
    describe_client_quotas = blocking(Admin.describe_client_quotas)
