"""Detects forks and signal handlers."""

from __future__ import annotations

import functools
import inspect
import itertools
import os
import random
import signal
import threading
import traceback
from types import CodeType, FrameType

RANDOM = random.SystemRandom()
"""The source of jitter. It has no state that processes could share, and leaves the application's generator alone."""

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def current_process() -> object:
    """Returns a value that differs between a process and all its descendants."""
    # A descendant can reuse a process id, and a fork in C code, as in uWSGI, may run no hooks.
    return os.getpid(), _forks


def is_main_thread() -> bool:
    """Returns whether signal handlers can interrupt the current thread."""
    return threading.get_ident() == threading.main_thread().ident


def current_signal_handler() -> FrameType | None:
    """Returns the frame of the innermost signal handler among the callers."""
    frame = inspect.currentframe() if is_main_thread() else None
    while frame is not None and not _is_signal_handler(frame):
        frame = frame.f_back
    return frame


def is_from_signal_handler(error: BaseException) -> bool:
    """Returns whether a signal handler has raised `error`. Its type does not tell: `TimeoutError` is an `OSError`."""
    return any(_is_signal_handler(frame) for frame, _ in traceback.walk_tb(error.__traceback__))


def _installed_handlers() -> set[CodeType]:
    codes = set()
    for number in signal.Signals:
        handler: object = signal.getsignal(number)
        while isinstance(handler, functools.partial):
            handler = handler.func
        if code := getattr(handler, "__code__", None):
            codes.add(code)
    return codes


def _is_signal_handler(frame: FrameType) -> bool:
    """Recognizes a handler by two consecutive arguments: a signal number and the frame that it has interrupted.

    The code of an installed handler also counts if it has deleted an argument. The code alone is no evidence, because
    a decorator shares it with other functions. Python offers no exact test, so the README excludes all other handlers.
    """
    names = inspect.getargs(frame.f_code)
    if frame.f_back is None or (len(names.args) < 2 and names.varargs is None):
        return False
    variables = frame.f_locals
    has_deleted = any(name not in variables for name in (*names.args, names.varargs) if name)
    if has_deleted and frame.f_code in _installed_handlers():
        return True
    arguments = [variables.get(name) for name in names.args]
    if names.varargs is not None and type(variables.get(names.varargs)) is tuple:
        arguments += variables[names.varargs]
    return any(second is frame.f_back and isinstance(first, int) for first, second in itertools.pairwise(arguments))
