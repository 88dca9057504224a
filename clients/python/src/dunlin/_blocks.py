"""Keeps the locks and transactions of the synchronous client from ending before the code that they protect starts."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import _GeneratorContextManager
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


# A wrapper instead of a subclass would add points at which a signal handler can skip the end of a block.
class Block(_GeneratorContextManager[T]):
    """A context manager that can decorate only functions whose code runs during the call."""

    def __call__(self, func: F) -> F:
        if inspect.iscoroutinefunction(func) or inspect.isgeneratorfunction(func) or inspect.isasyncgenfunction(func):
            raise TypeError("the function would run after the lock or transaction has ended: use a with block in it")

        # Another decorator can hide the kind of the function.
        @functools.wraps(func)
        def checked(*args: Any, **named: Any) -> Any:
            return check_finished(func(*args, **named))

        return super().__call__(cast(F, checked))


def contextmanager(function: Callable[P, Iterator[T]]) -> Callable[P, Block[T]]:
    """Like `contextlib.contextmanager`, but the result is a `Block`."""
    generator: Callable[..., Any] = function

    @functools.wraps(function)
    def create(*args: P.args, **named: P.kwargs) -> Block[T]:
        return Block(generator, args, named)

    return create


def check_finished(result: T) -> T:
    """Returns the result of a protected function. Raises `TypeError` if it is a coroutine or a generator."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the function returned a coroutine: await it within a lock or transaction of AsyncClient")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the function returned a generator, which would run unprotected: return a list")
    return result
