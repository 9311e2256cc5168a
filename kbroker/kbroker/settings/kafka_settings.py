"""The table of Kafka's broker settings (3.9 and 4.4) that kbroker does not have under that name.

Each row says what happens if a configuration has the setting: it is converted to a setting of
kbroker, it has no effect, or it stops the start. The module `catalog` joins the table with the
fields of `BrokerConfig`. docs/reference/other-kafka-settings.md is generated from the table.
"""

from fnmatch import fnmatchcase
from functools import cache
from typing import Final, Literal

from duolog_protocol.tuples import NamedTuple


class Row(NamedTuple):
    """Settings that kbroker treats in the same way."""

    fate: Literal["converted", "no effect", "refused"]
    reason: str
    settings: str = ""
    """A line for each setting of Kafka 4.4: `NAME[=DEFAULT] TYPE [MIN..[MAX]] [dynamic]`."""
    others: str = ""
    """Names or patterns of Kafka's internal settings, and of those of other releases. They count
    only at the start, and only for a name without a line. The first row that matches decides."""
    harmless: tuple[str, ...] = ()
    """Values in lower case that are not refused, in addition to the empty value."""

    @property
    def lines(self) -> list[str]:
        """The lines of `settings`."""
        return self.settings.strip().splitlines()

    @property
    def names(self) -> list[str]:
        """The names in `settings`."""
        return [each.split()[0].partition("=")[0] for each in self.lines]

    def refuses(self, value: str) -> bool:
        """Return whether a value asks for something that kbroker cannot do."""
        return self.fate == "refused" and value.lower().replace(" ", "") not in ("", *self.harmless)


SYNONYMS: Final = {
    "log.dirs": "data",
    "log.dir": "data",
    "node.id": "broker_id",
    "broker.rack": "rack",
    "zookeeper.connect": "zookeeper",
}
DURATIONS: Final = {
    "log.retention.minutes": ("log_retention_ms", 60_000),
    "log.retention.hours": ("log_retention_ms", 3_600_000),
    "log.roll.hours": ("log_roll_ms", 3_600_000),
    "log.roll.jitter.hours": ("log_roll_jitter_ms", 3_600_000),
}
"""Name -> field and milliseconds per unit. Here and in `SYNONYMS`, the first name has priority."""
_BUILT_IN_CLASSES: Final = tuple(
    f"org.apache.kafka.common.security.{each}"
    for each in (
        "authenticator.defaultkafkaprincipalbuilder",
        "oauthbearer.oauthbearervalidatorcallbackhandler",
        "oauthbearer.oauthbearerlogincallbackhandler",
        "oauthbearer.brokerjwtvalidator",
        "oauthbearer.defaultjwtvalidator",
        "oauthbearer.defaultjwtretriever",
        "oauthbearer.internals.unsecured.oauthbearerunsecuredlogincallbackhandler",
        "oauthbearer.internals.unsecured.oauthbearerunsecuredvalidatorcallbackhandler",
        "oauthbearer.secured.oauthbearervalidatorcallbackhandler",
        "oauthbearer.secured.oauthbearerlogincallbackhandler",
    )
)

