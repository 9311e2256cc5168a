"""Fetches ZooKeeper's tests from Maven, and builds the classes that stand in for its servers."""

import shutil
from pathlib import Path
from typing import NamedTuple

from tests.compat.suites.workers import Jvm
from tests.harness.downloads import JVM, maven, prepared, run

VERSION = "3.9.4"
STAND_IN = Path(__file__).with_name("standin")
_ARTIFACTS = (
    f"org.apache.zookeeper:zookeeper:{VERSION}",
    f"org.apache.zookeeper:zookeeper:{VERSION}:tests",
    "org.junit.jupiter:junit-jupiter:5.10.2",
    "org.junit.vintage:junit-vintage-engine:5.10.2",
    "org.junit.platform:junit-platform-launcher:1.10.2",
    "org.javassist:javassist:3.29.2-GA",
    "org.mockito:mockito-core:4.9.0",
    "org.hamcrest:hamcrest-library:2.2",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "commons-cli:commons-cli:1.5.0",
    "org.apache.commons:commons-collections4:4.4",
    "jline:jline:2.14.6",
    "com.fasterxml.jackson.core:jackson-databind:2.15.2",
    "org.bouncycastle:bcpkix-jdk18on:1.75",
    "org.eclipse.jetty:jetty-servlet:9.4.57.v20241219",
    "org.eclipse.jetty:jetty-client:9.4.57.v20241219",
)
_SUPER_USER = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
"""ZooKeeper's build sets this for its tests. The password is `test`."""


class Suite(NamedTuple):
    folder: Path
    jars: Path
    tests: list[str]

    def jvm(self, out, *, is_apache):
        """Return the program that runs the tests, with its files in `out`."""
        path = f"{self.folder}/classes:{self.jars}/*"
        properties = {
            "java.io.tmpdir": out / "tmp",
            "build.test.dir": out / "tmp",
            "test.data.dir": self.folder / "data",
            "zookeeper.DigestAuthenticationProvider.superDigest": _SUPER_USER,
            "junit.jupiter.execution.timeout.mode": "disabled",
            "junit.jupiter.extensions.autodetection.enabled": "true",
            "standin.apache": str(is_apache).lower(),
        }
        command = [
            *JVM,
            "-ea",
            "-Xmx512m",
            "-XX:-UsePerfData",
            "-Xverify:none",
            *(f"-D{name}={value}" for name, value in properties.items()),
            "-cp",
            path if is_apache else f"{self.folder}/patched:{path}",
            "standin.Run",
            out / "logs",
        ]
        return Jvm(f"{__package__}.launcher", command, methods_at_once=12)


def built():
    """Return the suite. Raises NotRunError."""
    jars = maven(f"zookeeper-tests-{VERSION}", *_ARTIFACTS)
    sources = sorted(STAND_IN.glob("*.java"))
    tests_jar = jars / f"zookeeper-{VERSION}-tests.jar"

    def build(folder):
        shutil.rmtree(folder)
        services = folder / "classes/META-INF/services"
        services.mkdir(parents=True)
        (services / "org.junit.jupiter.api.extension.Extension").write_text("standin.Attempt$Ends")
        path = ["-cp", f"classes:{jars}/*"]
        quick = [f"-J{each}" for each in JVM[1:]]
        run(["javac", *quick, "-proc:none", *path, "-d", "classes", *sources], folder)
        run([*JVM, *path, "standin.Patch", "patched", tests_jar], folder)
        run([*JVM, *path, "standin.Methods", "methods", tests_jar], folder)
        _make_stores(folder / "data/ssl")

    texts = [each.read_text() for each in sources]
    folder = prepared(f"zookeeper-stand-in-{VERSION}", [*_ARTIFACTS, *texts], build)
    return Suite(folder, jars, sorted((folder / "methods").read_text().split()))


def _make_stores(folder):
    """Make the key stores that the tests name, because the jar lacks them."""
    folder.mkdir(parents=True)
    key = "-alias test -keystore testKeyStore.jks"
    subject = "-dname CN=localhost -ext san=dns:localhost"
    for words in (
        f"-genkeypair {key} -keypass testpass -keyalg RSA -validity 3650 {subject}",
        f"-exportcert {key} -file test.der",
        "-importcert -noprompt -keystore testTrustStore.jks -file test.der",
    ):
        run(["keytool", *words.split(), "-storetype", "JKS", "-storepass", "testpass"], folder)
