"""Runs one example of `docs/python` as a process: `python -m ... PAGE FUNCTION OUTPUT`."""

import asyncio
import inspect
import os
import sys

from duolog import ZkClient
from tests.harness import ROOT
from tests.harness.documents import blocks


async def main(page, name):
    programs = blocks((ROOT / f"docs/python/{page}.md").read_text(), "python")
    (program,) = [each for each in programs if f"def {name}(" in each]
    names = {"__name__": "example"}
    exec(program, names)
    example = names[name]
    known = {
        "bootstrap_servers": os.environ.get("KAFKA_BOOTSTRAP_SERVERS"),
        "zookeeper": os.environ["EXAMPLE_ZOOKEEPER"],
    }
    wanted = inspect.signature(example).parameters
    if "zk" in wanted:
        async with ZkClient(known["zookeeper"], session_timeout=4) as zk:
            await example(zk)
    else:
        await example(*[known[each] for each in wanted])
    print("ended")


if __name__ == "__main__":
    with open(sys.argv[3], "a", buffering=1) as sys.stdout:
        try:
            asyncio.run(main(*sys.argv[1:3]))
        except Exception as error:
            print("failed", repr(error))
            raise
