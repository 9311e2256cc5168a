"""The table of Kafka's broker settings (3.9 and 4.4) that kbroker does not have under that name.

Each row says what happens if a configuration has the setting: it is converted to a setting of
kbroker, it has no effect, or it stops the start. The first row that matches a name decides.
docs/reference/other-kafka-settings.md is generated from the table.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Final, Literal

from duolog_protocol.tuples import NamedTuple


class Row(NamedTuple):
    """Settings that kbroker treats in the same way."""

    fate: Literal["converted", "no effect", "refused"]
    names: str
    """Names or patterns, separated by spaces."""
    reason: str
    harmless: tuple[str, ...] = ()
    """Values in lower case that are not refused, in addition to the empty value."""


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
TUNING: Final = {
    "background.threads": "10",
    "log.cleaner.io.buffer.size": "524288",
    "log.cleaner.threads": "1",
    "num.io.threads": "8",
    "num.network.threads": "3",
    "num.recovery.threads.per.data.dir": "1",
    "num.replica.fetchers": "1",
    "sasl.kerberos.min.time.before.relogin": "60000",
}
"""Numbers without effect that tools can describe and alter, with Kafka's defaults."""

TABLE: Final = (
    Row("converted", " ".join(SYNONYMS), "kbroker has another name for it, and one log directory"),
    Row("converted", " ".join(DURATIONS), "the smallest unit has priority"),
    Row(
        "converted",
        "host.name advertised.host.name advertised.port",
        "the old form of the listeners",
    ),
    Row(
        "converted",
        "process.roles controller.listener.names controller.quorum.voters "
        "controller.quorum.bootstrap.servers",
        "the broker opens no controller listener; `duolog server` runs a zkserver in each voter",
    ),
    Row(
        "refused",
        "sasl.jaas.config",
        "Kafka ignores it on a broker: write listener.name.NAME.MECHANISM.sasl.jaas.config",
    ),
    Row(
        "converted",
        "ssl.key.password *ssl.*store.password ssl.keystore.key ssl.keystore.certificate.chain "
        "ssl.truststore.certificates",
        "kept in memory, and never described",
    ),
    Row("refused", "*ssl.cipher.suites", "kbroker always uses Python's ciphers"),
    Row(
        "refused",
        "zookeeper.ssl.enabled.protocols",
        "the connections to zkserver allow TLS 1.2 and 1.3",
        ("tlsv1.2,tlsv1.3", "tlsv1.3,tlsv1.2", "tlsv1.2,tlsv1.1,tlsv1", "tlsv1.2"),
    ),
    Row(
        "refused",
        "zookeeper.ssl.crl.enable zookeeper.ssl.ocsp.enable",
        "kbroker does not check whether a certificate is revoked",
        ("false",),
    ),
    Row(
        "refused",
        "*.policy.class.name client.quota.callback.class principal.builder.class sasl.*.class "
        "config.providers security.providers ssl.engine.factory.class ssl.provider",
        "kbroker cannot load Java classes",
        tuple(
            f"org.apache.kafka.common.security.{each}"
            for each in (
                "authenticator.defaultkafkaprincipalbuilder",
                "oauthbearer.oauthbearervalidatorcallbackhandler",
                "oauthbearer.oauthbearerlogincallbackhandler",
                "oauthbearer.brokerjwtvalidator",
                "oauthbearer.defaultjwtvalidator",
                "oauthbearer.defaultjwtretriever",
                "oauthbearer.secured.oauthbearervalidatorcallbackhandler",
                "oauthbearer.secured.oauthbearerlogincallbackhandler",
            )
        ),
    ),
    Row(
        "refused",
        "max.connection.creation.rate max.decompressed.message.bytes queued.max.request.bytes",
        "kbroker has no such limit; see `duolog quota` and socket.request.max.bytes",
        ("-1", "2147483647"),
    ),
    Row(
        "refused",
        "remote.log.storage.system.enable transaction.two.phase.commit.enable "
        "zookeeper.metadata.migration.enable delegation.token.*.key cordoned.log.dirs",
        "kbroker does not have this feature",
        ("false",),
    ),
    Row("refused", "log.cleaner.enable", "kbroker always compacts the topics for it", ("true",)),
    Row(
        "no effect",
        "log.flush.*",
        "each record is synced; with durability=replicated, log.flush.interval.* is refused",
    ),
    Row(
        "no effect",
        "compression.* offsets.topic.compression.codec log.message.format.version "
        "log.message.downconversion.enable",
        "batches stay as the producer wrote them",
    ),
    Row(
        "no effect",
        "*.threads num.recovery.threads.per.data.dir num.replica.fetchers *.buffer.bytes "
        "*.buffer.size log.cleaner.io.buffer.load.factor *.purge.interval.requests "
        "queued.max.requests socket.listen.backlog.size log.preallocate "
        "max.incremental.fetch.session.cache.slots max.request.partition.size.limit "
        "zookeeper.clientcnxnsocket zookeeper.max.in.flight.requests",
        "threads and buffers of the JVM",
    ),
    Row(
        "no effect",
        "controller.* metadata.* internal.metadata.* broker.heartbeat.interval.ms "
        "control.plane.listener.name early.start.listeners eligible.leader.replicas.enable "
        "initial.broker.registration.timeout.ms inter.broker.protocol.version unstable.* "
        "sasl.mechanism.controller.protocol server.max.startup.time.ms zookeeper.metadata.*",
        "KRaft and Kafka's controller",
    ),
    Row(
        "no effect",
        "auto.include.jmx.reporter kafka.metrics.* metric.reporters metrics.num.samples "
        "metrics.recording.level metrics.sample.window.ms telemetry.max.bytes",
        "metrics are served over HTTP",
    ),
    Row(
        "no effect",
        "group.share.assign* group.share.*.assignment.interval.ms group.share.*.class.name "
        "group.share.enable group.share.initialize.* group.share.max.groups",
        "share groups have one assignor, and store their state in `__consumer_offsets`",
    ),
    Row(
        "no effect",
        "group.consumer.*assignment.interval.ms group.consumer.assignor.offload.enable",
        "an assignment starts at once, and a large one runs in steps",
    ),
    Row(
        "no effect",
        "group.coordinator.* group.streams.* share.* "
        "errors.deadletterqueue.* remote.* log.local.* log.remote.* "
        "follower.fetch.last.tiered.offset.enable delegation.token.* password.encoder.* "
        "sasl.kerberos.* sasl.login.* sasl.oauthbearer.assertion.* sasl.oauthbearer.client.* "
        "sasl.oauthbearer.scope* sasl.oauthbearer.token.endpoint.url",
        "details of features that kbroker does not offer",
    ),
    Row(
        "no effect",
        "zookeeper.ssl.*store.type *ssl.protocol ssl.*manager.algorithm "
        "ssl.allow.* ssl.secure.random.implementation",
        "details of Java's TLS; the content of a store decides about its format",
    ),
    Row(
        "converted",
        "sasl.oauthbearer.allow.unverified.audience sasl.oauthbearer.allow.unverified.issuer",
        "false requires the expected audience or issuer",
    ),
    Row(
        "no effect",
        "*.retry.backoff.ms *.retry.backoff.max.ms *quota.window.* broker.id.generation.enable "
        "reserved.broker.max.id controlled.shutdown.* leader.imbalance.per.broker.percentage "
        "log.dir.failure.timeout.ms log.initial.task.delay.ms offsets.commit.required.acks "
        "producer.id.expiration.check.interval.ms replica.fetch.min.bytes "
        "replica.high.watermark.checkpoint.interval.ms replica.socket.timeout.ms "
        "request.timeout.ms socket.connection.setup.* transaction.abort.timed.out.* "
        "transaction.partition.verification.enable unclean.leader.election.interval.ms",
        "kbroker has fixed rules and intervals",
    ),
)


def row_of(name: str) -> Row | None:
    """Return the row of a name in lower case; None if the name is unknown."""
    for row in TABLE:
        for each in row.names.split():
            if each == name or ("*" in each and fnmatchcase(name, each)):
                return row
    return None


def markdown() -> str:
    """Return the table for the documentation."""
    lines = ["| Settings | Result | Note |", "| --- | --- | --- |"]
    for fate, names, reason, harmless in TABLE:
        unless = f"; accepted: `{'`, `'.join(harmless)}`" if harmless else ""
        lines.append(f"| `{'`, `'.join(names.split())}` | {fate} | {reason}{unless} |")
    return "\n".join(lines)
