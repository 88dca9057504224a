"""Makes the calls of calls.json. See operations.py."""

import importlib
import inspect
import io
import json
import sys
import typing
from contextlib import suppress
from enum import Enum
from pathlib import Path

from dunlin_client import Client
from dunlin_client.types import File


def convert(kind, value):
    if isinstance(value, list) and typing.get_origin(kind) is list:
        return [convert(typing.get_args(kind)[0], item) for item in value]
    for variant in typing.get_args(kind):
        # A variant with another tag refuses the value.
        with suppress(KeyError, ValueError):
            return convert(variant, value)
    if kind is File:
        return File(io.BytesIO(value.encode()))
    if hasattr(kind, "from_dict"):
        return kind.from_dict(value)
    return kind(value) if issubclass(kind, Enum) else value


client = Client(sys.argv[1], raise_on_unexpected_status=True)
for call in json.loads(Path("calls.json").read_text()):
    function = importlib.import_module(f"dunlin_client.api.{call['tag']}.{call['id']}").sync_detailed
    parameters = {name.replace("_", ""): each for name, each in inspect.signature(function).parameters.items()}
    given = call["arguments"] | ({"body": call["body"]["value"]} if call["body"] else {})
    arguments = {parameters[name].name: convert(parameters[name].annotation, value) for name, value in given.items()}
    response = function(client=client, **arguments)
    print("ok" if response.status_code < 300 else response.parsed.code)
