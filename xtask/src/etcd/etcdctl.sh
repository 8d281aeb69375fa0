#!/usr/bin/env bash
# Prints etcdctl commands with their output and exit code: etcdctl.sh SECTION...
#
# The output must be the same on d-engine and etcd, revisions included. Only what differs between two etcd clusters is masked.
# shellcheck disable=SC2016
set -u
cd "$TMPDIR" || exit

# Runs each line of its input. A line is a command of etcdctl, unless it begins with a function of this file.
each() {
    local line program
    while IFS= read -r line; do
        # `get` and `put` start their timeout before they read the environment, and a first login is slow on a busy machine.
        program="env -u ETCDCTL_COMMAND_TIMEOUT etcdctl --command-timeout=20s"
        if declare -F -- "${line%% *}" >/dev/null; then program=; fi
        echo "\$ $section: $line"
        eval "$program $line" >printed 2>&1 </dev/null
        echo "exit $?" >>printed
        mask <printed
    done
}

# Of the client's log, only gRPC's status codes stay.
mask() {
    sed -E -e '/^\{"level"/{/code = /!d; s/.*(code = \w+).*/\1/}' \
        -e 's/"(cluster_id|member_id|raft_term|lease)":[0-9]+/"\1":N/g' \
        -e 's/\b[0-9a-f]{16}\b/ID/g; s,^(mutex|office)/\w+,\1/ID,; s/remaining\([0-9]+s\)/remaining(N)/; s/took = .*/took/' \
        -e 's/(cluster|Member|from|to) +([0-9a-f]+|ID)\b/\1 ID/g'
}

# Compares, operations on success, operations on failure; `;` separates lines.
txn() {
    local list
    for list in "$1" "$2" "$3"; do printf '%s\n' "${list:+$list;}"; done | tr ';' '\n' | etcdctl txn "${@:4}"
}

# Waits until a file has this number of lines, for at most 10 seconds.
await() {
    local until=$((SECONDS + 10))
    while (($(wc -l <"$2") < $1 && SECONDS < until)); do sleep 0.05; done
}

# The first lines of a command that does not end by itself.
first() {
    : >lines
    etcdctl "${@:2}" >lines 2>&1 &
    await "$1" lines
    head -n "$1" lines
    kill $!
    wait $! 2>/dev/null || true
}

revision() { etcdctl get any -w fields | sed -n 's/^"Revision" : //p'; }
grant() { etcdctl lease grant "$1" | cut -d' ' -f2; }

keys() {
    each <<'END'
get a -w json
put a 1 -w json
put a 2 --prev-kv
put c 0
put b 3
put b/1 ''
put 'ü ñ' $'\xff\x01'
put a --ignore-value -w json
get a -w json
get a --endpoints 127.0.0.1:2479
get a --endpoints 127.0.0.1:2579
get a --consistency s
get 'ü ñ' --hex
get a c
get c a -w json
get b --prefix
get b --from-key --keys-only
get '' --prefix --limit 2 -w json
get a z --order DESCEND
get a z --sort-by VALUE
get a z --sort-by CREATE --order ASCEND --limit 2
get a z --sort-by MODIFY --order DESCEND --limit 2 -w json
get a z --sort-by VERSION --order DESCEND --limit 1
get a --rev 1
get a --rev 2 -w json
get a --rev -1
del none -w json
del b --prefix --prev-kv -w json
get a z --rev 6 --limit 3 -w json
compaction 3
get a --rev 3
get a --rev 2
get a --rev 1000
compaction 3
compaction 1000
compaction 5 --physical
put '' 1
get ''
del ''
put none --ignore-value
put none 1 --ignore-lease
put large < <(printf %1000000s)
get large | cksum
put large < <(printf %1600000s)
del '' --from-key -w json
END
}

# No write together with a read that fails: after that, the members of etcd 3.4 differ from each other.
transactions() {
    each <<'END'
txn '' '' '' -w json
txn 'create("t") = "0"' 'put t 1;put u 2;get t v' '' -w json
txn 'create("t") = "0"' 'put t 2' 'get t'
txn 'value("t") = "1";version("t") < "2"' 'del u;put t 3;get t v' '' -w json
txn 'mod("t") > "1000"' '' 'put u 4'
txn 'value("t") > "2"' 'get t' ''
txn 'value("none") != "1"' '' ''
txn '' 'put t 1;put t 2' ''
txn '' '' 'put t 1;del t'
txn '' 'put u 5;put t 1 --lease 1234' ''
txn '' 'get t --rev 1000' ''
txn '' "$(seq -s';' -f 'put many%g 1' 128)" '' | grep -c OK
txn '' "$(seq -s';' -f 'put many%g 1' 129)" ''
txn '' 'del many1 --prefix;del many --prefix' ''
get '' --prefix -w json
END
}

# Watches a revision that does not exist yet, which another node then writes.
watch_ahead() {
    local next=$(($(revision) + 1))
    (sleep 0.5 && etcdctl put ahead 1 --endpoints 127.0.0.1:2479 >/dev/null) &
    first 3 watch ahead --rev $next
}

watches() {
    from=$(($(revision) + 1))
    each <<'END'
put w/1 a
txn '' 'put w/2 b;put w/1 c' ''
del w/ --prefix
first 9 watch w/1 --rev $from
first 21 watch w/ --prefix --prev-kv --rev $from
first 6 watch w/2 w/3 --rev $from --endpoints 127.0.0.1:2579
first 1 watch w/ --prefix --rev $((from + 2)) -w json
watch_ahead
watch w/1 --rev 2
watch z a
END
}

