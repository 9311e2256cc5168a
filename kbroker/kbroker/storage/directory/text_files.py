"""Small text files of a log directory, in Kafka's formats: checkpoints and metadata.

The files are `recovery-point-offset-checkpoint`, `log-start-offset-checkpoint`,
`replication-offset-checkpoint` (high watermarks), `cleaner-offset-checkpoint`, `meta.properties`,
`.kafka_cleanshutdown` and `partition.metadata`. A file is never half-written: its new content is
written to a `.tmp` file, synced and renamed, and then the directory is synced (KAFKA-16541).

Recovery depends on two rules. A recovery point is written only after the data below it was synced.
The clean-shutdown file is removed, durably, before any log is opened (KAFKA-10471).
"""

import base64
import binascii
import json
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import DataDirectoryError, StorageError
from duolog_protocol.remedies import ManualPage
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.files import Files

from ..file_names import PARTITION_METADATA_FILE, TEMPORARY_SUFFIX

RECOVERY_POINT_FILE = "recovery-point-offset-checkpoint"
LOG_START_OFFSET_FILE = "log-start-offset-checkpoint"
HIGH_WATERMARK_FILE = "replication-offset-checkpoint"
CLEANED_OFFSET_FILE = "cleaner-offset-checkpoint"
META_PROPERTIES_FILE = "meta.properties"
CLEAN_SHUTDOWN_FILE = ".kafka_cleanshutdown"

_TABLE_VERSION = "0"
_CHECKSUM_KEY = ["#crc32c", "00"]
"""The dummy topic and partition of the row that has the checksum of a checkpoint's other rows.

A release without checksums reads the row as a partition, and writes `00` back as `0`, which marks
the checksum as out of date.
"""
_META_GUIDE = ManualPage("troubleshooting/startup.md#unreadable-metaproperties")
_META_VERSION = "0"


class CheckpointFormatError(StorageError):
    """A checkpoint file has an invalid format: it is damaged or was written by other software."""

    def __init__(self, path: str, line: int, rule: str) -> None:
        super().__init__(f"{path}, line {line}: {rule}")
        self.path = path
        self.line = line
        self.rule = rule


def write_atomically(files: Files, path: str, data: bytes, *, durably: bool = True) -> None:
    """Replace the content of the file at `path`. After an OSError, it has the old or the new one.

    Without `durably`, a power failure can restore the old file or leave an empty one.
    """
    _replace_content(files, path, data, syncs=durably)
    if durably:
        files.sync_dir(_parent(path))


def _replace_content(files: Files, path: str, data: bytes, *, syncs: bool) -> None:
    """Rename a new file to `path`; not durable yet. After an OSError, the old file is unchanged."""
    temporary = path + TEMPORARY_SUFFIX
    try:
        file = files.open(temporary, create=True)
        try:
            file.truncate(0)
            file.pwrite(data, 0)
            if syncs:
                file.sync()
        finally:
            file.close()
        files.rename(temporary, path)
    except OSError:
        with suppress(OSError):
            files.unlink(temporary)
        raise


class StateFile:
    """A file that stores some in-memory state. Any thread can replace it atomically."""

    __slots__ = ("_files", "_lock", "_version", "_written_version", "path")

    def __init__(self, files: Files, path: str) -> None:
        self._files = files
        self.path = path
        self._lock = threading.Lock()
        self._version = self._written_version = 0

    @property
    def is_current(self) -> bool:
        return self._written_version == self._version

    def on_changed(self) -> None:
        """Record that the state in memory differs from the file."""
        self._version += 1

    def writing(self, data: bytes, *, durably: bool = True) -> Callable[[], None]:
        """Return a blocking function that writes `data` to the file.

        That function does nothing if the data of a later call was written first.
        """
        self._version = version = self._version + 1

        def write() -> None:
            with self._lock:
                if version > self._written_version:
                    write_atomically(self._files, self.path, data, durably=durably)
                    self._written_version = version

        return write


def read_text(files: Files, path: str) -> str:
    """Return the content of a file as text. Raises FileNotFoundError, CheckpointFormatError."""
    file = files.open(path)
    try:
        data = file.pread(file.size(), 0)
    finally:
        file.close()
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise CheckpointFormatError(path, 1, "text is not UTF-8") from error


