#!/usr/bin/env bash
# Starts three nodes, then runs a command: cluster.sh etcd|d-engine PROGRAM LOGS COMMAND...
#
# This is the first process of new namespaces, so the nodes end with it.
set -euo pipefail

if [ $$ != 1 ]; then
    echo "this needs its own namespaces, which cargo xtask etcd makes" >&2
    exit 2
fi
server=$1 program=$2 logs=$3
shift 3

ip link set lo up
export TMPDIR=$logs/data ETCDCTL_API=3 ENDPOINTS=127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579
export SERVER=$server PROGRAM=$program
mkdir "$TMPDIR"
# In memory, so that a slow disk fails no test. On ramfs etcd cannot reserve its 128 MB for each node.
mount -t "$([ "$server" = etcd ] && echo ramfs || echo tmpfs)" data "$TMPDIR"

# The Python suites expect the names pifpaf0 to pifpaf2, and pause nodes that they find by `--name` in the command line.
node() {
    local name=pifpaf$1 clients=127.0.0.1:$((2379 + 100 * $1)) peers=127.0.0.1:$((2380 + 100 * $1))
    if [ "$server" = etcd ]; then
        exec "$program" --name "$name" --data-dir "$TMPDIR/$name" --bcrypt-cost 4 --auth-token-ttl "$TOKEN_TTL" \
            --listen-client-urls "http://$clients" --advertise-client-urls "http://$clients" \
            --listen-peer-urls "http://$peers" --initial-advertise-peer-urls "http://$peers" \
            --initial-cluster pifpaf0=http://127.0.0.1:2380,pifpaf1=http://127.0.0.1:2480,pifpaf2=http://127.0.0.1:2580
    fi
    # With etcd's election timeouts.
    exec -a "d-engine --name $name" "$program" serve --id $(($1 + 1)) --data "$TMPDIR/$name" --listen "$peers" \
        --peers 1=127.0.0.1:2380,2=127.0.0.1:2480,3=127.0.0.1:2580 \
        --set raft.election_timeout_min_ms=1000 --set raft.election_timeout_max_ms=2000 \
        --etcd-listen "$clients"
}

for number in 0 1 2; do
    node $number >"$logs/node$number.log" 2>&1 &
done
sleep 1
until etcdctl --endpoints "$ENDPOINTS" endpoint health >"$logs/health.log" 2>&1; do
    if ((SECONDS > 60 || $(jobs -rp | wc -l) < 3)); then
        echo "the nodes of $server did not start"
        tail "$logs"/node?.log "$logs/health.log"
        exit 1
    fi
    sleep 0.5
done
# The default of 2 seconds to connect includes the check of a password, which takes longer on a busy machine.
ETCDCTL_DIAL_TIMEOUT=20s ETCDCTL_COMMAND_TIMEOUT=20s "$@"
