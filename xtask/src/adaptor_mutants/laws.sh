#!/bin/bash
# Cargo's runner for a mutant's tests: runs the quickest laws first, and stops at the first failure.
set -euo pipefail
# A mutant may allocate or write without end.
ulimit -d 4000000 -f 4000000
laws=$("$1" --list | sed -n '/_laws::/s/: test$//p')
slow='sizes_|concurrent_|_histories|write_or_sync|poisons|crash|damage|kill_|power_|synced|copies_|torn|unreadable|what_open|full_disk'
{
    grep -Ev "$slow" <<<"$laws"
    for pattern in _histories sizes_; do grep "$pattern" <<<"$laws" || true; done
    grep -E "$slow" <<<"$laws" | grep -Ev '_histories|sizes_' | sort -r -t: -k3
} | xargs -n1 -P3 sh -c 'timeout 180 "$0" --exact --quiet "$1" || exit 255' "$1"