TABLE: Final = (
    Row(
        "converted",
        "kbroker has another name for it, and one log directory",
        """
        broker.rack string
        log.dir=/tmp/kafka-logs list
        log.dirs list
        node.id int 0..
        """,
        others="zookeeper.connect",
    ),
    Row(
        "converted",
        "the smallest unit has priority",
        """
        log.retention.hours=168 int
        log.retention.minutes int
        log.roll.hours=168 int 1..
        log.roll.jitter.hours=0 int 0..
        """,
    ),
    Row(
        "converted",
        "the old form of the listeners",
        others="host.name advertised.host.name advertised.port",
    ),
    Row(
        "converted",
        "the broker opens no controller listener; `duolog server` runs a zkserver in each voter",
        """
        controller.listener.names list
        controller.quorum.bootstrap.servers= list
        controller.quorum.voters= list
        process.roles list
        """,
    ),
    Row(
        "refused",
        "Kafka ignores it on a broker: write listener.name.NAME.MECHANISM.sasl.jaas.config",
        "sasl.jaas.config password dynamic",
    ),
    Row(
        "converted",
        "kept in memory, and never described",
        """
        ssl.key.password password dynamic
        ssl.keystore.certificate.chain password dynamic
        ssl.keystore.key password dynamic
        ssl.keystore.password password dynamic
        ssl.truststore.certificates password dynamic
        ssl.truststore.password password dynamic
        """,
        others="*ssl.*store.password",
    ),
    Row(
        "refused",
        "kbroker always uses Python's ciphers",
        "ssl.cipher.suites= list dynamic",
        others="*ssl.cipher.suites",
    ),
    Row(
        "refused",
        "the connections to zkserver allow TLS 1.2 and 1.3",
        others="zookeeper.ssl.enabled.protocols",
        harmless=("tlsv1.2,tlsv1.3", "tlsv1.3,tlsv1.2", "tlsv1.2,tlsv1.1,tlsv1", "tlsv1.2"),
    ),
    Row(
        "refused",
        "kbroker does not check whether a certificate is revoked",
        others="zookeeper.ssl.crl.enable zookeeper.ssl.ocsp.enable",
        harmless=("false",),
    ),
    Row(
        "refused",
        "kbroker cannot load Java classes",
        """
        alter.config.policy.class.name class
        client.quota.callback.class class
        config.providers= list dynamic
        create.topic.policy.class.name class
        principal.builder.class class dynamic
        sasl.client.callback.handler.class class
        sasl.login.callback.handler.class class
        sasl.login.class class
        sasl.oauthbearer.jwt.retriever.class class
        sasl.oauthbearer.jwt.validator.class class
        sasl.server.callback.handler.class class
        security.providers string
        ssl.engine.factory.class class dynamic
        ssl.provider string dynamic
        """,
        others="*.policy.class.name sasl.*.class",
        harmless=_BUILT_IN_CLASSES,
    ),
    Row(
        "refused",
        "kbroker has no such limit; see `duolog help quota` and socket.request.max.bytes",
        """
        max.connection.creation.rate=2147483647 int 0.. dynamic
        max.decompressed.message.bytes=2147483639 int 1..2147483639 dynamic
        """,
        harmless=("-1", "2147483647", "2147483639"),
    ),
    Row(
        "refused",
        "kbroker does not have this feature",
        """
        cordoned.log.dirs= list dynamic
        delegation.token.secret.key password
        remote.log.storage.system.enable=false boolean
        transaction.two.phase.commit.enable=false boolean
        """,
        others="zookeeper.metadata.migration.enable delegation.token.*.key",
        harmless=("false",),
    ),
    Row(
        "refused",
        "kbroker always compacts the topics with cleanup.policy=compact",
        "log.cleaner.enable=true boolean",
        harmless=("true",),
    ),
    Row(
        "no effect",
        "each record is synced; with durability=replicated, log.flush.interval.* is refused",
        """
        log.flush.interval.messages=MAX long 1.. dynamic
        log.flush.interval.ms long dynamic
        log.flush.scheduler.interval.ms=MAX long
        log.flush.start.offset.checkpoint.interval.ms=60000 int 0..
        """,
        others="log.flush.*",
    ),
    Row(
        "no effect",
        "batches have format 2, and the coordinators do not compress their records",
        "offsets.topic.compression.codec=0 int",
        others="compression.* log.message.format.version",
    ),
    Row(
        "no effect",
        "they tune threads and buffers of the JVM",
        """
        background.threads=10 int 1.. dynamic
        delete.records.purgatory.purge.interval.requests=1 int
        fetch.purgatory.purge.interval.requests=1000 int
        group.coordinator.background.threads=2 int 1..
        group.coordinator.threads=4 int 1..
        log.cleaner.io.buffer.load.factor=0.9 double dynamic
        log.cleaner.io.buffer.size=524288 int 0.. dynamic
        log.cleaner.threads=1 int 0.. dynamic
        log.preallocate=false boolean dynamic
        max.incremental.fetch.session.cache.slots=1000 int 0..
        num.io.threads=8 int 1.. dynamic
        num.network.threads=3 int 1.. dynamic
        num.recovery.threads.per.data.dir=2 int 1.. dynamic
        num.replica.alter.log.dirs.threads int
        num.replica.fetchers=1 int 1.. dynamic
        offsets.load.buffer.size=5242880 int 1..
        producer.purgatory.purge.interval.requests=1000 int
        queued.max.requests=500 int 1..
        remote.log.reader.threads=10 int 1.. dynamic
        replica.socket.receive.buffer.bytes=65536 int
        share.coordinator.load.buffer.size=5242880 int 1..
        share.coordinator.threads=1 int 1..
        share.fetch.purgatory.purge.interval.requests=1000 int
        socket.listen.backlog.size=50 int 1..
        socket.receive.buffer.bytes=102400 int
        socket.send.buffer.bytes=102400 int
        transaction.state.log.load.buffer.size=5242880 int 1..
        """,
        others="*.threads *.buffer.bytes *.buffer.size *.purge.interval.requests "
        "zookeeper.clientcnxnsocket zookeeper.max.in.flight.requests",
    ),
    Row(
        "no effect",
        "they tune KRaft and Kafka's controller; zkserver stores the metadata",
        """
        broker.heartbeat.interval.ms=2000 int
        controller.quorum.append.linger.ms=25 int 0..
        controller.quorum.auto.join.enable=false boolean
        controller.quorum.election.backoff.max.ms=1000 int 0..
        controller.quorum.election.timeout.ms=1000 int 0..
        controller.quorum.fetch.max.bytes=1048576 int 1..
        controller.quorum.fetch.snapshot.max.bytes=1048576 int 1..
        controller.quorum.fetch.timeout.ms=2000 int 0..
        controller.quorum.request.timeout.ms=2000 int 0..
        controller.quorum.retry.backoff.ms=20 int 0..
        controller.quota.window.size.seconds=1 int 1..
        controller.socket.timeout.ms=30000 int
        early.start.listeners list
        initial.broker.registration.timeout.ms=60000 int
        metadata.log.dir string
        metadata.log.max.record.bytes.between.snapshots=20971520 long 1..
        metadata.log.max.snapshot.interval.ms=3600000 long 0..
        metadata.log.segment.bytes=1073741824 int 8388608..
        metadata.log.segment.ms=604800000 long
        metadata.max.idle.interval.ms=500 int 0..
        metadata.max.retention.bytes=104857600 long
        metadata.max.retention.ms=604800000 long
        sasl.mechanism.controller.protocol=GSSAPI string
        """,
        others="controller.* metadata.* internal.metadata.* control.plane.listener.name "
        "eligible.leader.replicas.enable inter.broker.protocol.version unstable.* "
        "server.max.startup.time.ms zookeeper.metadata.*",
    ),
    Row(
        "no effect",
        "metrics are served over HTTP",
        """
        kafka.metrics.polling.interval.secs=10 int 1..
        kafka.metrics.reporters= list
        metric.reporters list dynamic
        metrics.num.samples=2 int 1..
        metrics.recording.level=INFO string
        metrics.sample.window.ms=30000 long 1..
        telemetry.max.bytes=1048576 int 1..
        """,
        others="auto.include.jmx.reporter kafka.metrics.*",
    ),
    Row(
        "no effect",
        "share groups have one assignor, and store their state in `__consumer_offsets`",
        """
        group.share.assignment.interval.ms=1000 int 0.. dynamic
        group.share.assignor.offload.enable=true boolean dynamic
        group.share.assignors=simple list
        group.share.max.assignment.interval.ms=15000 int 0..
        group.share.min.assignment.interval.ms=0 int 0..
        share.coordinator.append.linger.ms=-1 int -1..
        share.coordinator.cached.buffer.max.bytes=1048588 int 524288.. dynamic
        share.coordinator.snapshot.update.records.per.snapshot=500 int 0..500
        share.coordinator.state.topic.compression.codec=0 int
        share.coordinator.state.topic.min.isr=2 short 1..
        share.coordinator.state.topic.num.partitions=50 int 1..
        share.coordinator.state.topic.replication.factor=3 short 1..
        share.coordinator.state.topic.segment.bytes=104857600 int 1..
        share.coordinator.write.timeout.ms=5000 int 1..
        """,
        others="group.share.assign* group.share.*.assignment.interval.ms "
        "group.share.*.class.name group.share.enable group.share.initialize.* "
        "group.share.max.groups share.*",
    ),
    Row(
        "no effect",
        "an assignment starts at once, and a large one runs in steps",
        """
        group.consumer.assignment.interval.ms=1000 int 0.. dynamic
        group.consumer.assignor.offload.enable=true boolean dynamic
        group.consumer.max.assignment.interval.ms=15000 int 0..
        group.consumer.min.assignment.interval.ms=0 int 0..
        """,
        others="group.consumer.*assignment.interval.ms",
    ),
    Row(
        "no effect",
        "the coordinator writes once in each turn of the event loop",
        """
        group.coordinator.append.linger.ms=-1 int -1..
        group.coordinator.cached.buffer.max.bytes=1048588 int 524288.. dynamic
        """,
        others="group.coordinator.*",
    ),
    Row(
        "no effect",
        "kbroker has no Streams groups",
        """
        group.streams.assignment.interval.ms=1000 int 0.. dynamic
        group.streams.assignor.offload.enable=true boolean dynamic
        group.streams.assignors=sticky list
        group.streams.heartbeat.interval.ms=5000 int 1..
        group.streams.initial.rebalance.delay.ms=3000 int 0..
        group.streams.max.assignment.interval.ms=15000 int 0..
        group.streams.max.heartbeat.interval.ms=15000 int 1..
        group.streams.max.session.timeout.ms=60000 int 1..
        group.streams.max.size=2147483647 int 1..
        group.streams.max.standby.replicas=2 int 0..
        group.streams.min.assignment.interval.ms=0 int 0..
        group.streams.min.heartbeat.interval.ms=5000 int 1..
        group.streams.min.session.timeout.ms=45000 int 1..
        group.streams.num.standby.replicas=0 int 0..
        group.streams.rack.aware.assignment.tags= list
        group.streams.session.timeout.ms=45000 int 1..
        group.streams.topology.description.plugin.class class
        """,
        others="group.streams.*",
    ),
    Row(
        "no effect",
        "a share group cannot have a dead-letter queue",
        """
        errors.deadletterqueue.auto.create.topics.enable=false boolean dynamic
        errors.deadletterqueue.topic.name.prefix=dlq. string dynamic
        """,
        others="errors.deadletterqueue.*",
    ),
    Row(
        "no effect",
        "they tune tiered storage, which cannot be enabled",
        """
        follower.fetch.last.tiered.offset.enable=false boolean dynamic
        log.local.retention.bytes=-2 long -2.. dynamic
        log.local.retention.ms=-2 long -2.. dynamic
        log.remote.copy.lag.bytes=-1 long -1.. dynamic
        log.remote.copy.lag.ms=0 long -1.. dynamic
        remote.fetch.max.wait.ms=500 int 1.. dynamic
        remote.list.offsets.request.timeout.ms=30000 long 1.. dynamic
        remote.log.index.file.cache.total.size.bytes=1073741824 long 1.. dynamic
        remote.log.manager.copier.thread.pool.size=10 int 1.. dynamic
        remote.log.manager.copy.max.bytes.per.second=MAX long 1.. dynamic
        remote.log.manager.copy.quota.window.num=11 int 1..
        remote.log.manager.copy.quota.window.size.seconds=1 int 1..
        remote.log.manager.expiration.thread.pool.size=10 int 1.. dynamic
        remote.log.manager.fetch.max.bytes.per.second=MAX long 1.. dynamic
        remote.log.manager.fetch.quota.window.num=11 int 1..
        remote.log.manager.fetch.quota.window.size.seconds=1 int 1..
        remote.log.manager.follower.thread.pool.size=2 int 1.. dynamic
        remote.log.manager.task.interval.ms=30000 long 1..
        remote.log.manager.thread.pool.size=2 int 1..
        remote.log.metadata.custom.metadata.max.bytes=128 int 0..
        remote.log.metadata.manager.class.name string
        remote.log.metadata.manager.class.path string
        remote.log.metadata.manager.impl.prefix=rlmm.config. string
        remote.log.metadata.manager.listener.name string
        remote.log.reader.max.pending.tasks=100 int 1..
        remote.log.storage.manager.class.name string
        remote.log.storage.manager.class.path string
        remote.log.storage.manager.impl.prefix=rsm.config. string
        """,
        others="remote.* log.local.* log.remote.*",
    ),
    Row(
        "no effect",
        "they tune delegation tokens and Kerberos, which cannot be enabled",
        """
        delegation.token.expiry.check.interval.ms=3600000 long 1..
        delegation.token.expiry.time.ms=86400000 long 1..
        delegation.token.max.lifetime.ms=604800000 long 1..
        sasl.kerberos.kinit.cmd=/usr/bin/kinit string dynamic
        sasl.kerberos.min.time.before.relogin=60000 long dynamic
        sasl.kerberos.principal.to.local.rules=DEFAULT list dynamic
        sasl.kerberos.service.name string dynamic
        sasl.kerberos.ticket.renew.jitter=0.05 double dynamic
        sasl.kerberos.ticket.renew.window.factor=0.8 double dynamic
        """,
        others="delegation.token.* sasl.kerberos.*",
    ),
    Row(
        "no effect",
        "kbroker stores no secret as a dynamic setting",
        others="password.encoder.*",
    ),
    Row(
        "no effect",
        "a broker fetches no token for itself, and no ACL depends on a scope",
        """
        sasl.login.connect.timeout.ms int
        sasl.login.read.timeout.ms int
        sasl.login.refresh.buffer.seconds=300 short dynamic
        sasl.login.refresh.min.period.seconds=60 short dynamic
        sasl.login.refresh.window.factor=0.8 double dynamic
        sasl.login.refresh.window.jitter=0.05 double dynamic
        sasl.login.retry.backoff.max.ms=10000 long
        sasl.login.retry.backoff.ms=100 long
        sasl.oauthbearer.assertion.algorithm=RS256 string
        sasl.oauthbearer.assertion.claim.aud string
        sasl.oauthbearer.assertion.claim.exp.seconds=300 int 0..86400
        sasl.oauthbearer.assertion.claim.iss string
        sasl.oauthbearer.assertion.claim.jti.include=false boolean
        sasl.oauthbearer.assertion.claim.nbf.seconds=60 int 0..3600
        sasl.oauthbearer.assertion.claim.sub string
        sasl.oauthbearer.assertion.file string
        sasl.oauthbearer.assertion.private.key.file string
        sasl.oauthbearer.assertion.private.key.passphrase password
        sasl.oauthbearer.assertion.template.file string
        sasl.oauthbearer.client.credentials.client.id string
        sasl.oauthbearer.client.credentials.client.secret password
        sasl.oauthbearer.scope string
        sasl.oauthbearer.scope.claim.name=scope string
        sasl.oauthbearer.token.endpoint.url string
        """,
        others="sasl.login.* sasl.oauthbearer.assertion.* sasl.oauthbearer.client.* "
        "sasl.oauthbearer.scope*",
    ),
    Row(
        "no effect",
        "with one log directory, no replica moves between directories",
        """
        alter.log.dirs.replication.quota.window.num=11 int 1..
        alter.log.dirs.replication.quota.window.size.seconds=1 int 1..
        replica.alter.log.dirs.io.max.bytes.per.second=MAX long 0.. dynamic
        """,
    ),
    Row(
        "no effect",
        "the leader always verifies that a partition belongs to the transaction",
        "transaction.partition.verification.enable=true boolean dynamic",
    ),
    Row(
        "no effect",
        "a broker that stops always hands its partitions over",
        "controlled.shutdown.enable=true boolean",
        others="controlled.shutdown.*",
    ),
    Row(
        "no effect",
        "details of Java's TLS; the content of a store decides about its format",
        """
        ssl.allow.dn.changes=false boolean
        ssl.allow.san.changes=false boolean
        ssl.keymanager.algorithm=SunX509 string dynamic
        ssl.protocol=TLSv1.3 string dynamic
        ssl.secure.random.implementation string dynamic
        ssl.trustmanager.algorithm=PKIX string dynamic
        """,
        others="zookeeper.ssl.*store.type *ssl.protocol ssl.*manager.algorithm ssl.allow.*",
    ),
    Row(
        "converted",
        "false requires the expected audience or issuer",
        """
        sasl.oauthbearer.allow.unverified.audience=false boolean
        sasl.oauthbearer.allow.unverified.issuer=false boolean
        """,
    ),
    Row(
        "no effect",
        "kbroker has fixed rules and intervals",
        """
        add.partitions.to.txn.retry.backoff.max.ms=100 int 0..
        add.partitions.to.txn.retry.backoff.ms=20 int 1..
        log.dir.failure.timeout.ms=30000 long 1..
        quota.window.num=11 int 1..
        replica.fetch.min.bytes=1 int
        replica.high.watermark.checkpoint.interval.ms=5000 long
        replica.socket.timeout.ms=30000 int
        replication.quota.window.num=11 int 1..
        replication.quota.window.size.seconds=1 int 1..
        request.timeout.ms=30000 int
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=10000 long
        sasl.oauthbearer.jwks.endpoint.retry.backoff.ms=100 long
        socket.connection.setup.timeout.max.ms=30000 long
        socket.connection.setup.timeout.ms=10000 long
        transaction.abort.timed.out.transaction.cleanup.interval.ms=10000 int 1..
        """,
        others="*.retry.backoff.ms *.retry.backoff.max.ms *quota.window.* "
        "broker.id.generation.enable reserved.broker.max.id "
        "leader.imbalance.per.broker.percentage log.initial.task.delay.ms "
        "offsets.commit.required.acks producer.id.expiration.check.interval.ms "
        "socket.connection.setup.* transaction.abort.timed.out.* "
        "unclean.leader.election.interval.ms",
    ),
)


@cache
def _rows_by_name() -> dict[str, Row]:
    return {name: row for row in TABLE for name in row.names}


def row_of(name: str) -> Row | None:
    """Return the row of a name in lower case; None if the name is unknown."""
    if found := _rows_by_name().get(name):
        return found
    for row in TABLE:
        for each in row.others.split():
            if each == name or ("*" in each and fnmatchcase(name, each)):
                return row
    return None
