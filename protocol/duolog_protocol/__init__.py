"""The wire protocol of duolog without I/O: frames, messages, errors and record batches.

No module here opens a socket, reads a clock or draws a random number. `WIRE.md` beside this package
specifies the protocol; the modules implement it.
"""

import sys

from .moved import MovedModules

sys.meta_path.append(MovedModules())
