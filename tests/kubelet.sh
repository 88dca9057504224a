#!/usr/bin/env bash
# Runs configs/kubernetes.yaml on a temporary Kubernetes cluster with one kubelet. `tests/containers.sh kubelet` starts
# this script in new network, mount and PID namespaces, so the cluster ends with it.
#
# Usage: tests/kubelet.sh DIRECTORY     (with node.tar, pause.tar and the program dunlin)
set -euo pipefail
[ $$ = 1 ] || { echo "run tests/containers.sh kubelet instead" >&2; exit 2; }
manifest=$PWD/configs/kubernetes.yaml
cd "$1"
host=10.200.0.1
export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache no_proxy='*' NO_PROXY='*'

fail() { echo "FAILED: $*" >&2; exit 1; }
finish() {
    [ $? != 0 ] || return 0
    tail --lines 5 ./*.log /var/log/pods/*/*/*.log || true
    kubectl get events,pods
} >&2
trap finish EXIT

# Runs a command until it succeeds, for at most three minutes.
eventually() {
    local deadline=$((SECONDS + 180))
    until "$@" > attempt.log 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$*"
        sleep 2
    done
}

start() { "$@" > "$1.log" 2>&1 & }

isolate() {
    for directory in /run /var/lib /var/log; do mount --types tmpfs tmpfs $directory; done
    # The kubelet would change these settings of the whole machine, so it gets copies.
    for setting in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
        cat "$setting" > "/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "$setting"
    done
    mount --make-rshared /
    ip link set lo up
    ip link add host0 up type bridge
    ip address add $host/24 dev host0
    ip route add default dev host0
}

start_control_plane() {
    openssl genrsa -out accounts.pem 2048
    echo 'secret,admin,admin,system:masters' > tokens.csv
    cat > kubeconfig <<EOF
clusters: [{name: test, cluster: {server: "https://$host:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: secret}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
EOF
    start etcd --data-dir /var/lib/etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $host --token-auth-file tokens.csv \
        --service-account-key-file accounts.pem --service-account-signing-key-file accounts.pem \
        --service-account-issuer https://test --service-cluster-ip-range 10.201.0.0/24 \
        --kubelet-preferred-address-types InternalIP
    eventually kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --flex-volume-plugin-dir /run/plugins
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false
    # The times are those that kubeadm configures.
    printf '.:53 {\nbind %s\nkubernetes cluster.local {\nkubeconfig kubeconfig test\nttl 30\n}\ncache 30\n}\n' $host > Corefile
    start coredns
}

start_machine() {
    mkdir cni
    echo '{"cniVersion": "0.4.0", "name": "pods", "type": "ptp",
        "ipam": {"type": "host-local", "subnet": "10.202.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}' > cni/pods.conf
    cat > containerd.toml <<EOF
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$DUNLIN_IMAGE:pause"
restrict_oom_score_adj = true
cni = {bin_dir = "${CNI_PATH:-/usr/lib/cni}", conf_dir = "$PWD/cni"}
EOF
    cat > kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
oomScoreAdj: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$host]
clusterDomain: cluster.local
resolvConf: ""
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
volumePluginDir: /run/plugins
EOF
    start containerd --config containerd.toml
    for image in node pause; do eventually ctr --namespace k8s.io images import $image.tar; done
    start kubelet --config kubelet.yaml --kubeconfig kubeconfig --hostname-override machine --node-ip $host
    start kube-proxy --kubeconfig kubeconfig --hostname-override machine --conntrack-max-per-core 0
    for number in 1 2 3 4 5; do
        mkdir volume-$number
        cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volume-$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
EOF
    done | kubectl create --filename -
}

address() { kubectl get pod "$1" --output 'jsonpath={.status.podIP}'; }
is_ready() { kubectl wait --for condition=Ready --timeout 20s pod "$@"; }
# http ADDRESS PATH [CURL OPTIONS]
http() {
    curl --fail-with-body --silent --show-error --max-time 10 --connect-to "::$1:" \
        ${token:+--header "Authorization: Bearer $token"} --cacert cluster/ca.pem "${@:3}" "https://dunlin-http:8101$2"
}
put() { http "$service" "/kv/$1" --request PUT --data "$1"; }
# Succeeds if the pod $1 reads the key $2 from three replicas.
has_three_replicas() {
    [ "$(http "$(address "$1")" "/kv/$2?r=all&sloppy=false" --dump-header headers)" = "$2" ] &&
        grep --quiet --ignore-case '^dunlin-acks: 3/3' headers
}
apply() { kubectl exec dunlin-0 -- dunlin cluster apply --wait --timeout 5m --token "$token" "$@"; }
step() {
    echo "--> $1 (at $SECONDS s)"
    restarts=$(kubectl get pods --output 'jsonpath={..restartCount}')
    [[ $restarts != *[1-9]* ]] || fail "a container has exited or failed a probe"
}

isolate
start_control_plane
start_machine

step 'three pods form a cluster'
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
./dunlin cluster init --shared --https --dir cluster --partitions 32 --nodes "$(sed -n 's/^# *--nodes //p' "$manifest")"
./dunlin certs http --dir cluster --node new --hosts dunlin-http,127.0.0.1
mv cluster/new/* cluster/
kubectl create secret generic dunlin --from-file=cluster
# All pods must fit on one small machine.
sed -e "s|image: dunlin|image: $DUNLIN_IMAGE:node|" -e 's|topologyKey: .*|topologyKey: unused|' \
    -e 's|cpu: "1"|cpu: 400m|' "$manifest" | kubectl apply --filename -
service=$(kubectl get service dunlin-http --output 'jsonpath={.spec.clusterIP}')
eventually is_ready dunlin-{0,1,2}
eventually http "$service" /readyz
! put anonymous || fail "an anonymous client could write"
own=$(kubectl exec dunlin-0 -- cat /data/node/admin-token)
token=$(kubectl exec dunlin-0 -- dunlin token create --role admin --token "$own")
put first

step 'a deleted pod returns with a new address'
before=$(address dunlin-1)
kubectl delete pod dunlin-1
put second
eventually is_ready dunlin-1
[ "$(address dunlin-1)" != "$before" ] || fail "the address did not change"
for pod in dunlin-{0,1,2}; do eventually has_three_replicas $pod second; done

step 'no write fails during a rolling restart'
kubectl rollout restart statefulset dunlin
kubectl rollout status statefulset dunlin --timeout 5m &
rollout=$!
writes=0
while kill -0 $rollout 2> /dev/null; do
    put rolling-$((++writes))
    sleep 0.2
done
wait $rollout
echo "$writes writes succeeded"

step 'all pods get new addresses at once'
kubectl delete pod dunlin-{0,1,2}
eventually is_ready dunlin-{0,1,2}
eventually has_three_replicas dunlin-0 first

step 'a pod loses its volume'
kubectl delete persistentvolumeclaim/data-dunlin-2 pod/dunlin-2
eventually is_ready dunlin-2
eventually has_three_replicas dunlin-2 first

step 'scaling to four nodes'
kubectl scale statefulset dunlin --replicas 4
apply --add dunlin-3
eventually has_three_replicas dunlin-3 first

step 'scaling back to three nodes'
apply --remove dunlin-3
kubectl scale statefulset dunlin --replicas 3
for key in first second rolling-$writes; do eventually has_three_replicas dunlin-0 $key; done
kubectl delete statefulset dunlin --cascade=foreground