expire() {
    local next=$(($(revision) + 1))
    etcdctl put brief 1 --lease "$(grant 3)"
    first 6 watch brief --rev $next
}

leases() {
    lease=$(grant 600)
    each <<'END'
lease list
put l/1 a --lease $lease
lease timetolive $lease --keys
put l/2 b --lease $lease
put l/2 c --ignore-lease
get l/ --prefix -w json
lease keep-alive --once $lease
first 1 lease keep-alive $lease --endpoints 127.0.0.1:2479
lease revoke $lease
get l/ --prefix -w json
lease timetolive $lease
lease keep-alive --once $lease
lease revoke $lease
put l/1 a --lease $lease
lease grant 1
lease grant 9000000001
expire
END
}

# A second client gets the lock or wins the election only when the first one ends.
contend() {
    local holder
    : >holder
    : >waiter
    etcdctl "$@" >holder &
    holder=$!
    await 1 holder
    etcdctl "$@" --endpoints 127.0.0.1:2479 >waiter &
    sleep 1
    echo "while held: $(cat waiter)"
    if [ "$1" = elect ]; then (first 2 elect --listen "$2"); fi
    kill $holder
    await 1 waiter
    kill $!
    wait
    cat holder waiter
}

locks() {
    each <<'END'
lock mutex echo held
lock mutex printenv ETCD_LOCK_REV
contend lock mutex
contend elect office proposal
get mutex p
END
}

follower() { etcdctl endpoint status --endpoints "$ENDPOINTS" | awk -F', ' '$5 == "false" { print $2; exit }'; }

cluster() {
    # etcd adds no member until its peers have been connected for 5 seconds.
    sleep 6
    each <<'END'
put a 1
member list | cut -d, -f2,4- | sort
endpoint health --cluster 2>&1 | sort
endpoint status --endpoints $ENDPOINTS | cut -d, -f5,6 | sort
endpoint status --cluster | cut -d, -f1 | sort
endpoint hashkv --endpoints $ENDPOINTS | cut -d, -f2 | uniq | wc -l
alarm list
alarm disarm
defrag
snapshot save saved.db
snapshot status saved.db >/dev/null
member remove 1234
member promote 1234
member update 1234 --peer-urls http://127.0.0.1:2680
member add fourth --peer-urls http://127.0.0.1:2480
move-leader 1234 --endpoints $ENDPOINTS
move-leader "$(follower)" --endpoints $ENDPOINTS
END
    # A call that meets the change of leader may fail.
    etcdctl endpoint health --endpoints "$ENDPOINTS" >/dev/null 2>&1
}

access() {
    each <<'END'
auth enable
user add root:secret
user add root:secret
user add ann:one
user get nobody
user delete nobody
role add app
role add app
role add ''
role get none
role grant-permission app readwrite app/ --prefix
role grant-permission app read a
role grant-permission none read a
role revoke-permission app other
role get app
user grant-role ann app
user grant-role ann none
user revoke-role root app
user get ann
user list
auth enable
role list --user root:secret
get a
get a --user ann:wrong
get a --user nobody:one
get a --user ann:one
put a 2 --user ann:one
put app/1 1 --user ann:one
get app/ --prefix --user ann:one --endpoints 127.0.0.1:2479
get '' --prefix --user ann:one
txn 'value("other") = "1"' 'get a' '' --user ann:one
first 3 watch app/1 --rev 2 --user ann:one
user add bob:two --user ann:one
auth disable --user ann:one
user delete root --user root:secret
user passwd ann --interactive=false --user root:secret <<<two
get a --user ann:one
role revoke-permission app a --user root:secret
get a --user ann:two
role delete app --user root:secret
user get ann --user root:secret
auth disable --user root:secret
user delete ann
get a -w json
END
}

# Starts a server that requires client certificates: d-engine with a secret, or etcd with one self-signed certificate for both sides.
serve_secured() {
    if [ "$SERVER" = etcd ]; then
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd -addext subjectAltName=IP:127.0.0.1 -out client.pem -keyout client.key
        cp client.pem nodes-ca.pem
        "$PROGRAM" --data-dir secured --listen-peer-urls http://127.0.0.1:2780 \
            --listen-client-urls "https://$1" --advertise-client-urls "https://$1" \
            --cert-file client.pem --key-file client.key --client-cert-auth --trusted-ca-file nodes-ca.pem &
    else
        "$PROGRAM" certs secret secret
        "$PROGRAM" certs client . --secret-file secret
        "$PROGRAM" serve --data secured --listen 127.0.0.1:2780 --etcd-listen "$1" --secret-file secret &
    fi
}

# Only the exit code: d-engine explains a refusal, whereas etcd drops the connection and etcdctl retries until its timeout.
quietly() { env -u ETCDCTL_COMMAND_TIMEOUT etcdctl --command-timeout=3s "$@" >/dev/null 2>&1; }

# shellcheck disable=SC2086
certificates() {
    local address=127.0.0.1:2779
    local tls="--endpoints https://$address --cacert nodes-ca.pem" certificate="--cert client.pem --key client.key"
    serve_secured $address >../secured.log 2>&1
    etcdctl endpoint health $tls $certificate >>../secured.log 2>&1
    each <<'END'
put a 1 $tls $certificate
quietly put a 2 $tls
quietly put a 3 --endpoints http://$address
get a $tls $certificate
END
}

for section in "$@"; do "$section"; done
