"""The function `of_part`, which creates a method that forwards its calls to a helper object.

The new method has the signature and the docstring of the helper's method. The class `Cluster` uses
this function to offer the methods of its helper objects as its own.
"""

from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Concatenate, cast


def of_part[**P, T](
    attribute: str, method: Callable[Concatenate[Any, P], T]
) -> Callable[Concatenate[Any, P], T]:
    """Return a method that calls `method` on the part in an attribute."""

    def call(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return method(getattr(self, attribute), *arguments, **keywords)

    async def call_and_wait(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return await call(self, *arguments, **keywords)

    return cast(Any, wraps(method)(call_and_wait if iscoroutinefunction(method) else call))  # type: ignore[no-any-return]
