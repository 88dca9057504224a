"""Derives calls of every operation from an OpenAPI document, and checks them at a server that plays a later release.

A program reads the calls from calls.json, makes them in order, and prints a line for each: `ok`, or the error code.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

LATER = "from_a_later_release"
TEXT = "a/b c"
SCALARS = {"string": TEXT, "integer": 7, "number": 0.5, "boolean": True, "null": None}


@dataclass
class Call:
    method: str
    path: str
    operation: dict[str, Any]
    # Each parameter of the document that the call passes, with its `value`.
    parameters: list[dict[str, Any]]
    # The `type`, the `value` and the `schema` name of the body.
    body: dict[str, Any] | None
    status: int
    response: dict[str, Any] | None

    def __str__(self) -> str:
        return f"{self.operation['operationId']} with {len(self.parameters)} parameters and status {self.status}"

    def arguments(self, location: str) -> dict[str, Any]:
        return {each["name"]: each["value"] for each in self.parameters if each["in"] == location}


class Document:
    def __init__(self, document: dict[str, Any]) -> None:
        self.document = document

    def calls(self) -> Iterator[Call]:
        """Calls each operation without and with all that is optional, and then once for an error."""
        for path, methods in self.document["paths"].items():
            for method, operation in methods.items():
                success = min(operation["responses"])
                for is_full, status in ((False, success), (True, success), (False, "400")):
                    parameters = [
                        each | {"value": self.sample(each["schema"], is_full)}
                        for each in operation["parameters"]
                        if is_full or each["required"]
                    ]
                    request = operation.get("requestBody", {})
                    body = self.content(request, is_full) if is_full or request.get("required") else None
                    response = self.content(operation["responses"][status], is_full or status != success, is_later=True)
                    yield Call(method.upper(), path, operation, parameters, body, int(status), response)

    def content(self, message: dict[str, Any], is_full: bool, is_later: bool = False) -> dict[str, Any] | None:
        contents = self.resolved(message).get("content")
        if not contents:
            return None
        media_type, content = [*contents.items()][-1]
        name = content["schema"].get("$ref", "").rpartition("/")[2]
        return {"type": media_type, "schema": name, "value": self.sample(content["schema"], is_full, is_later)}

    def sample(self, schema: dict[str, Any], is_full: bool, is_later: bool = False) -> Any:
        """Returns a value of `schema`. A later release has a further field in each object, and value in each enum."""
        schema = self.resolved(schema)
        if variants := schema.get("oneOf") or schema.get("anyOf"):
            variants = [each for each in variants if each.get("type") != "null"]
            # The last variant of an argument is text or a list, which Calls.java cannot mistake for another one.
            return self.sample(variants[0 if is_later else -1], is_full, is_later)
        if values := schema.get("enum") or schema.get("x-extensible-enum"):
            return LATER if is_later else values[0]
        kind = schema.get("type", "string")
        kind = kind if isinstance(kind, str) else kind[0]
        if kind == "array":
            return [self.sample(schema.get("items", {}), is_full, is_later)]
        if kind == "object":
            return self.sample_object(schema, is_full, is_later)
        return "2099-01-01T00:00:00Z" if schema.get("format") == "date-time" else SCALARS[kind]

    def sample_object(self, schema: dict[str, Any], is_full: bool, is_later: bool) -> dict[str, Any]:
        if "properties" not in schema:
            members = schema.get("additionalProperties")
            return {"name": self.sample(members if isinstance(members, dict) else {}, is_full, is_later)}
        names = schema["properties"] if is_full else schema.get("required", [])
        fields = {name: self.sample(schema["properties"][name], is_full, is_later) for name in names}
        return fields | {LATER: {"a": [1]}} if is_later else fields

    def resolved(self, value: dict[str, Any]) -> dict[str, Any]:
        if "$ref" not in value:
            return value
        _, _, kind, name = value["$ref"].split("/")
        return self.document["components"][kind][name]


def as_text(value: Any) -> str:
    [value] = value if isinstance(value, list) else [value]
    return value if isinstance(value, str) else json.dumps(value)


def encoded(content: dict[str, Any] | None) -> bytes:
    # The generated clients cannot read events, as the guide states, so the stream of a watch ends at once.
    if content is None or content["type"] == "text/event-stream":
        return b""
    return (json.dumps(content["value"]) if "json" in content["type"] else content["value"]).encode()


def parsed_body(media_type: str, text: str) -> tuple[str, Any] | None:
    """Removes the differences that a node ignores: Go's `null`, Java's empty maps, and Python's name of UTC."""
    if text.strip() in ("", "null"):
        return None
    if "json" not in media_type:
        return media_type, text

    def without_empty_maps(fields: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if value != {}}

    return media_type, json.loads(text.replace("+00:00", "Z"), object_hook=without_empty_maps)


def expected_request(call: Call) -> dict[str, Any]:
    return {
        "method": call.method,
        "path": [part.format(**call.arguments("path")) for part in call.path.split("/")],
        "query": sorted((name, as_text(value)) for name, value in call.arguments("query").items()),
        "headers": {name: [as_text(value)] for name, value in call.arguments("header").items()},
        "body": call.body and parsed_body(call.body["type"], encoded(call.body).decode()),
    }


def received_request(call: Call, request: BaseHTTPRequestHandler) -> dict[str, Any]:
    url = urlsplit(request.path)
    names = [each["name"] for each in call.operation["parameters"] if each["in"] == "header"]
    text = request.rfile.read(int(request.headers.get("Content-Length", 0))).decode()
    return {
        "method": request.command,
        "path": [unquote(part) for part in url.path.split("/")],
        "query": sorted(parse_qsl(url.query, keep_blank_values=True)),
        "headers": {name: request.headers.get_all(name) for name in names if name in request.headers},
        "body": parsed_body(request.headers.get_content_type(), text),
    }


@contextmanager
def later_release(calls: list[Call], faults: list[str]) -> Iterator[str]:
    """Responds to `calls` in order, and adds each request that differs from its call to `faults`."""
    remaining = iter(calls)

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            call = next(remaining)
            expected, received = expected_request(call), received_request(call, self)
            for part in expected:
                if received[part] != expected[part]:
                    faults.append(f"{call}: sent the {part} {received[part]} instead of {expected[part]}")
            body = encoded(call.response)
            self.send_response_only(call.status)
            if call.response:
                self.send_header("Content-Type", call.response["type"])
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = respond

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
    faults.extend(f"{call}: sent nothing" for call in remaining)
