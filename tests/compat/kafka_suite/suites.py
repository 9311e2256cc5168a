"""Fetches Kafka's tests from Maven, and builds the classes that stand in for its servers."""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

from tests.compat.suites.workers import Jvm
from tests.harness.downloads import JVM, maven, prepared, run

STAND_IN = Path(__file__).with_name("standin")
_LIBRARIES = (
    "org.junit.jupiter:junit-jupiter:5.14.4",
    "org.junit.jupiter:junit-jupiter-api:5.14.4",
    "org.junit.jupiter:junit-jupiter-engine:5.14.4",
    "org.junit.jupiter:junit-jupiter-params:5.14.4",
    "org.junit.platform:junit-platform-commons:1.14.4",
    "org.junit.platform:junit-platform-engine:1.14.4",
    "org.junit.platform:junit-platform-launcher:1.14.4",
    "org.mockito:mockito-junit-jupiter:5.20.0",
    "org.hamcrest:hamcrest:3.0",
    "org.bouncycastle:bcpkix-jdk18on:1.84",
    "org.apache.logging.log4j:log4j-core:2.25.5",
)
_OF_ALL = (
    "kafka_2.13 kafka-tools kafka-streams kafka-streams-test-utils kafka-clients:test "
    "kafka-server-common:test"
)
_TEST_KIT = "kafka-test-common-runtime kafka-test-common-internal-api"
_FIXTURES = (
    "kafka-server:test-fixtures kafka-metadata:test-fixtures kafka-clients:test-fixtures "
    "kafka-server-common:test-fixtures kafka-storage:test-fixtures "
    "kafka-group-coordinator:test-fixtures"
)


class Release(NamedTuple):
    version: str
    modules: str
    """Kafka's modules whose tests run."""
    helpers: str
    """Further jars of Kafka: ARTIFACT[:CLASSIFIER]."""
    wanted: str = ""
    """Pattern for the start of CLASS.METHOD."""
    libraries: tuple[str, ...] = ()


RELEASES = {
    "4.4.0": Release(
        version="4.4.0",
        modules="kafka_2.13 kafka-tools kafka-server",
        helpers=f"{_TEST_KIT} {_FIXTURES}",
    ),
    # Maven lacks the modules of 4.4.0 to which these tests of the clients and Streams have moved.
    "3.9.1": Release(
        version="3.9.1",
        modules="kafka_2.13 kafka-streams",
        helpers="",
        wanted=r"""(?x) org\.apache\.kafka\.streams\. | integration\.kafka\.
        | kafka\.admin\.(ListOffsets|AddPartitions|DeleteTopic)
        | kafka\.server\.CreateTopicsRequestTest
        | kafka\.api\.(test\.|AdminClient|Consumer|Describe|GroupAuthorizer|LogAppendTime|Producer
            |PlaintextConsumer(?!Assignors)|RackAware|SaslPlainPlaintext|Transactions(?!Bounce))""",
    ),
    "connect-4.4.0": Release(
        version="4.4.0",
        modules="connect-runtime",
        helpers=f"{_TEST_KIT} {_FIXTURES} kafka_2.13:test "
        "connect-runtime connect-runtime:test-fixtures",
        libraries=("org.apache.logging.log4j:log4j-slf4j-impl:2.25.5",),
    ),
    # Maven lacks the later tests of MirrorMaker.
    "mirror-4.3.1": Release(
        version="4.3.1",
        modules="connect-mirror",
        helpers=f"{_TEST_KIT} kafka_2.13:test connect-mirror connect-runtime connect-runtime:test",
    ),
}


class Suite(NamedTuple):
    folder: Path
    class_path: str
    """Without the folder `patched`, so that the tests start Apache's broker."""
    tests: list[str]
    agent: Path
    """Mockito's, which cannot attach itself in the namespaces."""

    def jvm(self, out, *, is_apache):
        """Return the program that runs the tests, with its files in `out`."""
        path = self.class_path if is_apache else f"{self.folder}/patched:{self.class_path}"
        command = [
            *JVM,
            "-Xms256m",
            "-Xmx1200m",
            "-XX:-UsePerfData",
            "-Xverify:none",
            f"-Djava.io.tmpdir={out}/tmp",
            "-Djava.net.preferIPv4Stack=true",
            f"-javaagent:{self.agent}",
            "-cp",
            path,
            "standin.Run",
            out / "logs",
        ]
        return Jvm(f"{__package__}.launcher", command, methods_at_once=25)


def built(release):
    """Return the suite of a release. Raises NotRunError."""
    version, modules, helpers, wanted, libraries = RELEASES[release]
    names = [*f"{_OF_ALL} {helpers}".split(), *(f"{each}:test" for each in modules.split())]
    artifacts = [re.sub("^[^:]+", rf"org.apache.kafka:\g<0>:{version}", each) for each in names]
    jars = maven(f"kafka-tests-{release}", *artifacts, *_LIBRARIES, *libraries)

    def build(folder):
        shutil.rmtree(folder)
        sources = sorted(shutil.copytree(STAND_IN, folder / "sources").glob("*.java"))
        if (changes := STAND_IN / f"{version}.sed").exists():
            run(["sed", "-i", "-f", changes, *sources], folder)
        (services := folder / "classes/META-INF/services").mkdir(parents=True)
        (services / "org.junit.jupiter.api.extension.Extension").write_text("standin.Run")
        # Some tests of Streams 3.9.1 and of Connect read their own log.
        (folder / "classes/log4j.properties").write_text("log4j.rootLogger=INFO")
        (folder / "classes/log4j2-test.properties").write_text("rootLogger.level=WARN")
        path, quick = ["-cp", f"classes:{jars}/*"], [f"-J{each}" for each in JVM[1:]]
        run(["javac", *quick, "-proc:none", *path, "-d", "classes", *sources], folder)
        run([*JVM, *path, "standin.Patch", "patched"], folder)
        tested = [jars / f"{each}-{version}-test.jar" for each in modules.split()]
        run([*JVM, *path, "standin.Methods", "methods", *tested], folder)

    texts = [each.read_text() for each in sorted(STAND_IN.iterdir())]
    folder = prepared(f"kafka-stand-in-{release}", [modules, *libraries, *texts], build)
    tests = [each for each in (folder / "methods").read_text().split() if re.match(wanted, each)]
    # Its own folder comes last, so that Kafka keeps its versions of the common libraries.
    issuer = maven("mock-oauth2-server", "no.nav.security:mock-oauth2-server:2.2.1")
    agent = next(jars.glob("byte-buddy-agent-*.jar"))
    return Suite(folder, f"{folder}/classes:{jars}/*:{issuer}/*", sorted(tests), agent)