def encode_table(rows: Sequence[Sequence[object]]) -> bytes:
    """Return Kafka's checkpoint format: `0`, the number of rows, then one row per line."""
    lines = [_TABLE_VERSION, str(len(rows)), *(" ".join(map(str, row)) for row in rows), ""]
    return "\n".join(lines).encode()


def write_table(files: Files, path: str, rows: Sequence[Sequence[object]]) -> None:
    """Replace a checkpoint file, durably."""
    write_atomically(files, path, encode_table(rows))


def read_table(files: Files, path: str, *, columns: int) -> list[list[str]]:
    """Return the rows of a checkpoint file. Raises FileNotFoundError, CheckpointFormatError."""
    lines = read_text(files, path).split("\n")
    if path.endswith(RECOVERY_POINT_FILE) and len(lines) > 2:
        # An operator may delete a line, which is safe: recovery then checks that whole log.
        lines = [*filter(None, map(str.strip, lines)), ""]
        if len(lines) > 2 and lines[1].isascii() and lines[1].isdecimal():
            lines[1] = str(min(int(lines[1]), len(lines) - 3))
    if lines[0] != _TABLE_VERSION:
        raise CheckpointFormatError(
            path, 1, f"unsupported version {lines[0][:20]!r}, expected {_TABLE_VERSION!r}"
        )
    if len(lines) < 3 or not lines[1].isascii() or not lines[1].isdecimal():
        raise CheckpointFormatError(path, 2, "the number of rows is missing")
    rows = [line.split(" ") for line in lines[2:-1]]
    if len(rows) != int(lines[1]) or lines[-1]:
        raise CheckpointFormatError(path, 2, f"{lines[1][:20]} rows expected, {len(rows)} found")
    for number, row in enumerate(rows, 3):
        if len(row) != columns or not all(row):
            raise CheckpointFormatError(path, number, f"the row does not have {columns} columns")
    return rows


def encode_numbers(numbers: Sequence[int]) -> bytes:
    """Return the content of a file with a few numbers and their checksum: version 1."""
    line = " ".join(map(str, numbers)).encode()
    return b"1\n%s\n%d\n" % (line, crc32c(line))


def read_numbers(files: Files, path: str, count: int) -> list[int] | None:
    """Return what `encode_numbers` has stored; None if the file is missing or damaged.

    Version 0 is a checkpoint with one row, and has no checksum. Raises OSError.
    """
    try:
        text = read_text(files, path)
        if text.startswith(f"{_TABLE_VERSION}\n"):
            (row,) = read_table(files, path, columns=count)
            return list(map(int, row))
        numbers = list(map(int, text.split("\n")[1].split(" ")))
    except FileNotFoundError, CheckpointFormatError, ValueError, IndexError:
        return None
    is_valid = len(numbers) == count and encode_numbers(numbers) == text.encode()
    return numbers if is_valid else None


def checksum_row(rows: Sequence[Sequence[object]]) -> list[str]:
    """Return the row that protects the other rows of a checkpoint."""
    return [*_CHECKSUM_KEY, str(crc32c(encode_table(rows)))]


def checked_rows(path: str, rows: list[list[str]]) -> list[list[str]]:
    """Return the rows of a checkpoint without its checksum. Raises CheckpointFormatError."""
    others = [row for row in rows if row[0] != _CHECKSUM_KEY[0]]
    for number, row in enumerate(rows, 3):
        if row[:2] == _CHECKSUM_KEY and row != checksum_row(others):
            raise CheckpointFormatError(path, number, "the checksum does not match the offsets")
    return others


