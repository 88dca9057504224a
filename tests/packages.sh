#!/usr/bin/env bash
# Installs the packages that `just package` has built, and runs a node from each without Rust on the PATH.
#
# Usage: tests/packages.sh [archive] [wheel] [deb]     (default: all)
#
# Needs Python 3, and for `wheel` a package index. `deb` needs root and systemd-analyze. It installs the package on this
# machine, and then deletes the package, its user and its data, so it refuses to run if any of them exists. It runs the
# service if systemd is running, and otherwise the service's command.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
repository=$PWD
packages=$PWD/target/packages
python=$(python3 -c 'import sys; print(sys.executable)')

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

has_systemd() { [ -d /run/systemd/system ]; }

await_ready() {
    local deadline=$((SECONDS + 60))
    until dunlin cluster status --ready > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "the node did not become ready"
        sleep 0.2
    done
}

start_process() {
    "$@" &
    node=$!
    await_ready
}

stop_process() {
    local pid=$node
    node=
    kill "$pid" && wait "$pid"
}

check_key() { [ "$(dunlin get greeting)" = hello ] || fail "the key is missing $1"; }

# Runs a node from the binary below the prefix $1.
check_node() {
    local PATH=$1/bin:$PATH
    [ -e dunlin-data ] || dunlin serve --init
    start_process "$1/bin/dunlin" serve
    dunlin put greeting hello
    check_key "after a write"
    stop_process
}

# Checks the completions and documentation below the prefix $1.
check_shared_files() {
    ls "$1"/share/{man/man1/dunlin{,-cluster-apply}.1*,zsh/*/_dunlin,fish/*/dunlin.fish,doc/dunlin/examples/node.toml}
    bash -c 'source "$0" && complete -p dunlin' "$1/share/bash-completion/completions/dunlin"
}

test_archive() {
    mkdir prefix
    tar -xzf "$packages"/dunlin-*.tar.gz --strip-components 1 -C prefix
    check_shared_files prefix
    ls prefix/share/doc/dunlin/examples/dunlin{,-backup}.service
    check_node "$PWD/prefix"
}

test_wheel() {
    "$python" -m venv venv
    export PIP_DISABLE_PIP_VERSION_CHECK=1
    venv/bin/pip install --quiet --no-index "$packages"/dunlin_server-*.whl
    check_node "$PWD/venv"

    # The client's fixture finds the binary although the environment is not activated.
    venv/bin/pip install --quiet "$repository/clients/python" pytest
    echo 'def test_node(dunlin_client): assert dunlin_client.increment("strong/runs") == 1' > test_application.py
    venv/bin/pytest --quiet test_application.py

    venv/bin/pip uninstall --quiet --yes dunlin-server
    [ ! -e venv/bin/dunlin ] || fail "the binary was not uninstalled"
    venv/bin/python -c 'from dunlin import Client'
}

# Some container images exclude documentation by default.
install_deb() { dpkg --path-include '/usr/share/*' --install "$packages"/dunlin_*.deb; }

start_service() {
    if has_systemd; then
        env | grep '^DUNLIN_' >> /etc/default/dunlin
        systemctl enable --now dunlin
        await_ready
    else
        start_process setpriv --reuid dunlin --regid dunlin --clear-groups \
            env "$(sed -n 's/^Environment=//p' "$unit")" sh -c "exec $(sed -n 's/^ExecStart=//p' "$unit")"
    fi
}

service_state() {
    if has_systemd; then
        systemctl show --property MainPID,ActiveState dunlin
    fi
}

