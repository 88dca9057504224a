"""Client for Dunlin, a leaderless key-value store.

with Client("http://127.0.0.1:8101") as db:
    db.put("greeting", "hello")
    print(db.get("greeting").text)
"""

from . import errors
from ._async_client import AsyncClient
from ._changes import Change, ChangedValue, ChangePage
from ._client import Client
from ._delivery import Options
from ._lock import Lock
from ._watch import Event
from .errors import DunlinError
from .values import (
    Compare,
    Condition,
    Delete,
    Entry,
    Folder,
    Get,
    Head,
    Increment,
    Listed,
    Omitted,
    Page,
    Patch,
    Put,
    Sibling,
    Touch,
    TxnResult,
    Upload,
    Written,
)

__all__ = [
    "AsyncClient",
    "Change",
    "ChangePage",
    "ChangedValue",
    "Client",
    "Compare",
    "Condition",
    "Delete",
    "DunlinError",
    "Entry",
    "Event",
    "Folder",
    "Get",
    "Head",
    "Increment",
    "Listed",
    "Lock",
    "Omitted",
    "Options",
    "Page",
    "Patch",
    "Put",
    "Sibling",
    "Touch",
    "TxnResult",
    "Upload",
    "Written",
    "errors",
]
