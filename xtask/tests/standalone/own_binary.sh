# Runs every command that opens a data directory with the template's binary. Each line fails the script unless it holds.
engine="$CARGO_TARGET_DIR/debug/my-engine"
node=
trap '[ -z "$node" ] || kill -9 "$node"' EXIT
set -x

serve() {
    : >serve.log
    "$engine" serve --data "$1" --listen 127.0.0.1:0 >>serve.log 2>&1 &
    node=$!
    polls=0
    until grep -q "leads in term" serve.log; do
        polls=$((polls + 1))
        kill -0 "$node" && [ "$polls" -lt 1200 ] || { cat serve.log; exit 1; }
        sleep 0.1
    done
    address=$(sed -n 's/.*listens on \([^,]*\),.*/\1/p' serve.log)
}
stop() {
    kill "-$1" "$node"
    wait "$node" || [ "$1" = KILL ]
    node=
}
has_the_key() {
    serve "$1"
    [ "$("$engine" get colour --endpoints "$address")" = blue ]
    stop TERM
    [ "$(cat "$1/ENGINE")" = "$2" ]
}

serve n1
"$engine" put colour blue --endpoints "$address"
"$engine" log check n1 2>&1 | grep "in use by a running node"
stop KILL
has_the_key n1 my-store

"$engine" log check n1 | grep "no corruption found"
"$engine" log inspect n1/log | grep MY-STORE
"$engine" serve --check --data n1 --listen 127.0.0.1:0 | grep "(my-store)"
"$engine" serve --data n1 --listen 127.0.0.1:0 --engine file 2>&1 | grep "try: my-engine serve --engine my-store"
"$engine" doctor --data n1 --set node.listen=127.0.0.1:0 --set storage.engine=file --endpoints "$address" 2>&1 | grep my-store

"$engine" snapshot save archive --dir n1
"$engine" snapshot restore archive --dir restored --node-id 1 --members "1=$address"
has_the_key restored my-store
"$engine" recover --force-new-cluster n1 --yes
has_the_key n1 my-store

echo damage >n1/log/map
"$engine" log check n1 2>&1 | grep "is corrupt"