class OffsetCheckpoint:
    """A checkpoint file with one offset for each partition.

    `stage` changes the offsets in memory; one thread at a time calls it for a partition. `write`
    stores them, in any thread; it includes the changes that were staged before it started.
    """

    __slots__ = (
        "_files",
        "_is_in_doubt",
        "_is_protected",
        "_lacks_checksum",
        "_lock",
        "_path",
        "_staged",
        "written",
    )

    def __init__(self, files: Files, path: str, *, is_protected: bool = False) -> None:
        """Read the file if it exists. Raises CheckpointFormatError.

        A file that `is_protected` gets a checksum, because a wrong offset would delete records.
        """
        self._is_protected = is_protected
        self._lacks_checksum = False
        self._files = files
        self._path = path
        self._lock = threading.Lock()
        self._staged: dict[TopicPartition, int] = {}
        self._is_in_doubt = False
        """Whether a write has failed after its rename, so that `written` may be out of date."""
        try:
            rows = read_table(files, path, columns=3)
            if is_protected and rows:
                self._lacks_checksum = checksum_row(checked_rows(path, rows)) not in rows
        except FileNotFoundError:
            rows = []
        except CheckpointFormatError as error:
            remedy = "delete the file, and the broker will check its logs without it"
            if path.endswith(LOG_START_OFFSET_FILE):
                remedy = (
                    "without this file, deleted records can become readable again. Stop the "
                    "consumers, delete the file, and repeat those deletions before they resume"
                )
            if is_protected:
                remedy = (
                    "to keep a file that you have edited, check its offsets, remove the row "
                    f"{_CHECKSUM_KEY[0]}, and put the number of remaining rows in line 2. If it is "
                    f"damaged instead: {remedy}"
                )
            raise CheckpointFormatError(path, error.line, f"{error.rule}: {remedy}") from error
        for number, (topic, partition, offset) in enumerate(rows, 3):
            if topic == _CHECKSUM_KEY[0]:
                continue
            try:
                self._staged[TopicPartition(topic, int(partition))] = int(offset)
            except ValueError as error:
                raise CheckpointFormatError(path, number, "not a number") from error
        self.written: Mapping[TopicPartition, int] = dict(self._staged)
        """The current content of the file."""

    def stage(self, key: TopicPartition, offset: int | None) -> None:
        """Set the offset that the next `write` stores; None removes the line."""
        if offset is None:
            self._staged.pop(key, None)
        else:
            assert offset >= 0, (key, offset)
            self._staged[key] = offset

    def has_offset(self, key: TopicPartition) -> bool:
        """Return whether the partition may have an offset above 0, in memory or in the file."""
        return bool(self._staged.get(key) or self.written.get(key) or self._is_in_doubt)

    def lower(self, key: TopicPartition, offset: int) -> None:
        """Reduce the stored offset to `offset` if it is higher, durably.

        A concurrent `write` cannot restore the higher offset.
        """
        staged = self._staged.get(key)
        if staged is not None:
            self._staged[key] = min(staged, offset)
        with self._lock:
            if self.written.get(key, 0) > offset or self._is_in_doubt:
                self._write()

    def write(self) -> None:
        """Make the staged offsets durable. Does nothing if the file already has them."""
        with self._lock:
            self._write()

    def _write(self) -> None:
        rows = dict(self._staged)
        if rows == self.written and not (self._is_in_doubt or self._lacks_checksum):
            return

        table: list[Sequence[object]] = [(*key, rows[key]) for key in sorted(rows)]
        if self._is_protected and table:
            table.insert(0, checksum_row(table))
        _replace_content(self._files, self._path, encode_table(table), syncs=True)
        self._is_in_doubt = True
        self._files.sync_dir(_parent(self._path))
        self.written = rows
        self._is_in_doubt = False
        self._lacks_checksum = False


class LogDirCheckpoints:
    """The offset checkpoints of a log directory."""

    __slots__ = ("cleaned_offsets", "high_watermarks", "log_start_offsets", "recovery_points")

    def __init__(self, files: Files, directory: str) -> None:
        self.recovery_points = OffsetCheckpoint(files, f"{directory}/{RECOVERY_POINT_FILE}")
        self.log_start_offsets = OffsetCheckpoint(
            files, f"{directory}/{LOG_START_OFFSET_FILE}", is_protected=True
        )
        self.high_watermarks = OffsetCheckpoint(
            files, f"{directory}/{HIGH_WATERMARK_FILE}", is_protected=True
        )
        self.cleaned_offsets = OffsetCheckpoint(
            files, f"{directory}/{CLEANED_OFFSET_FILE}", is_protected=True
        )

    def partition(self, topic_partition: TopicPartition) -> PartitionCheckpoints:
        return PartitionCheckpoints(self, topic_partition)

    def write(self) -> None:
        """Write all offset checkpoint files of the log directory.

        The log start offsets come before the recovery points, because a log with a recovery point
        must also have a stored log start offset.
        """
        for checkpoint in self._in_order():
            checkpoint.write()

    def forget(self, keys: Iterable[TopicPartition]) -> None:
        """Remove the lines of deleted partitions, durably.

        Must be complete before a partition with the same name is created.
        """
        in_order = self._in_order()
        for key in keys:
            for checkpoint in in_order:
                checkpoint.stage(key, None)
        self.recovery_points.write()
        for checkpoint in in_order:
            checkpoint.write()

    def _in_order(self) -> tuple[OffsetCheckpoint, ...]:
        return (
            self.log_start_offsets,
            self.recovery_points,
            self.high_watermarks,
            self.cleaned_offsets,
        )


