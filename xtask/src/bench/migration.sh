#!/usr/bin/env bash
# Measures the outage of a move from three etcd nodes to three d-engine nodes: from the start of `etcdctl snapshot save` to the first
# acknowledged write. Each round also checks that every node has etcd's keys, values, revisions and versions.
set -euo pipefail
export LC_ALL=C

if (($# < 2)) || [[ ! "${3:-1} ${4:-1}" =~ ^[1-9][0-9]*\ [1-9][0-9]*$ ]]; then
    echo "usage: cargo xtask bench migration [KEYS [ROUNDS]], or migration.sh D_ENGINE DIR [KEYS [ROUNDS]]" >&2
    [ "${3:-}" = --help ]
    exit
fi
binary=$(realpath "$1") keys=${3:-100000} rounds=${4:-5}

# In new namespaces, fixed ports cannot reach another etcd, and no server outlives the script.
if [ -z "${MIGRATION_IN_NAMESPACES:-}" ]; then
    hash etcd etcdctl curl ip || { echo "this requires etcd, curl and iproute2; for etcd, run .ci/install etcd" >&2 && exit 1; }
    scratch=$(mktemp -d -p "$2")
    trap 'rm -rf "$scratch"' EXIT
    unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
        env -i PATH="$PATH" MIGRATION_IN_NAMESPACES=1 bash "$0" "$binary" "$scratch" "$keys" "$rounds"
    exit
fi
cd "$2"
ip link set lo up
export ETCDCTL_COMMAND_TIMEOUT=5m
members=1=127.0.0.1:9081,2=127.0.0.2:9081,3=127.0.0.3:9081

# Polls with curl, because etcdctl waits a second before it reconnects.
wait_for() {
    local deadline=$((SECONDS + 300))
    until curl -qfs --max-time 10 -o /dev/null "$@"; do
        ((SECONDS < deadline)) || { tail ./*.log >&2 && exit 1; }
        sleep 0.02
    done
}

quietly() {
    "$@" >command.log 2>&1 || { cat command.log >&2 && exit 1; }
}

digest() {
    etcdctl --endpoints "$1" get --prefix /keys/ -w json | grep -o "\"kvs\":.*\"count\":$keys}" | sha256sum
}

for id in 1 2 3; do
    url=http://127.0.0.$id
    etcd --name $id --max-txn-ops 1000 --listen-client-urls $url:2379 --advertise-client-urls $url:2379 \
        --listen-peer-urls $url:2380 --initial-advertise-peer-urls $url:2380 \
        --initial-cluster 1=http://127.0.0.1:2380,2=http://127.0.0.2:2380,3=http://127.0.0.3:2380 >etcd-$id.log 2>&1 &
done
wait_for http://127.0.0.1:2379/health
head -c $((keys * 192)) /dev/urandom | base64 -w 256 | awk '{ printf "put /keys/%08d %s\n", NR, $0 }' |
    split -l 1000 --filter '{ echo; cat; echo; echo; } | etcdctl txn >/dev/null'
expected=$(digest 127.0.0.1:2379)

echo "$(etcd --version | sed -n 1p); $keys keys with 256-byte values"
printf '| Snapshot | Save | Three restores | Start and first write | Outage |\n|--:|--:|--:|--:|--:|\n'
for _ in $(seq "$rounds"); do
    times=("$EPOCHREALTIME") nodes=()
    quietly etcdctl snapshot save etcd.db
    times+=("$EPOCHREALTIME")
    for id in 1 2 3; do
        quietly "$binary" snapshot restore - --dir n$id --node-id $id --members $members <etcd.db
    done
    times+=("$EPOCHREALTIME")
    for id in 1 2 3; do
        "$binary" serve --data n$id --id $id --listen 127.0.0.$id:9081 --etcd-listen 127.0.0.$id:3379 >node-$id.log 2>&1 &
        nodes+=($!)
    done
    wait_for http://127.0.0.1:3379/v3/kv/put -d '{"key": "bW92ZWQ="}'
    echo "$(stat -c %s etcd.db) ${times[*]} $EPOCHREALTIME" |
        awk '{ printf "| %.0f MiB | %.2f s | %.2f s | %.2f s | %.2f s |\n", $1 / 2^20, $3 - $2, $4 - $3, $5 - $4, $5 - $2 }'

    for id in 1 2 3; do
        [ "$(digest 127.0.0.$id:3379)" = "$expected" ] || { echo "node $id differs from etcd" >&2 && exit 1; }
    done
    kill "${nodes[@]}"
    wait "${nodes[@]}"
    rm -r n1 n2 n3 etcd.db
done
