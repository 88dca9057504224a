"""The backend creates lists and gives out tokens. The page sends all other requests directly to a node."""

import json
import re
import secrets
from http.server import SimpleHTTPRequestHandler
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

TOKEN_TTL_SECONDS = 600
WITHOUT_PROXY = build_opener(ProxyHandler({}))


def call(node, token, method, path, body=None):
    """Sends a JSON request to a node. Raises `OSError` if it fails."""
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    with WITHOUT_PROXY.open(Request(node + path, data, headers, method=method), timeout=60) as response:
        return json.loads(response.read() or "null")


class Backend(SimpleHTTPRequestHandler):
    def __init__(self, nodes, token, client_bundle, *request):
        self.nodes = nodes
        self.token = token
        self.client_bundle = client_bundle
        super().__init__(*request, directory=Path(__file__).parent / "static")

    def translate_path(self, path):
        return str(self.client_bundle) if path == "/dunlin.js" else super().translate_path(path)

    def do_POST(self):
        try:
            if self.path == "/lists":
                self.respond(self.create_list())
            elif match := re.fullmatch("/lists/([0-9a-f]{32})/tokens", self.path):
                self.respond(self.create_token(match[1]))
            else:
                self.send_error(404)
        except OSError as error:
            self.send_error(503, explain=str(error))

    def create_list(self):
        list_id = secrets.token_hex(16)
        path = f"/kv/lists/{list_id}/details"
        details = {"title": "Shopping list", "note": ""}
        try:
            self.call_any_node("PUT", path, details)
        except HTTPError as error:
            if error.code != 503:
                raise
            self.call_any_node("PUT", path + "?w=1", details)
        return {"id": list_id}

    def create_token(self, list_id):
        # Every visitor with the link may edit the list. An application with accounts would check the session here.
        scope = {"prefix": [f"lists/{list_id}/", f"quantities/{list_id}/"], "role": "write", "ttl": TOKEN_TTL_SECONDS}
        token = self.call_any_node("POST", "/auth/scoped-tokens", scope)["token"]
        return {"token": token, "ttl": TOKEN_TTL_SECONDS, "nodes": self.nodes}

    def call_any_node(self, method, path, body):
        failure = OSError("no node is reachable")
        for node in self.nodes:
            try:
                return call(node, self.token, method, path, body)
            except OSError as error:
                self.log_error("%s failed: %s", node, error)
                if isinstance(error, HTTPError):
                    failure = error
        raise failure

    def respond(self, body):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_request(self, *_):
        """Logs nothing, because the id in a path gives access to a list."""
