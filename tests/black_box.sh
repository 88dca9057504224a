#!/usr/bin/env bash
# Tests a built `dunlin` binary from outside.
#
# Usage: tests/black_box.sh [conformance] [model] [openapi] [languages] [python-client] [console] [example] [proxies] [alerts] [typescript] [runtimes] [clients] [recipes] [walkthrough] [crosses] [imports]     (default: all)
#        DUNLIN_OLD_BINARY=FILE tests/black_box.sh upgrade
#        tests/black_box.sh traces     (needs a binary built with `--features otlp`)
#
# Needs Python 3 and a package index, and installs its tools in target/python.
# The console, example, proxies and typescript suites need Chromium on the PATH or in CHROMIUM. As root on Debian, they install it.
# The proxies suite also needs nginx and HAProxy, and the alerts suite needs Prometheus. They install them in the same way.
# The example, typescript and clients suites install npm in the same way. The last two need Node.js 20 or later.
# The runtimes suite installs Bun, Deno and workerd with npm, and Node.js with micromamba, unless NODE_20 and NODE_26 name it.
# The clients suite builds the Rust client's runner with Cargo, unless DUNLIN_SCENARIO_RUNNER names it.
# The argument `tools` only installs these programs, and needs no binary.
# The recipes suite needs ccache and OpenTofu on the PATH, or micromamba to install them.
# The languages suite needs Go 1.24 or micromamba, npm, and Debian's packages of a JDK and three libraries, which it installs as root.
# The clients suite runs one seed of its random programs. DUNLIN_MODEL_SEEDS=0..50 runs more.
# The crosses suite runs a sample. With DUNLIN_CROSSES=all it takes hours, and needs user namespaces. PYTEST_ADDOPTS='-k export' selects a part.
# The imports suite needs Debian's pandas, sqlite3, PostgreSQL and jq, which it installs as root. DUNLIN_IMPORT_TABLES sets the
# number of tables for each program and separator (default: 8), and DUNLIN_IMPORT_SEED the first seed.
# The upgrade suite runs only if named. It needs the binary of the previous release.
# DUNLIN_BINARY selects the binary (default: target/release/dunlin).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export DUNLIN_BINARY=${DUNLIN_BINARY:-$PWD/target/release/dunlin}

# Without cached bytecode, each start of pytest compiles its plugins again.
unset PYTHONDONTWRITEBYTECODE

tools=$PWD/target/python/bin
install() { "$tools/pip" install --quiet --disable-pip-version-check --no-compile "$@"; }
[ -x "$tools/pip" ] || python3 -m venv target/python
if ! cmp -s clients/python/pyproject.toml target/python/installed.toml; then
    install --editable 'clients/python[test]'
    cp clients/python/pyproject.toml target/python/installed.toml
fi

# Starts a cluster that lasts until the calling subshell exits. Sets `url`.
start_open_cluster() {
    scratch=$(mktemp -d)
    mkfifo "$scratch/ready"
    "$DUNLIN_BINARY" dev --http-port 0 --partitions 32 --data "$scratch/data" > "$scratch/ready" 2> "$scratch/log" &
    cluster=$!
    trap 'kill "$cluster" 2> /dev/null || true; wait "$cluster" 2> /dev/null || true; rm -rf "$scratch"' EXIT
    read -r _ url _ < "$scratch/ready" || { cat "$scratch/log" >&2; exit 1; }
}

# The same with authentication. Also sets an admin `token`.
start_cluster() {
    start_open_cluster
    token=$("$DUNLIN_BINARY" token create --role admin --url "$url")
}

# Installs Debian packages if that is possible.
install_packages() {
    if [ "$(id -u)" = 0 ] && command -v apt-get > /dev/null; then
        apt-get update -qq >&2
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@" > /dev/null
    fi
}

# Installs Playwright, and a browser if that is possible. Sets `CHROMIUM`. The headless shell needs much less CPU time
# than the whole browser.
prepare_browser() {
    [ -x "$tools/playwright" ] || install 'playwright>=1.48,<2'
    if [ -z "${CHROMIUM:-}" ]; then
        hash chromium-headless-shell 2> /dev/null || install_packages chromium-headless-shell ||
            echo "cannot install the headless shell; looking for another browser" >&2
        CHROMIUM=$(command -v chromium-headless-shell || command -v chromium || command -v chromium-browser ||
            command -v google-chrome) || { echo "install Chromium, or set CHROMIUM to its path" >&2; exit 1; }
    fi
    export CHROMIUM
}

prepare_proxies() {
    PATH=$PATH:/usr/sbin
    hash nginx haproxy 2> /dev/null || install_packages nginx haproxy
    hash nginx haproxy || { echo "install nginx and HAProxy" >&2; exit 1; }
}

prepare_promtool() {
    hash prometheus promtool 2> /dev/null || install_packages prometheus
    hash prometheus promtool || { echo "install Prometheus, with promtool" >&2; exit 1; }
}

prepare_npm() {
    hash npm 2> /dev/null || install_packages nodejs npm
    hash npm || { echo "install Node.js, with npm" >&2; exit 1; }
}

