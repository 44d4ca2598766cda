#!/usr/bin/env bash
# Restores a snapshot of a real etcd with coffer, and compares all that can be asked for.
#
#   scripts/from_etcd.sh
#
# COFFER_BIN     the server (default target/ci/coffer)
#
#   etcd: keys, txns, deletes, a compaction, leases, users > etcdctl snapshot save > status by etcdutl and by coffer
#       > coffer snapshot restore > start > each kept revision, each event, leases, users and roles are the same
#
# Needs what scripts/peers.sh etcd and scripts/peers.sh probe build. Uses free ports of 127.0.0.1.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
bin=$(realpath "${COFFER_BIN:-$here/../target/ci/coffer}")

say() { printf 'from etcd: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

[ -x "$bin" ] || die "no server at $bin; build it or set COFFER_BIN"
etcd_bin=$("$here/peers.sh" etcd | tail -n 1)
probe=$("$here/peers.sh" probe | tail -n 1)/probe
work=$(mktemp -d "${TMPDIR:-/var/tmp}/coffer-from-etcd.XXXXXX")
mapfile -t ports < <("$probe" ports 4)
cd "$work"
server=0

end() {
    [ "$server" != 0 ] || return 0
    kill -TERM "$server" 2>/dev/null || true
    wait "$server" 2>/dev/null || true
    server=0
}

clean_up() {
    trap - EXIT
    end
    cd /
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# start PROGRAM DIRECTORY CLIENT_PORT PEER_PORT
start() {
    "$1" --data-dir "$2" --name m1 --initial-cluster "m1=http://127.0.0.1:$4" \
        --initial-advertise-peer-urls "http://127.0.0.1:$4" --listen-peer-urls "http://127.0.0.1:$4" \
        --listen-client-urls "http://127.0.0.1:$3" --advertise-client-urls "http://127.0.0.1:$3" >"$2.log" 2>&1 &
    server=$!
    export ETCDCTL_ENDPOINTS=http://127.0.0.1:$3
    # once users are on, whoever asks is one
    for _ in {1..300}; do
        ! ctl get x >/dev/null 2>&1 && ! ETCDCTL_USER=root:secret ctl get x >/dev/null 2>&1 || return 0
        sleep 0.1
    done
    tail -n 20 "$2.log" >&2
    die "the member on $2 does not serve"
}

ctl() { "$etcd_bin/etcdctl" "$@"; }
field() { sed -nE "s/.*\"$1\":\"?([0-9]+).*/\1/p"; }

fill() {
    for round in {1..6}; do
        {
            echo
            for key in {1..60}; do printf 'put k/%03d "%0128d"\n' "$((key * round % 97))" "$((key * round))"; done
            printf 'del gone/%s\n\n\n' "$round"
        } | ctl txn >/dev/null
        ctl put "gone/$round" there >/dev/null
        ctl put often "$round" >/dev/null
        ctl del k/0 --prefix >/dev/null
    done
    head -c 400000 /dev/zero | tr '\0' x | ctl put large >/dev/null
    lease=$(ctl lease grant 3600 | awk '{ print $2 }')
    ctl put --lease="$lease" leased 1 >/dev/null
    ctl put --lease="$lease" leased 2 >/dev/null
    short=$(ctl lease grant 600 | awk '{ print $2 }')
    ctl put --lease="$short" revoked 1 >/dev/null
    ctl lease revoke "$short" >/dev/null
}

users() {
    ctl user add root:secret >/dev/null
    ctl user grant-role root root >/dev/null
    ctl role add reader >/dev/null
    ctl role grant-permission reader read k/ --prefix >/dev/null
    ctl role grant-permission reader readwrite often >/dev/null
    ctl user add guest:word >/dev/null
    ctl user add nobody --no-password >/dev/null
    ctl user grant-role guest reader >/dev/null
    ctl auth enable >/dev/null
}

# All that can be asked for, without who answered.
contents() {
    export ETCDCTL_USER=root:secret
    local revision
    for revision in $(seq "$compacted" "$last"); do
        echo "revision $revision"
        ctl get '' --prefix --rev "$revision" -w json | sed 's/"header":{[^}]*},*//'
    done
    ctl get '' --prefix -w json | field revision
    ctl lease list | sort
    ctl lease timetolive "$lease" --keys | sed 's/remaining([0-9]*s)//'
    ctl user list
    ctl role list
    ctl role get reader
    for user in root guest nobody; do ctl user get "$user"; done
    ETCDCTL_USER=guest:word ctl get k/ --prefix --keys-only
    ETCDCTL_USER=guest:word ctl get large 2>&1 | grep -o 'permission denied' || true
    ETCDCTL_USER=guest:wrong ctl get often 2>&1 | grep -o 'invalid user.*' || true
    # a watch from the oldest revision on; it ends with the time
    timeout 3 "$etcd_bin/etcdctl" watch '' --prefix --rev "$compacted" -w json | sed 's/"Header":{[^}]*},*//' |
        grep -o '"Events":.*' | tr -d '\n' | sed 's/\]}*"Events":\[/,/g' || true
    unset ETCDCTL_USER
}

start "$etcd_bin/etcd" etcd "${ports[0]}" "${ports[1]}"
fill
compacted=$(($(ctl get often -w json | field revision) - 12))
ctl compact "$compacted" >/dev/null
fill
last=$(ctl get often -w json | field revision)
users
contents >etcd.contents
ETCDCTL_USER=root:secret ctl snapshot save etcd.db >/dev/null 2>save.log || { cat save.log >&2; die "etcdctl snapshot save failed"; }
end

for form in json simple; do
    "$etcd_bin/etcdutl" snapshot status etcd.db -w "$form" >etcdutl.status
    "$bin" snapshot status etcd.db -w "$form" >status || die "the snapshot has no status"
    cmp etcdutl.status status || die "etcdutl says $(cat etcdutl.status), coffer $(cat status)"
done
say "snapshot of $(stat -c %s etcd.db) bytes, compacted at $compacted, last revision $last"

"$bin" snapshot restore etcd.db --data-dir coffer --name m1 --initial-cluster "m1=http://127.0.0.1:${ports[3]}" \
    --initial-advertise-peer-urls "http://127.0.0.1:${ports[3]}" 2>restore.log || { cat restore.log >&2; die "restore failed"; }
"$bin" check coffer >report || { cat report >&2; die "the check failed"; }
start "$bin" coffer "${ports[2]}" "${ports[3]}"
contents >coffer.contents
cmp -s etcd.contents coffer.contents || { diff etcd.contents coffer.contents | cut -c1-300 | head -n 20 >&2; die "the contents differ"; }
ETCDCTL_USER=root:secret ctl put after restore -w json | grep -q "\"revision\":$((last + 1))" || die "the next revision is not $((last + 1))"
say "restored, $(wc -c <coffer.contents) bytes of answers compared"
