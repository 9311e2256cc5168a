"""The transactions to which the running code belongs, at most one for each producer.

They are in a context variable, so a task that is started inside a transaction inherits it.
"""

from contextvars import ContextVar
from typing import Any, Final

OWN_TRANSACTIONS: Final = ContextVar[tuple[Any, ...]]("duolog transactions", default=())
"""Each item is a `ProducerTransaction`."""


def own_transaction(producer: object) -> Any:
    """Return the transaction of this producer to which the caller belongs, or None."""
    for transaction in OWN_TRANSACTIONS.get():
        if transaction.producer is producer:
            return transaction
    return None


def set_own_transaction(producer: object, transaction: Any) -> None:
    """Let the caller belong to this transaction of a producer, or with None to none."""
    kept = []
    for other in OWN_TRANSACTIONS.get():
        if other.producer is not producer and not other.is_aborted_by_stop:
            kept.append(other)
    if transaction is not None:
        kept.append(transaction)
    OWN_TRANSACTIONS.set(tuple(kept))
