"""Generates the synchronous client from the asyncio client. Run it after changing `_async_client.py`.

The `unasync` package replaces only single tokens, so it cannot translate types such as `Awaitable[T]`.
"""

import re
from pathlib import Path

SOURCE = Path(__file__).parent / "src/dunlin/_async_client.py"
TARGET = SOURCE.with_name("_client.py")

HEADER = '''# Generated from _async_client.py by generate_sync.py. Do not edit.
# ruff: noqa: C416, I001, UP028
"""The synchronous client."""'''

# Regular expressions and their replacements, applied in order.
RULES = {
    r'\A""".*"""': HEADER,
    r"for asyncio": "with blocking calls",
    r"import asyncio\n": "import time\n",
    r"an `async with`": "a `with`",
    r"\b(async|await) ": "",
    # Cleanup is shielded because AnyIO, and so Starlette, repeats a cancellation at every `await`.
    r"\basyncio\.shield\((.*)\)": r"\1",
    r"\basyncio\b": "time",
    r"from contextlib import": "from ._blocks import",
    r"\basynccontextmanager\b": "contextmanager",
    r"\bAwaitable, ": "",
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\bAsyncGenerator\[(\w+), None\]": r"Generator[\1, None, None]",
    r"\bAsync(?=[A-Z])": "",
    r"\b__a(enter|exit)__": r"__\1__",
}


def generate() -> str:
    """Returns the source code of the synchronous client."""
    code = SOURCE.read_text(encoding="utf-8")
    for pattern, replacement in RULES.items():
        code = re.sub(pattern, replacement, code)
    return code


if __name__ == "__main__":
    TARGET.write_text(generate(), encoding="utf-8")