test_deb() {
    [ "$(id -u)" = 0 ] || fail "the test of the Debian package needs root"
    local unit=/lib/systemd/system/dunlin.service enabled=/etc/systemd/system/multi-user.target.wants/dunlin.service
    for path in {/usr/bin,/etc,/etc/default,/var/lib}/dunlin /etc/systemd/system/dunlin.service{,.d}; do
        [ ! -e "$path" ] || fail "$path exists; use a machine without Dunlin"
    done
    if getent passwd dunlin; then fail "the user dunlin exists; use a machine without Dunlin"; fi

    has_installed_deb=true
    install_deb
    [[ ! -L $enabled && $(service_state) != *=activ* ]] || fail "the installation enabled or started the service"
    [[ $(dpkg-query --show --showformat "\${Depends}" dunlin) == *libc6* ]] || fail "no dependency on libc6"
    [ ! -L "${enabled%.service}-backup.service" ] || fail "the installation enabled the backup service"
    [ "$(stat -c %a /etc/default/dunlin-backup)" = 600 ] || fail "other users can read the secrets of the backup service"
    check_shared_files /usr
    # systemd-analyze also succeeds if it ignores a line. It reports problems of other units too.
    systemd-analyze verify "$unit" /lib/systemd/system/dunlin-backup.service 2>&1 | tee problems
    if grep --quiet dunlin problems; then fail "the unit has problems"; fi
    runuser -u dunlin -- dunlin serve --config /etc/dunlin/node.toml --init
    start_service
    dunlin put greeting hello

    # dpkg runs the same scripts for a reinstallation as for an upgrade.
    echo '# edited' >> /etc/dunlin/node.toml
    before=$(service_state)
    install_deb
    [ "$(service_state)" = "$before" ] || fail "the upgrade restarted the node"
    check_key "after an upgrade"

    has_systemd || stop_process
    echo DUNLIN_STORAGE_ENCRYPTION_KEY=00 >> /etc/default/dunlin-backup
    dpkg --remove dunlin
    [[ $(service_state) != *=activ* ]] || fail "the removal did not stop the node"
    grep --quiet '# edited' /etc/dunlin/node.toml || fail "the configuration was not kept"
    dpkg --purge dunlin
    [[ ! -e /etc/dunlin && ! -L $enabled ]] || fail "the purge left configuration files"
    grep --quiet KEY=00 /etc/default/dunlin-backup.kept || fail "the purge deleted the key of the backup"

    install_deb
    start_service
    check_key "after a purge and a new installation"
}

clean_up() {
    set +e
    [ -z "$node" ] || stop_process
    if $has_installed_deb; then
        if has_systemd; then journalctl --no-pager --unit dunlin; fi
        dpkg --purge dunlin > /dev/null
        rm -rf /var/lib/dunlin /etc/default/dunlin-backup.kept
        userdel dunlin
    fi
    rm -rf "$scratch"
}

run() (
    node='' has_installed_deb=false
    scratch=$(mktemp -d)
    trap clean_up EXIT
    cd "$scratch"

    # The system's directories can contain Rust too.
    mkdir bin
    ln -sf /bin/* bin
    ln -sf /usr/bin/* bin
    rm -f bin/{cargo*,rust*,dunlin}
    if [ "$1" = deb ]; then ln -s /usr/bin/dunlin bin; fi
    chmod 755 . bin
    PATH=$scratch/bin:/usr/sbin:/sbin
    if command -v cargo || command -v rustc; then fail "Rust is on the PATH"; fi

    for variable in ${!DUNLIN_*}; do unset "$variable"; done
    port=$("$python" -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    export DUNLIN_NODE_HTTP_ADDRESS=127.0.0.1:$port DUNLIN_URL=http://127.0.0.1:$port
    export DUNLIN_LIMITS_DRAIN_PERIOD=0s DUNLIN_CLUSTER_PARTITIONS=16

    case $1 in
    archive) test_archive ;;
    wheel) test_wheel ;;
    deb) test_deb ;;
    *) fail "unknown package: $1" ;;
    esac
)

[ $# -gt 0 ] || set -- archive wheel deb
for package in "$@"; do
    printf '==> %s\n' "$package"
    run "$package"
done
echo "passed: $*"