class PartitionCheckpoints:
    """The checkpointed offsets of one log."""

    __slots__ = ("_all", "_key")

    def __init__(self, checkpoints: LogDirCheckpoints, key: TopicPartition) -> None:
        self._all = checkpoints
        self._key = key

    @property
    def recovery_point(self) -> int:
        """The durable recovery point; 0 if none was written."""
        return self._all.recovery_points.written.get(self._key, 0)

    @property
    def log_start_offset(self) -> int | None:
        """The durable log start offset; None if none was written."""
        return self._all.log_start_offsets.written.get(self._key)

    @property
    def high_watermark(self) -> int:
        """The checkpointed high watermark; 0 if none was written. It can be beyond the log end."""
        return self._all.high_watermarks.written.get(self._key, 0)

    @property
    def cleaned_offset(self) -> int:
        """The first offset that is not compacted yet; 0 if none was written."""
        return self._all.cleaned_offsets.written.get(self._key, 0)

    def stage(self, *, recovery_point: int, log_start_offset: int) -> None:
        """Set the offsets that the next checkpoint stores."""
        self._all.log_start_offsets.stage(self._key, log_start_offset)
        self._all.recovery_points.stage(self._key, recovery_point)

    def stage_high_watermark(self, high_watermark: int) -> None:
        self._all.high_watermarks.stage(self._key, high_watermark)

    def stage_cleaned_offset(self, offset: int) -> None:
        self._all.cleaned_offsets.stage(self._key, offset)

    def lower_high_watermark(self, offset: int) -> None:
        """Lower the checkpointed high watermark to `offset`, durably.

        This must be complete before new records are appended at that offset.
        """
        self._all.high_watermarks.lower(self._key, offset)

    def lower_recovery_point(self, offset: int) -> None:
        """Reduce the recovery point, the high watermark and the compacted offset, durably.

        Must be complete before a truncation changes the log.
        """
        self.lower_high_watermark(offset)
        self._all.recovery_points.lower(self._key, offset)
        self._all.cleaned_offsets.lower(self._key, offset)

    def write_log_start_offset(self, offset: int) -> None:
        """Make the log start offset durable, before any segment below it is deleted."""
        self._all.log_start_offsets.stage(self._key, offset)
        self._all.log_start_offsets.write()

    def write_staged_log_start_offset(self) -> None:
        self._all.log_start_offsets.write()

    def forget(self) -> None:
        """Remove the offsets that a deleted partition of this name has left, durably."""
        if any(each.has_offset(self._key) for each in self._all._in_order()):
            self._all.forget([self._key])


@dataclass(frozen=True, slots=True)
class MetaProperties:
    """Owner of a log directory (`meta.properties`, version 0)."""

    broker_id: int
    cluster_id: str
    directory_id: str


def write_meta_properties(files: Files, directory: str, meta: MetaProperties) -> None:
    text = (
        f"version={_META_VERSION}\nbroker.id={meta.broker_id}\n"
        f"cluster.id={meta.cluster_id}\ndirectory.id={meta.directory_id}\n"
    )
    write_atomically(files, f"{directory}/{META_PROPERTIES_FILE}", text.encode())


