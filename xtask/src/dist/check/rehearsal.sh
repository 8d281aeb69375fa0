# The shell's side of rehearsal.rs. `rehearsal` is a directory with the file `block`.
shopt -s expand_aliases

# Runs the block with the options of an operator's shell, and sets `status`.
run_block() {
    local options
    options=$(shopt -po errexit nounset pipefail allexport || true)
    # A command substitution turns errexit off.
    [[ $- != *e* ]] || options+=$'\nset -e'
    set +eua +o pipefail
    . "$rehearsal/block" >"$rehearsal/output" 2>&1
    status=$?
    if { shopt -po errexit nounset pipefail allexport || true; } | grep -e -o; then
        echo "the block has changed the shell's options"
        exit 1
    fi
    eval "$options"
}

complain() {
    cat "$rehearsal/output"
    echo "$*"
    return 1
}

# Runs one command of the block, unless it is the first one that has not failed yet. A pipeline fails by its first command.
step() {
    if [ -n "${stepping-}" ] || [ -p /dev/stdin ]; then
        "$@"
        return
    fi
    local stepping=yes count=1
    while [ -e "$rehearsal/attempt/$1.$count" ]; do count=$((count + 1)); done
    : >"$rehearsal/attempt/$1.$count"
    if [ -e "$rehearsal/attempt/failed" ]; then
        echo "$*" >>"$rehearsal/attempt/later"
        return 1
    elif [ ! -e "$rehearsal/tried/$1.$count" ]; then
        : >"$rehearsal/tried/$1.$count"
        echo "$*" >"$rehearsal/attempt/failed"
        return 1
    fi
    "$@"
}

# Prints `stopped` if a step was made to fail, or `done` once every step has failed and the whole block has succeeded.
attempt() {
    local word failed
    rm -rf "$rehearsal/attempt"
    mkdir -p "$rehearsal/attempt" "$rehearsal/tried"
    for word in $(grep -oE '[a-z][a-z0-9-]+' "$rehearsal/block" | sort -u); do
        case $word:$(type -t "$word") in
        # The blocks branch on these.
        getent:* | grep:*) ;;
        # An operator takes more than a second to paste again.
        date:*) alias date='sleep 1; date' ;;
        cd:* | *:file | *:function) alias "$word=step $word" ;;
        esac
    done
    run_block
    unalias -a
    if [ ! -e "$rehearsal/attempt/failed" ]; then
        [ "$status" = 0 ] || complain "the block exits with $status"
        echo done
        return
    fi
    failed=$(cat "$rehearsal/attempt/failed")
    [ ! -e "$rehearsal/attempt/later" ] || complain "after a failure of '$failed', the block runs: $(cat "$rehearsal/attempt/later")"
    [ "$status" != 0 ] || complain "the block hides a failure of '$failed'"
    echo stopped
}

# again [REFUSAL]
again() {
    run_block
    if [ $# = 0 ]; then
        [ "$status" = 0 ] || complain "pasted again, the block exits with $status"
    elif [ "$status" = 0 ] || ! grep -qF "$1" "$rehearsal/output"; then
        complain "pasted again, the block must fail with '$1'"
    fi
}
