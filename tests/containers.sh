#!/usr/bin/env bash
# Builds the container image and runs it: alone, with joined nodes, with Compose, and with the command line and
# environment of the Kubernetes manifest. Containers are killed and volumes deleted on the way.
#
# Usage: tests/containers.sh [single] [compose] [kubernetes] [kubelet]     (default: the first three)
#
# Needs Docker or Podman with Compose, curl, Python 3 with PyYAML, and free ports 8101 to 8103.
#
# The kubelet suite runs the manifest on a temporary Kubernetes cluster. It needs root on Linux, the Debian packages
# containerd, containernetworking-plugins and iptables, and the conda-forge packages kubernetes-server,
# kubernetes-client, etcd and coredns on the PATH.
#
#   ENGINE          docker or podman (default: the first that works)
#   COMPOSE         the Compose command (default: "$ENGINE compose")
#   DUNLIN_BINARY   a Linux binary to put into the image instead of compiling one
#   BUILD_OPTIONS   further options for the build, such as "--build-arg PROFILE=release"
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

engine=${ENGINE:-$(docker info > /dev/null 2>&1 && echo docker || echo podman)}
read -ra compose_command <<< "${COMPOSE:-$engine compose}"
read -ra build_options <<< "${BUILD_OPTIONS:-}"
prefix=dunlin-test-$$
export DUNLIN_IMAGE=localhost/$prefix
# Podman drops the health check in its default image format.
export BUILDAH_FORMAT=docker
scratch=$(mktemp -d)

compose() { "${compose_command[@]}" --project-name "$prefix" "$@"; }
containers() { "$engine" ps --all --quiet --filter "name=$prefix"; }

remove_all() {
    for container in $(containers); do "$engine" kill "$container" || true; "$engine" rm --force --volumes "$container"; done
    for volume in $("$engine" volume ls --quiet | grep "^$prefix"); do "$engine" volume rm "$volume"; done
    for network in $("$engine" network ls --format '{{.Name}}' | grep "^$prefix"); do "$engine" network rm "$network"; done
} > /dev/null 2>&1

finish() {
    local status=$?
    [ $status = 0 ] || for container in $(containers); do "$engine" logs --tail 15 "$container" >&2; done
    remove_all
    "$engine" rmi "$DUNLIN_IMAGE" > /dev/null || true
    rm -rf "$scratch"
}
trap finish EXIT

fail() { echo "FAILED: $*" >&2; exit 1; }

# Runs a command until it succeeds, for at most two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" > /dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$*"
        sleep 0.5
    done
}

token=
# The CA certificate, if the nodes serve HTTPS.
ca=
# http PORT PATH [CURL OPTIONS]
http() {
    curl --fail --silent --max-time 10 ${token:+--header "Authorization: Bearer $token"} ${ca:+--cacert "$ca"} \
        "${@:3}" "http${ca:+s}://127.0.0.1:$1$2"
}
put() { http "$1" "/kv/$2" --request PUT --data "$2"; }
# Succeeds if the node on port $1 reads the key $2 from three replicas.
has_three_replicas() {
    [ "$(http "$1" "/kv/$2?r=all&sloppy=false" --dump-header "$scratch/headers")" = "$2" ] &&
        grep --quiet --ignore-case '^dunlin-acks: 3/3' "$scratch/headers"
}

# create_token CONTAINER DATA_DIRECTORY
create_token() { "$engine" exec "$1" dunlin token create --role admin --token "$("$engine" exec "$1" cat "$2/admin-token")"; }

single() {
    "$engine" network create "$prefix"
    grep '^DUNLIN_' docs/guide/containers.md > "$scratch/1.env"
    for number in 2 3; do sed 's|=/data/https|=/first/https|' "$scratch/1.env" > "$scratch/$number.env"; done
    node() {
        "$engine" run --detach --name "$prefix-$1" --network "$prefix" --env-file "$scratch/$1.env" \
            --volume "$prefix-$1:/data" "${@:2}"
    }
    ! "$engine" run --rm "$DUNLIN_IMAGE" serve --tls-require-https=false || fail "a cluster was created without --init"
    once() { "$engine" run --rm --env-file "$scratch/1.env" --volume "$prefix-1:/data" "$DUNLIN_IMAGE" "$@"; }
    once serve --init
    once certs http --dir /data --node https --hosts localhost,127.0.0.1
    node 1 --publish 8101:8101 "$DUNLIN_IMAGE"
    ca=$scratch/ca.pem
    "$engine" cp "$prefix-1:/data/ca.pem" "$ca"
    eventually http 8101 /readyz
    ! put 8101 anonymous || fail "an anonymous client could write"
    token=$(create_token "$prefix-1" /data)
    put 8101 first

    echo '--> a killed container continues with its data and its token'
    "$engine" kill "$prefix-1"
    "$engine" rm --force "$prefix-1"
    node 1 --publish 8101:8101 "$DUNLIN_IMAGE"
    eventually http 8101 /kv/first

    echo '--> two more containers join'
    cluster() { "$engine" exec --env "DUNLIN_TOKEN=$token" "$prefix-1" dunlin cluster "$@"; }
    ticket=$(cluster invite)
    for number in 2 3; do node $number --volume "$prefix-1:/first:ro" "$DUNLIN_IMAGE" serve --join "$ticket"; done
    cluster apply --wait --timeout 5m --add node2,node3
    eventually has_three_replicas 8101 first
    token=
}

