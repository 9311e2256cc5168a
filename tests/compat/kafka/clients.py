"""The clients under test: how each is fetched and built, and the command that runs its program."""

import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from tests.harness.downloads import JVM, java_class_path, maven, prepared, run

PROGRAMS: Final = Path(__file__).parent / "programs"


class Client(NamedTuple):
    """A column of the table."""

    name: str
    title: str
    prepare: Callable[[], list[str]]
    """Fetch and build what is missing, and return the command. Raises NotRunError."""


def installed(program: str) -> Callable[[], list[str]]:
    """Run a program with the packages of this environment."""
    return lambda: [sys.executable, str(PROGRAMS / program)]


def python_with(name: str, *requirements: str, base: str = sys.executable) -> str:
    """Return the Python of a separate environment with these packages. Raises NotRunError."""

    def build(folder: Path) -> None:
        run([base, "-m", "venv", "--clear", "venv"], folder)
        pip = ["venv/bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        run([*pip, *requirements], folder)

    return str(prepared(name, requirements, build) / "venv/bin/python")


def from_pypi(name: str, program: str, *requirements: str) -> Callable[[], list[str]]:
    """Run a program in a separate environment with the given requirements."""
    return lambda: [python_with(name, *requirements), str(PROGRAMS / program)]


JAVA_3: Final = "3.9.1"
JAVA_4: Final = "4.4.0"


def java_program(name: str, artifact: str, version: str, *sources: Path) -> list[str]:
    """Compile sources with an artifact of Kafka, and return the command that runs the first one.

    Raises NotRunError.
    """
    jars = maven(f"{artifact}-{version}", f"org.apache.kafka:{artifact}:{version}")
    class_path = java_class_path(f"{name}-{version}", jars, *sources)
    return [*JVM, f"-Dclient.version={version}", "-cp", class_path, sources[0].stem]


def java(version: str) -> Callable[[], list[str]]:
    """Run the program for Java with this version of kafka-clients."""
    names = ("Scenarios.java", "Transactions.java", "Security.java")
    sources = [PROGRAMS / "java" / name for name in names]
    sources += [PROGRAMS / "java/ConsumerProtocol.java"] * (version == JAVA_4)
    sources += [PROGRAMS / "java/Shares.java"] * (version == JAVA_4)
    return lambda: java_program("java", "kafka-clients", version, *sources)


def go_program(name: str, *programs: Path) -> list[str]:
    """Build sources with franz-go, and return the command that runs them. Raises NotRunError."""
    sources = [PROGRAMS / "go/go.mod", PROGRAMS / "go/go.sum", *programs]

    def build(folder: Path) -> None:
        for source in sources:
            (folder / source.name).write_text(source.read_text())
        run(["go", "build", "-o", "program", "."], folder)

    folder = prepared(name, [source.read_text() for source in sources], build)
    return [str(folder / "program")]


def franz_go() -> list[str]:
    """Run the program for Go."""
    return go_program("franz-go", *sorted((PROGRAMS / "go").glob("*.go")))


SARAMA: Final = "v1.63.0"
OLD_SARAMA: Final = "v1.45.1"


def go_module_program(name: str, requirements: str, *sources: Path) -> list[str]:
    """Build sources with these lines of `go.mod`, and return the command. Raises NotRunError."""
    module = f"module program\ngo 1.27\nrequire (\n{requirements})\n"

    def build(folder: Path) -> None:
        (folder / "go.mod").write_text(module)
        for source in sources:
            (folder / source.name).write_text(source.read_text())
        run(["go", "build", "-mod=mod", "-o", "program", "."], folder)

    parts = [module, *(source.read_text() for source in sources)]
    return [str(prepared(name, parts, build) / "program")]


def sarama_program(name: str, version: str, *sources: Path) -> list[str]:
    """Build sources with Sarama, and return the command that runs them. Raises NotRunError."""
    requirements = f"github.com/IBM/sarama {version}\ngithub.com/xdg-go/scram v1.4.1\n"
    return go_module_program(f"{name}-{version}", requirements, *sources)


def kafka_go() -> list[str]:
    """Run the program for kafka-go."""
    sources = PROGRAMS / "go/harness.go", *sorted((PROGRAMS / "kafka_go").glob("*.go"))
    return go_module_program("kafka-go", "github.com/segmentio/kafka-go v0.4.51\n", *sources)


def sarama() -> list[str]:
    """Run the program for Sarama."""
    sources = PROGRAMS / "go/harness.go", *sorted((PROGRAMS / "sarama").glob("*.go"))
    return sarama_program("sarama", SARAMA, *sources)


def node_program(name: str, program: Path) -> list[str]:
    """Run a program for Node.js with the packages of the package.json beside it."""
    sources = [program.with_name("package.json"), program]

    def build(folder: Path) -> None:
        for source in sources:
            (folder / source.name).write_text(source.read_text())
        run(["npm", "install", "--no-audit", "--no-fund", "--silent"], folder)

    folder = prepared(name, [source.read_text() for source in sources], build)
    return ["node", str(folder / program.name)]


def kcat() -> list[str]:
    """Run the program for kcat: the installed one, or that of the Debian package."""
    program = [sys.executable, str(PROGRAMS / "kcat.py")]
    if shutil.which("kcat"):
        return program
    packages = ["kcat", "librdkafka1", "libyajl2"]

    def build(folder: Path) -> None:
        run(["apt-get", "download", *packages], folder)
        for package in folder.glob("*.deb"):
            run(["dpkg", "-x", package, "."], folder)

    usr = prepared("kcat", packages, build) / "usr"
    libraries = ":".join(str(path) for path in (usr / "lib").glob("*-linux-gnu"))
    path = f"{usr / 'bin'}:{os.environ['PATH']}"
    return ["env", f"PATH={path}", f"LD_LIBRARY_PATH={libraries}", *program]


CLIENTS: Final = (
    Client("java-3", "Java 3.9", java(JAVA_3)),
    Client("java-4", "Java 4", java(JAVA_4)),
    Client("confluent-kafka", "confluent-kafka", installed("confluent.py")),
    Client("aiokafka", "aiokafka", installed("aio.py")),
    Client(
        "kafka-python-3",
        "kafka-python 3",
        from_pypi("kafka-python-3", "kafka_python.py", "kafka-python[lz4,snappy,zstd]==3.0.13"),
    ),
    Client(
        "kafka-python-2",
        "kafka-python 2",
        from_pypi("kafka-python-2", "kafka_python.py", "kafka-python[lz4,snappy,zstd]==2.3.3"),
    ),
    Client("franz-go", "franz-go", franz_go),
    Client("sarama", "Sarama", sarama),
    Client("kafka-go", "kafka-go", kafka_go),
    Client("kafkajs", "kafkajs", lambda: node_program("kafkajs", PROGRAMS / "node/scenarios.js")),
    Client("kcat", "kcat", kcat),
)
