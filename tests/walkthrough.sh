#!/usr/bin/env bash
# Runs the shell commands in the "Walkthrough" sections of the guides, using the `dunlin` binary in PATH.
#
# The commands run in a temporary directory and in new network and PID namespaces, so that their ports are free and no
# process outlives the script. This needs root or unprivileged user namespaces.
set -euo pipefail
guides=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../docs/guide")
directory=$(mktemp --directory)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

for page in operations backup cluster-changes security; do
    awk '/^## / { selected = $0 == "## Walkthrough" } /^```/ { code = $0 == "```sh"; next } selected && code' \
        "$guides/$page.md" | grep . >> commands || { echo "$page.md has no walkthrough" >&2; exit 1; }
done
if ! unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
    bash -euxo pipefail -c 'ip link set lo up; source ./commands'; then
    tail --lines 5 -- *.log
    exit 1
fi
echo 'all walkthrough commands succeeded'
