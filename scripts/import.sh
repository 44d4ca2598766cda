#!/usr/bin/env bash
# How long the import of a large data directory of etcd takes, and its export, and how much memory beside the page cache.
#
#   scripts/import.sh [--keys 10000000] [--value-bytes 600] [--most] [--compact] [--data DIR]
#
# A real etcd is given the keys in no order, deletes a sixteenth of them (--most: all but that), compacts if that is asked for, and is
# killed. --data names a directory that this script filled before, or is to fill and leave there.
# Five times the size must be free under ${TMPDIR:-/var/tmp}. COFFER_BIN names the binary; else it is built.
set -euo pipefail
cd "$(dirname "$0")/.."

keys=10000000 value_bytes=600 deleted_below=1 compact= data=
while (($#)); do
    case $1 in
        --keys) keys=$2 ;;
        --value-bytes) value_bytes=$2 ;;
        --compact) compact=1 && shift && continue ;;
        --most) deleted_below=f && shift && continue ;;
        --data) data=$2 ;;
        *) echo "import: unknown option $1" >&2 && exit 2 ;;
    esac
    shift 2
done
[[ -n ${COFFER_BIN:-} ]] || cargo build --release -p coffer-server
bin=${COFFER_BIN:-${CARGO_TARGET_DIR:-$PWD/target}/release/coffer}
PATH=$(scripts/peers.sh etcd | tail -n 1):$(scripts/peers.sh probe | tail -n 1):$PATH
work=$(mktemp -d "${TMPDIR:-/var/tmp}/coffer-import.XXXXXX")
data=${data:-$work/etcd}
trap 'jobs -pr | xargs -r kill -9; rm -rf "$work"' EXIT

if [[ ! -d $data ]]; then
    mapfile -t ports < <(probe ports 2)
    address=127.0.0.1:${ports[0]}
    etcd --data-dir "$data" --listen-client-urls "http://$address" --advertise-client-urls "http://$address" --unsafe-no-fsync \
        --listen-peer-urls "http://127.0.0.1:${ports[1]}" --quota-backend-bytes 100000000000 --snapshot-count 500 \
        --snapshot-catchup-entries 100 --compaction-batch-limit 100000 --heartbeat-interval 500 --election-timeout 20000 >"$work/log" 2>&1 &
    probe ready "$address" $!
    probe fill "$address" "$keys" "$value_bytes"
    ctl() { etcdctl --endpoints "$address" --command-timeout 20m "$@"; }
    revision=$(ctl del --range /registry/0 "/registry/$deleted_below" -w fields | sed -n 's/^"Revision" : //p')
    [[ -z $compact ]] || ctl compact --physical "$revision"
    kill -9 $!
    wait $! 2>/dev/null || true
fi

# measure COMMAND ARGUMENT ...: of coffer
measure() {
    local begun=$SECONDS most=0 now ticks=0
    "$bin" "$@" &
    while now=$(awk '/^RssAnon/ { print $2 }' "/proc/$!/status" 2>/dev/null) && [[ -n $now ]]; do
        most=$((now > most ? now : most))
        ticks=$(awk '{ print $14 + $15 }' "/proc/$!/stat" 2>/dev/null || echo "$ticks")
        sleep 0.2
    done
    wait $!
    echo "$1: $((SECONDS - begun)) s, $((ticks / $(getconf CLK_TCK))) s of CPU, $((most / 1024)) MiB of memory"
}

sync "$data/member/snap/db"
dd if="$data/member/snap/db" iflag=nocache count=0 status=none
echo "etcd's database has $(stat -c %s "$data/member/snap/db") bytes"
measure import "$data" --data-dir "$work/coffer"
echo "coffer's page file has $(stat -c %s "$work/coffer/pages") bytes"
measure export "$work/coffer" --data-dir "$work/back"
