"""Windows' rules for open files, which the simulated disk asserts so that every simulation does.

duolog opens its files with FILE_SHARE_DELETE, so it may rename and delete an open file. But:

1. No file can be renamed onto an open file.
2. A directory cannot be renamed while a file below it is open.
3. A deleted file can keep its name until it is closed. Until then, no other file can get that name,
   and its directory cannot be removed.

Wine enforces only the first rule. A broken rule is an assertion and no OSError, because the servers
would handle that as a fault of the disk, and a simulation expects such faults.
"""

from .disk_nodes import DirectoryNode, FileNode, NameOp, Node, Place


class OpenFileRules:
    """Checks the changes of names on one disk, during the life of one process."""

    def __init__(self) -> None:
        self._deleted: dict[Place, FileNode] = {}
        """The deleted files that are still open, by their last names."""

    def check(self, op: NameOp, path: str) -> None:
        """Assert that Windows allows an operation that is about to happen at `path`."""
        self._deleted = {place: node for place, node in self._deleted.items() if node.handles}
        if op.target is not None:
            directory, name = op.target
            replaced = directory.entries.get(name)
            is_open = isinstance(replaced, FileNode) and replaced.handles > 0
            assert not is_open, f"Windows cannot rename {path} onto the open file {name}"
            assert op.target not in self._deleted, f"on Windows, a deleted file still has {name}"
        if isinstance(op.node, DirectoryNode):
            assert not self._has_open_file(op.node), f"Windows keeps {path}: it has an open file"
        elif op.target is None and op.node.handles:
            assert op.source is not None
            self._deleted[op.source] = op.node

    def _has_open_file(self, node: Node) -> bool:
        if isinstance(node, FileNode):
            return node.handles > 0
        if any(directory is node for directory, _ in self._deleted):
            return True
        return any(map(self._has_open_file, node.entries.values()))
