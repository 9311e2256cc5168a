"""Allocates blocks of producer ids. Source: Kafka `ZkProducerIdManager`."""

from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import (
    BadVersionError,
    BrokerError,
    BrokerNotAvailableError,
    CorruptRecordError,
    Error,
    NoNodeError,
)

from ..metadata import znodes
from .zk_calls import create_if_missing

_TRIES: Final = 20


async def allocate_block(
    zk: ZkClient, broker_id: int, *, at_least: int = 0, initial_id: int = 0
) -> range:
    """Return producer ids that are unique in the cluster. Raises BrokerError.

    The first block of a cluster starts at `initial_id` or later.
    """
    for _ in range(_TRIES):
        try:
            data, stat = await zk.get(znodes.PRODUCER_IDS)
            last_used = znodes.decode_last_producer_id(data)
            first = max(last_used + 1 if last_used >= 0 else initial_id, at_least)
            last = first + znodes.PRODUCER_ID_BLOCK - 1
            block = znodes.encode_producer_ids(broker_id, first, last)
            await zk.set(znodes.PRODUCER_IDS, block, stat.version)
            return range(first, last + 1)
        except NoNodeError:
            await create_if_missing(
                zk, znodes.PRODUCER_IDS, znodes.encode_producer_ids(broker_id, -1, -1)
            )
        except BadVersionError:
            continue  # another broker has allocated that block
        except CorruptRecordError as error:
            raise BrokerError(str(error)) from error  # an administrator must repair the znode
        except Error as error:
            # The write may have succeeded. The block then stays unused: there are 2^63 ids.
            raise BrokerNotAvailableError(f"zkserver: {error}") from error
    raise BrokerNotAvailableError(
        f"no producer ids could be allocated in {_TRIES} attempts because of concurrent "
        "allocations by other brokers: retry"
    )
