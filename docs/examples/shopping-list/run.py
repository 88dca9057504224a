#!/usr/bin/env python3
"""Starts a three-node cluster and the shopping list. Press Ctrl-C to stop both.

DUNLIN_BINARY selects the binary. Without it, Cargo builds one. The TypeScript client is built with npm.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from functools import partial
from http.server import ThreadingHTTPServer
from pathlib import Path

from backend import Backend, call

ROOT = Path(__file__).resolve().parents[3]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8100, help="the port of the page; 0 picks a free one")
    parser.add_argument("--data", help="keep the cluster in this directory instead of a temporary one")
    options = parser.parse_args()
    client_bundle = build_client()
    try:
        server = ThreadingHTTPServer(("127.0.0.1", options.port), None)
    except OSError as error:
        sys.exit(f"cannot listen on port {options.port}: {error}; choose another --port")

    with server, tempfile.TemporaryDirectory() as temporary:
        data = Path(options.data or temporary).resolve()
        with cluster(data, server.server_port) as nodes:
            token = configure(nodes[0], (data / "node1/data/admin-token").read_text().strip())
            server.RequestHandlerClass = partial(Backend, nodes, token, client_bundle)
            print(f"The shopping list is at http://127.0.0.1:{server.server_port}/", flush=True)
            print(f"To lose the majority: kill $(cat {data}/node[23]/pid)", flush=True)
            server.serve_forever()


def build_client():
    """Bundles the TypeScript client for browsers, and returns the path of the bundle."""
    npm = shutil.which("npm") or sys.exit("cannot build the TypeScript client: install Node.js with npm")
    source = ROOT / "clients/typescript"
    build = ROOT / "target/shopping-list"
    build.mkdir(parents=True, exist_ok=True)
    dependencies = json.loads((source / "package.json").read_text())["dependencies"]
    (build / "package.json").write_text(json.dumps({"dependencies": {**dependencies, "esbuild": "^0.28.2"}}))
    env = {**os.environ, "NODE_PATH": str(build / "node_modules")}
    for arguments in (
        ["install", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"],
        ["exec", "--", "esbuild", source / "src/index.ts", "--bundle", "--format=esm", "--outfile=dunlin.js"],
    ):
        result = subprocess.run([npm, *arguments], cwd=build, env=env, capture_output=True, text=True)
        if result.returncode != 0:
            sys.exit(f"cannot build the TypeScript client:\n{result.stderr}")
    return build / "dunlin.js"


@contextmanager
def cluster(data, page_port):
    """Runs `dunlin dev`, and yields the URLs of its nodes."""
    if "DUNLIN_BINARY" in os.environ:
        command = [os.environ["DUNLIN_BINARY"]]
    else:
        subprocess.run(["cargo", "build"], cwd=ROOT, check=True)
        command = [ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/dunlin"]
    command += ["dev", "--data", data, "--http-port", "0", "--partitions", "16", "--exit-with-parent"]
    env = {**os.environ, "DUNLIN_NODE_ALLOWED_ORIGINS": f"http://127.0.0.1:{page_port},http://localhost:{page_port}"}
    with tempfile.TemporaryFile("w+") as log:
        dev = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        try:
            ready = dev.stdout.readline()
            if not ready:
                log.seek(0)
                sys.exit(log.read())
            yield ready.split()[1:]
        finally:
            # This closes the standard input, which stops the cluster.
            dev.communicate()


def configure(node, admin_token):
    """Creates the namespaces, and returns a token for the backend."""
    admin = partial(call, node, admin_token)
    # With this `r`, a watch falls back to one replica while there is no majority. The page's writes set their own.
    settings = {"partition_segments": 1, "r": "1", "sloppy": True}
    admin("PUT", "/admin/namespaces/lists/", {**settings, "conflicts": "newest"})
    admin("PUT", "/admin/namespaces/quantities/", {**settings, "type": "counter"})
    # The first token turns authentication on, and must be an admin's.
    admin("POST", "/admin/tokens", {"grants": [{"role": "admin"}]})
    grants = [{"role": "write", "prefix": "lists/"}, {"role": "write", "prefix": "quantities/"}]
    return admin("POST", "/admin/tokens", {"grants": grants})["token"]


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        main()