prepare_writers() {
    if ! { hash sqlite3 psql jq && ls /usr/lib/postgresql/*/bin/initdb /usr/lib/python3/dist-packages/pandas; } &> /dev/null; then
        install_packages sqlite3 postgresql python3-pandas jq
    fi
}

run() (
    case $1 in
    tools)
        prepare_browser
        prepare_proxies
        prepare_promtool
        prepare_npm
        prepare_writers
        ;;
    alerts)
        prepare_promtool
        promtool test rules tests/alerts.yaml
        install 'pyyaml>=6,<7'
        "$tools/python" -m pytest --quiet tests/monitoring
        ;;
    conformance)
        start_cluster
        "$tools/python" -m pytest --quiet -r s tests/conformance --url "$url" --token "$token"
        ;;
    model)
        PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "$tools/python" -m pytest --quiet tests/model
        ;;
    openapi)
        install 'schemathesis>=4.32,<5'
        start_cluster
        # The fuzzer revokes the tokens that it finds. The node's own admin token cannot be revoked.
        # The response of /watch never ends, so the fuzzer cannot check it. A restore would make it see only 503 for keys.
        token=$(cat "$scratch/data/node1/data/admin-token")
        "$tools/schemathesis" run "$url/openapi.json" --max-examples 100 --continue-on-failure --request-timeout 10 \
            -H "Authorization: Bearer $token" --exclude-path /watch --exclude-operation-id set_restore \
            --checks status_code_conformance,content_type_conformance,response_headers_conformance \
            --checks response_schema_conformance,unsupported_method,allow_header_conformance
        ;;
    languages)
        install 'openapi-generator-cli>=7.29,<8' 'openapi-python-client>=0.29,<0.30'
        prepare_npm
        install_packages default-jdk-headless libhttpmime-java libgeronimo-annotation-1.3-spec-java golang-gopkg-validator.v2-dev
        PATH=$PWD/target/go/bin:$PATH
        if ! go doc crypto/rand.Text &> /dev/null; then
            hash micromamba || { echo "install Go 1.24 or later, or micromamba" >&2; exit 1; }
            micromamba create --quiet --yes --prefix "$PWD/target/go" --channel conda-forge go-nocgo
            hash -r
        fi
        CGO_ENABLED=0 "$tools/python" -m pytest --quiet tests/languages
        ;;
    python-client)
        cd clients/python
        "$tools/python" -m pytest --quiet
        ;;
    console)
        prepare_browser
        "$tools/python" -m pytest --quiet tests/console
        ;;
    example)
        prepare_npm
        prepare_browser
        "$tools/python" -m pytest --quiet tests/example
        ;;
    proxies)
        prepare_browser
        prepare_proxies
        "$tools/python" -m pytest --quiet tests/proxies
        ;;
    recipes)
        PATH=$(dirname "$DUNLIN_BINARY"):$PATH:$PWD/target/recipes/bin
        if ! hash ccache tofu 2> /dev/null; then
            hash micromamba || { echo "install ccache and OpenTofu, or micromamba" >&2; exit 1; }
            micromamba create --quiet --yes --prefix "$PWD/target/recipes" --channel conda-forge ccache opentofu
        fi
        start_open_cluster
        awk '/^```/ { code = $0 == "```sh"; next } code' docs/guide/recipes.md > "$scratch/commands"
        cd "$scratch"
        awk 'sub(/.*# prints /, "") { gsub(/, /, "\n"); print }' commands > expected
        env url="$url" DUNLIN_URL="$url" no_proxy='*' TF_CLI_CONFIG_FILE=/dev/null sh -eu commands | diff expected -
        ;;
    typescript)
        prepare_npm
        [ "$(node --print 'parseInt(process.versions.node)')" -ge 20 ] || { echo "install Node.js 20 or later" >&2; exit 1; }
        prepare_browser
        "$tools/python" -m pytest --quiet tests/typescript
        ;;
    runtimes)
        prepare_npm
        for version in 20 26; do
            variable=NODE_$version
            prefix=$PWD/target/node$version
            if [ -z "${!variable:-}" ] && [ ! -x "$prefix/bin/node" ]; then
                hash micromamba || { echo "set $variable to Node.js $version, or install micromamba" >&2; exit 1; }
                micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "nodejs=$version"
            fi
            export "$variable=${!variable:-$prefix/bin/node}"
        done
        "$tools/python" -m pytest --quiet tests/runtimes
        ;;
    clients)
        prepare_npm
        node clients/typescript/build.js
        [ -n "${DUNLIN_SCENARIO_RUNNER:-}" ] || cargo build --workspace --example scenario-runner
        export DUNLIN_SCENARIO_RUNNER=${DUNLIN_SCENARIO_RUNNER:-${CARGO_TARGET_DIR:-$PWD/target}/debug/examples/scenario-runner}
        "$tools/python" -m pytest --quiet tests/clients
        ;;
    crosses)
        [ "${DUNLIN_CROSSES:-}" != all ] || isolated=(unshare --map-root-user --mount)
        PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "${isolated[@]}" "$tools/python" -m pytest --quiet tests/crosses
        ;;
    imports)
        prepare_writers
        PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "$tools/python" -m pytest --quiet tests/imports
        ;;
    upgrade)
        : "${DUNLIN_OLD_BINARY:?set it to the binary of the previous release}"
        PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "$tools/python" -m pytest --quiet tests/upgrade
        ;;
    traces)
        install 'ddapm-test-agent>=1.69,<2'
        "$tools/python" -m pytest --quiet tests/traces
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

[ $# -gt 0 ] || set -- conformance model openapi languages python-client console example proxies alerts typescript runtimes clients recipes walkthrough crosses imports
for suite in "$@"; do
    printf '==> %s\n' "$suite"
    run "$suite"
done
