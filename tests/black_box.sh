#!/usr/bin/env bash
# Tries a built `dunlin` from outside, as its users do: the contract of the HTTP API, a fuzzer on its OpenAPI document, the Python clients while nodes
# are killed and restarted, the commands of docs/operations.md. Needs Python 3 and a package index; what it installs stays in target/.
# DUNLIN_BINARY names another program than target/release/dunlin.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export DUNLIN_BINARY=${DUNLIN_BINARY:-$PWD/target/release/dunlin}

python=$PWD/target/python/bin
[ -x "$python/pip" ] || python3 -m venv target/python
"$python/pip" install --quiet --disable-pip-version-check --editable 'clients/python[test]' 'schemathesis>=4.32,<5'

part() { printf '==> %s\n' "$*"; }
scratch=$(mktemp --directory)
mkfifo "$scratch/ready"
"$DUNLIN_BINARY" dev --http-port 0 --data "$scratch/data" > "$scratch/ready" 2> "$scratch/log" &
cluster=$!
trap 'kill "$cluster" 2> /dev/null || true; wait "$cluster" 2> /dev/null || true; rm -rf "$scratch"' EXIT
read -r _ url _ < "$scratch/ready"

# Once there is a user, nobody may do anything without a token, and the fuzzer makes users.
token=$("$DUNLIN_BINARY" token create --role admin --url "$url")

part 'the contract of the HTTP API'
"$python/python" -m pytest --quiet -r s tests/conformance --url "$url" --token "$token"

part 'a fuzzer on the OpenAPI document'
# The fuzzer revokes tokens whose ids it finds in responses, so it uses the node's admin token, which cannot be revoked.
"$python/schemathesis" run "$url/openapi.json" --max-examples 100 --continue-on-failure --request-timeout 10 \
    -H "Authorization: Bearer $(cat "$scratch/data/node1/data/admin-token")" \
    --checks status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance,unsupported_method,allow_header_conformance

part 'the Python clients, on clusters of their own'
(cd clients/python && "$python/ruff" check --quiet && "$python/mypy" && "$python/python" -m pytest --quiet)

part 'the commands of docs/operations.md'
PATH="$(dirname "$DUNLIN_BINARY"):$PATH" tests/walkthrough.sh
