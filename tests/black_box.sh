#!/usr/bin/env bash
# Tests a built `dunlin` binary from outside.
#
# Usage: tests/black_box.sh [conformance] [openapi] [python-client] [walkthrough]     (default: all four)
#
# Needs Python 3 and a package index, and installs its tools in target/python.
# DUNLIN_BINARY selects the binary (default: target/release/dunlin).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export DUNLIN_BINARY=${DUNLIN_BINARY:-$PWD/target/release/dunlin}

tools=$PWD/target/python/bin
install() { "$tools/pip" install --quiet --disable-pip-version-check "$@"; }
[ -x "$tools/pip" ] || python3 -m venv target/python
install --editable 'clients/python[test]'

# Starts a cluster that lasts until the calling subshell exits. Sets `url` and an admin `token`.
start_cluster() {
    scratch=$(mktemp -d)
    mkfifo "$scratch/ready"
    "$DUNLIN_BINARY" dev --http-port 0 --data "$scratch/data" > "$scratch/ready" 2> "$scratch/log" &
    cluster=$!
    trap 'kill "$cluster" 2> /dev/null || true; wait "$cluster" 2> /dev/null || true; rm -rf "$scratch"' EXIT
    read -r _ url _ < "$scratch/ready" || { cat "$scratch/log" >&2; exit 1; }
    token=$("$DUNLIN_BINARY" token create --role admin --url "$url")
}

run() (
    case $1 in
    conformance)
        start_cluster
        "$tools/python" -m pytest --quiet -r s tests/conformance --url "$url" --token "$token"
        ;;
    openapi)
        install 'schemathesis>=4.32,<5'
        start_cluster
        # The fuzzer revokes the tokens that it finds. The node's own admin token cannot be revoked.
        # The response of /watch never ends, so the fuzzer cannot check it.
        token=$(cat "$scratch/data/node1/data/admin-token")
        "$tools/schemathesis" run "$url/openapi.json" --max-examples 100 --continue-on-failure --request-timeout 10 \
            -H "Authorization: Bearer $token" --exclude-path /watch \
            --checks status_code_conformance,content_type_conformance,response_headers_conformance \
            --checks response_schema_conformance,unsupported_method,allow_header_conformance
        ;;
    python-client)
        cd clients/python
        "$tools/ruff" check --quiet
        "$tools/mypy"
        "$tools/python" -m pytest --quiet
        ;;
    walkthrough)
        PATH="$(dirname "$DUNLIN_BINARY"):$PATH" tests/walkthrough.sh
        ;;
    *)
        echo "unknown suite: $1" >&2
        exit 2
        ;;
    esac
)

[ $# -gt 0 ] || set -- conformance openapi python-client walkthrough
for suite in "$@"; do
    printf '==> %s\n' "$suite"
    run "$suite"
done
