"""Predicts whether a key is strong from the responses for similar keys. Only admins may list the namespaces."""

from __future__ import annotations

MAX_FOLDERS = 256
"""Further folders are grouped by their first byte, so that few writes need a request to find out."""

MAX_GROUPS = 4096
"""The client forgets all groups at this number."""

SHAPE = bytes.maketrans(b"123456789:", b"000000000/")
"""Makes all digits alike, and all separators."""


class StrongKeys:
    """Groups keys by folder. A group with keys of both kinds is divided by the next byte.

    A wrong prediction is safe: the write has a needless idempotency key, or can end with an unknown outcome.
    """

    def __init__(self) -> None:
        self._samples: dict[bytes, tuple[bytes, bool]] = {}
        self._divided: set[bytes] = set()

    def predict(self, key: bytes) -> bool | None:
        """Returns whether a key is strong, or `None` if no similar key has had a response."""
        sample = self._samples.get(self._group(key))
        return None if sample is None else sample[1]

    def record(self, key: bytes, *, is_strong: bool) -> None:
        """Takes the kind of a key from a response."""
        if len(self._samples) + len(self._divided) >= MAX_GROUPS:
            self._samples.clear()
            self._divided.clear()
        group = self._group(key)
        other, is_other_strong = self._samples.setdefault(group, (key, is_strong))
        if is_other_strong != is_strong:
            starts = (key[:length] for length in range(len(group), len(key) + 1))
            self._divided.update(start for start in starts if other.startswith(start))
            self._samples[self._group(other)] = (other, is_other_strong)
            self._samples[self._group(key)] = (key, is_strong)

    def _group(self, key: bytes) -> bytes:
        # The folder ends at the last separator before any digit. Digits are usually part of an id, not of a namespace.
        group = key[: key.translate(SHAPE).partition(b"0")[0].rfind(b"/") + 1]
        if group not in self._samples and len(self._samples) >= MAX_FOLDERS:
            group = key[:1]
        while group in self._divided and group != key:
            group = key[: len(group) + 1]
        return group
