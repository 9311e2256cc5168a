"""Three processes of `duolog server`: each fault affects a broker and its zkserver together."""

from tests.harness.clusters import BrokerCluster, Kbroker
from tests.harness.ensembles import ENSEMBLE_ID, zkserver_members
from tests.harness.servers import Server


class Combined(Kbroker):
    """A broker whose process also runs a member of the ensemble."""

    def __init__(self, broker: Kbroker, member: Server) -> None:
        super().__init__(broker.directory, broker.place, flags=broker.flags)
        self._member = member
        self.peer = Server(self.directory, member.place._replace(server_id=self.server_id))
        """The ports of the zkserver under the id of this process, for the proxies."""

    def command_line(self) -> list[str]:
        member = self._member
        return [
            "env",
            f"ZKSERVER_DATA={member.log_directory}",
            f"ZKSERVER_PORT={member.port}",
            f"ZKSERVER_SERVER_ID={member.server_id}",
            f"ZKSERVER_ENSEMBLE_ID={ENSEMBLE_ID}",
            f"ZKSERVER_SERVERS={zkserver_members(member.seen)}",
            self.python,
            "-m",
            "duolog_cluster",
            "server",
            "--data",
            str(self.log_directory),
            "--broker-id",
            str(self.server_id),
            *self.flags,
        ]

    def start(self) -> Combined:
        """Start the process of both servers."""
        super().start()
        for part in (self._member, self.peer):
            part._popen = self.popen
            part.command = self.command
            part.log = self.log
        return self


def combine(cluster: BrokerCluster) -> list[Server]:
    """Merge the servers of a cluster before its start. Returns the servers that need a proxy."""
    nodes = list(map(Combined, cluster.brokers, cluster.ensemble.servers, strict=False))
    cluster.brokers = cluster.servers = nodes
    cluster.ensemble.start = lambda: None  # the brokers start its members
    return [*nodes, *(each.peer for each in nodes)]
