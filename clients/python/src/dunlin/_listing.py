"""The parameters of listings and queries, and their results."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from types import EllipsisType
from typing import Any, TypeAlias

from ._translation import bytes_field, entry_of_item, where_of
from .values import Folder, Page, check_type, key_bytes, key_text

Where: TypeAlias = Iterable[Mapping[str, object]]
"""Conditions on a value, such as `[{"field": "/age", "ge": 18}]`."""

OnSkipped: TypeAlias = Callable[[int], object]
"""Receives the number of values that a page of a query could not examine."""


@dataclass
class Listing:
    """A listing or a query, and how far it has been read."""

    prefix: str | bytes
    start: str | bytes = ""
    end: str | bytes | EllipsisType = ...
    _: KW_ONLY
    reverse: bool = False
    limit: int | None = None
    """The number of keys and folders that remain to be read."""
    delimiter: str | bytes = ""
    value: str | bytes | EllipsisType = ...
    """`...` matches every value. `None` is refused, because a missing variable must not match every key."""
    where: Where = ()
    order_by: str | None = None
    on_skipped: OnSkipped | None = None
    values: bool = False
    count: bool = False
    cursor: str | None = ""
    """Empty before the first page, and `None` after the last one."""
    skipped: int = 0
    """The number of values that the pages so far could not examine."""

    def __post_init__(self) -> None:
        check_type("the value to find", self.value, (str, bytes, bytearray, memoryview, EllipsisType), "str or bytes")
        if self.end is not ... and not key_bytes(self.end):
            raise ValueError("end is empty: pass a key, or omit it for no upper bound")
        self.where = where_of(self.where)
        check_type("reverse", self.reverse, bool, "bool")
        if self.limit is not None:
            check_type("limit", self.limit, int, "int")
            if self.limit < 0:
                raise ValueError("limit must not be negative")

    def has_more(self) -> bool:
        """Returns whether another page is needed."""
        return self.cursor is not None and self.limit != 0

    def is_query(self) -> bool:
        """Returns whether the request is `POST /query` instead of `GET /kv`."""
        if self.cursor and (self.start or self.end is not ...):
            # Together they could exceed a proxy's limit for URLs.
            return True
        return bool(self.where) or self.value is not ... or self.order_by is not None

    def parameters(self, page_size: int) -> dict[str, Any]:
        """Returns the query parameters of `GET /kv` for the next page."""
        return {name: "true" if given is True else given for name, given in self._fields(page_size).items()}

    def body(self, page_size: int) -> dict[str, Any]:
        """Returns the body of `POST /query` for the next page."""
        body: dict[str, Any] = {"where": self.where} if self.where else {}
        for name, given in self._fields(page_size).items():
            body |= bytes_field(name, given) if isinstance(given, bytes) else {name: given}
        if self.value is not ...:
            body |= bytes_field("value", self.value)
        if self.order_by is not None:
            body["order_by"] = self.order_by
        if self.on_skipped is not None:
            body["allow_skipped"] = True
        return body

    def advance(self, page: Mapping[str, Any]) -> None:
        """Moves past a page."""
        self.cursor = page.get("next")
        if self.on_skipped is not None and (skipped := page.get("skipped")):
            self.skipped += skipped
            self.on_skipped(skipped)
        # The cursor contains the bounds.
        self.start, self.end = "", ...
        if self.limit is not None:
            size = page["count"] if self.count else len(page["items"]) + len(self.folders(page))
            self.limit = max(0, self.limit - size)

    def folders(self, page: Mapping[str, Any]) -> Sequence[Folder]:
        """Returns the folders of a page in the order of the listing."""
        names = [*map(key_bytes, page.get("prefixes", ())), *map(base64.b64decode, page.get("prefixes_b64", ()))]
        return [Folder(key_text(name)) for name in sorted(names, reverse=self.reverse)]

    def joined(self, pages: Sequence[Mapping[str, Any]]) -> Page:
        """Returns the entries and folders of all pages that were read."""
        items = [entry_of_item(item) for page in pages for item in page["items"]]
        return Page(items, [folder.key for page in pages for folder in self.folders(page)], self.cursor, self.skipped)

    def _fields(self, page_size: int) -> dict[str, Any]:
        fields: dict[str, Any] = {
            "prefix": key_bytes(self.prefix),
            "start": key_bytes(self.start),
            "end": None if self.end is ... else key_bytes(self.end),
            "delimiter": key_bytes(self.delimiter),
            "reverse": self.reverse,
            "values": self.values,
            "count": self.count,
            "cursor": self.cursor,
        }
        if self.limit is not None:
            fields["limit"] = min(self.limit, page_size)
        elif not self.count:
            fields["limit"] = page_size
        return {name: given for name, given in fields.items() if given}
