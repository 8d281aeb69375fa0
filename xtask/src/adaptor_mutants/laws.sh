#!/bin/bash
# Cargo's runner for a mutant's tests: runs the quickest laws first, and stops at the first failure.
# The first run, on the unchanged adaptor, measures the laws and writes their order to the file `order`.
set -euo pipefail
# A mutant may allocate, write or compute without end. Unlike a timeout, a limit on CPU time does not depend on the load.
ulimit -d 4000000 -f 4000000
export RUST_BACKTRACE=0

# No law relies on the durability of this directory: they trace system calls, or mount their own file system.
free_kib=$(df --output=avail /dev/shm | tail -1) || free_kib=0
((free_kib < 6000000)) || export TMPDIR=/dev/shm
scratch=$(mktemp -d)
export TMPDIR=$scratch
clean_up() {
    findmnt -rno TARGET | grep "^$scratch/" | xargs -r umount --lazy || true
    rm -rf --one-file-system "$scratch"
}
trap clean_up EXIT

program=$1
check() { timeout 900 "$program" --exact --quiet "$1" </dev/null; }

if [[ -e order ]]; then
    while read -r seconds law; do
        (ulimit -t $((10 + 5 * ${seconds%[.,]*})) && check "$law") || { echo "caught by $law with status $?" && exit 1; }
    done <order
else
    TIMEFORMAT='%U %S'
    for law in $("$program" --list | sed -n '/_laws::/s/: test$//p'); do
        { time check "$law" 2>&1; } 2>"$scratch/time"
        awk -v law="$law" '{ printf "%.3f %s\n", $1 + $2, law }' "$scratch/time" >>"$scratch/times"
    done
    sort -n "$scratch/times" >order
fi
