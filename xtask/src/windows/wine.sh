#!/bin/sh
# Runs a Windows program with the Wine of another Debian release: wine.sh ROOT PROGRAM [ARGUMENT...]
#
# Private namespaces put that release at /usr and /etc, leave only loopback, and end Wine's background processes with the program.
set -eu

# Runs in different namespaces cannot share a prefix, so they take turns.
[ $$ = 1 ] || exec flock "$1" unshare --mount --net --pid --mount-proc --kill-child sh "$0" "$@"
root=$1
shift
ip link set lo up
mount --bind "$root/etc" /etc
mount --bind "$root/usr" /usr
# Debian's Wine aborts if this is set.
unset TMPDIR
export PATH=/usr/bin LC_ALL=C.UTF-8 WINEPREFIX="$root/prefix" WINEDEBUG=-all
# Without this, Wine offers to download .NET and a browser engine, and adds entries to the desktop's menus.
export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
# The registry of a new prefix is saved only when the server exits.
[ -f "$WINEPREFIX/system.reg" ] || { wine wineboot --init && wineserver --wait; }
wine "$@" || exit
