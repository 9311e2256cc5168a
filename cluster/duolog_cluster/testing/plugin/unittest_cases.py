"""Lets chaos mode inject faults into a unittest test's method, but not its `setUp` and `tearDown`.

pytest runs all three as one call, so its hooks cannot tell them apart. This module therefore wraps
the test method itself, which works with every base class.
"""

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import wraps
from types import MethodType
from typing import Any


def is_unittest(item: Any) -> bool:
    """Return whether a test is a method of a `unittest.TestCase`."""
    module = sys.modules.get("unittest")
    case = getattr(getattr(item, "obj", None), "__self__", None)
    return module is not None and isinstance(case, module.TestCase)


@contextmanager
def around_method(item: Any, body: Callable[[], AbstractContextManager[None]]) -> Iterator[None]:
    """During a block, let the method of a test run inside the context `body()`."""
    method = item.obj
    case = method.__self__

    def call(_case: Any, *arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        with ExitStack() as stack:
            stack.enter_context(body())
            result = method(*arguments, **keywords)
            if hasattr(result, "addBoth"):  # the test ends with this Deferred of Twisted
                end = stack.pop_all().close
                result.addBoth(lambda outcome: (end(), outcome)[1])
            return result

    async def call_and_wait(_case: Any, *arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        with body():
            return await method(*arguments, **keywords)

    wrapper = call_and_wait if inspect.iscoroutinefunction(method) else call
    item.obj = vars(case)[item.name] = MethodType(wraps(method.__func__)(wrapper), case)
    try:
        yield
    finally:
        item.obj = method
        vars(case).pop(item.name, None)