def read_meta_properties(files: Files, directory: str) -> MetaProperties | None:
    """Return the owner of a directory, None if it is new.

    Raises CheckpointFormatError, and DataDirectoryError for an unknown format version.
    """
    path = f"{directory}/{META_PROPERTIES_FILE}"
    try:
        lines = read_text(files, path).splitlines()
    except FileNotFoundError:
        return None

    values: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        if not line.strip() or line.startswith("#"):
            continue
        name, equals, value = line.partition("=")
        if not equals:
            raise CheckpointFormatError(
                path, number, f"the line is not NAME=VALUE: see {_META_GUIDE}"
            )
        values[name.strip()] = value.strip()

    if not values:
        rule = "the file is empty: delete it, and start with this directory's former broker id"
        raise CheckpointFormatError(path, 1, rule)

    # Another version may have other fields, so its error comes first.
    if values.get("version") != _META_VERSION:
        raise DataDirectoryError(
            f"{path} has format version {values.get('version')!r}, but this broker supports only "
            f"{_META_VERSION!r}: see {_META_GUIDE}"
        )
    try:
        return MetaProperties(
            int(values["broker.id"]), values["cluster.id"], values.get("directory.id", "")
        )
    except (KeyError, ValueError) as error:
        rule = f"bad or missing field: {error}: see {_META_GUIDE}"
        raise CheckpointFormatError(path, len(lines), rule) from error


def check_meta_properties(
    found: MetaProperties, *, directory: str, broker_id: int, cluster_id: str
) -> None:
    """Raise DataDirectoryError if the directory belongs to another broker or cluster."""
    if found.cluster_id != cluster_id:
        raise DataDirectoryError(
            f"{directory} belongs to cluster {found.cluster_id!r}, but this broker is in cluster "
            f"{cluster_id!r}"
        )
    if found.broker_id != broker_id:
        raise DataDirectoryError(
            f"{directory} belongs to broker {found.broker_id}, but this is broker {broker_id}"
        )


def write_clean_shutdown(files: Files, directory: str, broker_epoch: int) -> None:
    """Write the clean-shutdown file. This must be the last write, after every log is closed."""
    text = json.dumps({"version": 0, "brokerEpoch": broker_epoch}, separators=(",", ":"))
    write_atomically(files, f"{directory}/{CLEAN_SHUTDOWN_FILE}", text.encode())


def take_clean_shutdown(files: Files, directory: str) -> int | None:
    """Remove the clean-shutdown file, durably, and return its broker epoch (-1 if unknown).

    Returns None if the file does not exist or is damaged.
    """
    path = f"{directory}/{CLEAN_SHUTDOWN_FILE}"
    try:
        text = read_text(files, path)
    except FileNotFoundError:
        return None
    except CheckpointFormatError:
        text = ""
    files.unlink(path)
    files.sync_dir(directory)
    try:
        value = json.loads(text)
    except ValueError:
        return None
    epoch = value.get("brokerEpoch", -1) if isinstance(value, dict) else -1
    return epoch if isinstance(epoch, int) else -1


def write_partition_metadata(
    files: Files, directory: str, topic_id: str, label: str = "", *, durably: bool = False
) -> None:
    """Write the topic id of a partition directory: 22 characters of base64url, as in znodes.

    `label` has extra lines (see the module `identity`). The first sync of a new log makes the file
    durable.
    """
    assert _is_topic_id(topic_id), topic_id
    text = f"version: 0\ntopic_id: {topic_id}\n{label}"
    path = f"{directory}/{PARTITION_METADATA_FILE}"
    write_atomically(files, path, text.encode(), durably=durably)


def read_partition_metadata(files: Files, directory: str) -> str | None:
    """Return the topic id of a partition directory, None if the file does not exist.

    Raises CheckpointFormatError.
    """
    path = f"{directory}/{PARTITION_METADATA_FILE}"
    try:
        lines = read_text(files, path).splitlines()
    except FileNotFoundError:
        return None
    if not lines or lines[0] != "version: 0":
        raise CheckpointFormatError(path, 1, "unsupported version, expected 0")
    name, _, topic_id = lines[1].partition(": ") if len(lines) > 1 else ("", "", "")
    if name != "topic_id" or not _is_topic_id(topic_id):
        raise CheckpointFormatError(path, 2, "the topic_id is missing or invalid")
    return topic_id


def _is_topic_id(text: str) -> bool:
    try:
        return len(text) == 22 and len(base64.urlsafe_b64decode(text + "==")) == 16
    except ValueError, binascii.Error:
        return False


def _parent(path: str) -> str:
    return path.rpartition("/")[0] or ("/" if path.startswith("/") else ".")