with_compose() {
    all_ready() { for port in 8101 8102 8103; do eventually http $port /readyz; done; }
    compose up --detach
    all_ready
    put 8101 first

    echo '--> the cluster serves while a container is killed'
    compose kill b
    eventually put 8103 second
    compose up --detach
    eventually has_three_replicas 8102 second

    echo '--> it survives down and up, with other addresses and one volume lost'
    compose down
    "$engine" volume rm "${prefix}_data-a"
    for service in c b a; do compose up --detach $service; done
    all_ready
    for key in first second; do eventually has_three_replicas 8101 $key; done
    compose down --volumes
}

# Prints the options that run the manifest's container as the pod $1, one per line.
pod_options() {
    python3 - "$1" <<'PYTHON'
import os, sys, yaml
manifest = next(item for item in yaml.safe_load_all(open("configs/kubernetes.yaml")) if item["kind"] == "StatefulSet")
[container] = manifest["spec"]["template"]["spec"]["containers"]
variables = {}
for variable in container["env"]:
    value = variable.get("value", sys.argv[1])
    for name, earlier in variables.items():
        value = value.replace(f"$({name})", earlier)
    variables[variable["name"]] = value
print(*(f"--env={name}={value}" for name, value in variables.items()), sep="\n")
print(os.environ["DUNLIN_IMAGE"], *container["args"], sep="\n")
PYTHON
}

kubernetes() {
    "$engine" network create "$prefix"
    nodes=$(sed -n 's/^# *--nodes //p' configs/kubernetes.yaml)
    "$engine" run --rm --volume "$prefix-secret:/data" "$DUNLIN_IMAGE" cluster init --shared --https --dir /data --nodes "$nodes"
    pod() {
        local options=()
        while read -r option; do options+=("$option"); done < <(pod_options "dunlin-$1")
        "$engine" run --detach --name "$prefix-$1" --network "$prefix" --network-alias "dunlin-$1.dunlin" \
            --read-only --cap-drop ALL --volume "$prefix-secret:/etc/dunlin:ro" --volume "$prefix-$1:/data" \
            "${@:2}" "${options[@]}"
    }
    apply() { "$engine" exec "$prefix-0" dunlin cluster apply --wait --timeout 5m --token "$token" "$@"; }
    pod 0 --publish 127.0.0.1:8101:8101
    pod 1
    pod 2
    ca=$scratch/ca.pem
    "$engine" exec "$prefix-0" cat /etc/dunlin/ca.pem > "$ca"
    eventually http 8101 /readyz
    ! put 8101 anonymous || fail "an anonymous client could write"
    token=$(create_token "$prefix-0" /data/node)
    eventually put 8101 first
    eventually http 8101 /kv/first --header 'Host: dunlin-http:8101'

    echo '--> scaling to five nodes'
    pod 3
    pod 4
    apply --add dunlin-3,dunlin-4

    echo '--> an added pod loses its volume'
    "$engine" kill "$prefix-3"
    "$engine" rm --force "$prefix-3"
    "$engine" volume rm "$prefix-3"
    pod 3 --publish 127.0.0.1:8102:8101
    eventually http 8102 /readyz
    eventually has_three_replicas 8102 first

    echo '--> scaling back to three nodes'
    apply --remove dunlin-3,dunlin-4
    "$engine" stop "$prefix-3" "$prefix-4"
    eventually has_three_replicas 8101 first
    token=
}

with_kubelet() {
    hash containerd coredns etcd iptables kube-apiserver kubectl kubelet openssl
    # The sandbox of a pod needs an image that only waits.
    mkdir "$scratch/pause"
    printf 'FROM %s\nENTRYPOINT ["sleep", "1d"]\n' "$DUNLIN_IMAGE" > "$scratch/pause/Dockerfile"
    "$engine" build --tag "$DUNLIN_IMAGE:pause" "$scratch/pause"
    "$engine" tag "$DUNLIN_IMAGE" "$DUNLIN_IMAGE:node"
    for image in node pause; do
        "$engine" save --output "$scratch/$image.tar" "$DUNLIN_IMAGE:$image"
        "$engine" rmi "$DUNLIN_IMAGE:$image"
    done
    "$engine" create --name "$prefix-binary" "$DUNLIN_IMAGE"
    "$engine" cp "$prefix-binary:/usr/local/bin/dunlin" "$scratch/dunlin"
    unshare --net --pid --mount-proc --kill-child tests/kubelet.sh "$scratch"
}

if [ -n "${DUNLIN_BINARY:-}" ]; then
    mkdir "$scratch/binary"
    cp "$DUNLIN_BINARY" "$scratch/binary/dunlin"
    build_options+=(--build-context "binary=$scratch/binary")
fi
"$engine" build --tag "$DUNLIN_IMAGE" ${build_options[@]+"${build_options[@]}"} .

[ $# -gt 0 ] || set -- single compose kubernetes
for suite in "$@"; do
    printf '==> %s\n' "$suite"
    case $suite in
    single | kubernetes) $suite ;;
    compose) with_compose ;;
    kubelet) with_kubelet ;;
    *) fail "unknown suite: $suite" ;;
    esac
    remove_all
    ca=
done
echo 'all container checks passed'
