#!/usr/bin/env bash
# Moves data between a real etcd and coffer in every way there is, and compares all that can be asked for.
#
#   scripts/moving.sh [PART ...]     snapshots, directories, members, live; by default all
#
# COFFER_BIN     the server (default target/ci/coffer)
# ETCD_BIN       another etcd than 3.7.3, such as those of scripts/peers.sh old; for directories and members
#
# Needs what scripts/peers.sh etcd and scripts/peers.sh probe build. Uses free ports of 127.0.0.1.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
bin=$(realpath "${COFFER_BIN:-$here/../target/ci/coffer}")

say() { printf 'moving: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

[ -x "$bin" ] || die "no server at $bin; build it or set COFFER_BIN"
etcd_bin=$("$here/peers.sh" etcd | tail -n 1)
probe=$("$here/peers.sh" probe | tail -n 1)/probe
work=$(mktemp -d "${TMPDIR:-/var/tmp}/coffer-moving.XXXXXX")
etcd=$(realpath "${ETCD_BIN:-$etcd_bin/etcd}")
mapfile -t ports < <("$probe" ports 6)
declare -A pids=()

# end SIGNAL MEMBER ...
end() {
    local signal=$1 member
    shift
    for member; do kill "-$signal" "${pids[$member]}" || true; done
    for member; do
        wait "${pids[$member]}" || true
        unset "pids[$member]"
    done
} 2>/dev/null

clean_up() {
    trap - EXIT
    end KILL "${!pids[@]}"
    cd /
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

client_url() { echo "http://127.0.0.1:${ports[$1]}"; }
peer_url() { echo "http://127.0.0.1:${ports[$1 + 3]}"; }
# The flags that say who member 0, 1 or 2 is: one of $cluster, or alone.
who() { echo "--name m$1 --initial-advertise-peer-urls $(peer_url "$1") --initial-cluster ${cluster:-m$1=$(peer_url "$1")}"; }

# launch PROGRAM MEMBER DIRECTORY [FLAG ...]
launch() {
    : >"m$2.log"
    # shellcheck disable=SC2046
    env -u ETCD_BIN "$1" --data-dir "$3" $(who "$2") --listen-peer-urls "$(peer_url "$2")" --listen-client-urls "$(client_url "$2")" \
        --advertise-client-urls "$(client_url "$2")" --bcrypt-cost 4 "${@:4}" >"m$2.log" 2>&1 &
    pids[$2]=$!
}

# soon LOG COMMAND ...: until it succeeds
soon() {
    local until=$((SECONDS + 90))
    until "${@:2}" >/dev/null 2>&1; do
        ((SECONDS < until)) || { tail -n 20 "$1" | cut -c1-500 >&2; die "waited in vain for: ${*:2}"; }
        sleep 0.1
    done
}

# Waits until a member serves; it is the one that is asked from now on.
ask() {
    ETCDCTL_ENDPOINTS=$(client_url "$1")
    export ETCDCTL_ENDPOINTS
    soon "m$1.log" ctl --command-timeout=1s get x
}

start() { launch "$@" && ask "$2"; }
quietly() { "$@" >said 2>&1 || { cat said >&2; die "failed: $*"; }; }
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
    export ETCDCTL_USER=root:secret
}

# All that can be asked for, without who answered.
contents() {
    local revision
    for revision in $(seq "$compacted" 3 "$last") "$last"; do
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
    ctl alarm list
    ctl get often --rev "$((compacted - 1))" 2>&1 | grep -o 'has been compacted' | uniq || true
    : >events
    "$etcd_bin/etcdctl" watch '' --prefix --rev "$((compacted + 1))" --prev-kv >events &
    pids[watch]=$!
    soon events grep -qx 'the end' events
    end KILL watch
    cat events
}

# Gives the member that is asked something of everything, and notes what it tells of that.
fill_all() {
    fill
    compacted=$(($(ctl get often -w json | field revision) - 12))
    ctl compact "$compacted" >/dev/null
    fill
    users
    ! ETCDCTL_USER=guest:word ctl put forbidden 1 2>/dev/null || die "guest may write"
    ETCDCTL_USER=guest:word ctl put often guest >/dev/null
    last=$(ctl put last 'the end' -w json | field revision)
    contents >expected
}

# same WHAT [COMMAND]: the member that is asked tells what was noted
same() {
    "${2:-contents}" >found
    cmp -s expected found || { diff expected found | cut -c1-300 | head -n 20 >&2 || true; die "$1: the contents differ"; }
    say "$1: $(wc -c <found) bytes of answers are the same"
}

goes_on() { [ "$(ctl put after all -w json | field revision)" = "$((last + 1))" ] || die "the next revision is not $((last + 1))"; }
newest() { ctl get '' --prefix -w json | sed 's/"header":{[^}]*\("revision":[0-9]*\)[^}]*}/\1/' && ctl lease list | sort; }
ids() { ctl member list | cut -d, -f1,4 && ctl get x -w json | field cluster_id; }

# shellcheck disable=SC2046
part_snapshots() {
    local file form
    start "$etcd" 0 etcd
    fill_all
    quietly ctl snapshot save etcd.db
    end TERM 0
    quietly "$bin" snapshot restore etcd.db --data-dir coffer $(who 0)
    quietly "$bin" check coffer
    start "$bin" 0 coffer
    same "etcd's snapshot in coffer"
    quietly ctl snapshot save coffer.db
    goes_on
    end TERM 0
    for file in etcd.db coffer.db; do
        for form in json simple; do
            "$etcd_bin/etcdutl" snapshot status "$file" -w "$form" >status
            "$bin" snapshot status "$file" -w "$form" | cmp status - || die "the status of $file is not etcdutl's"
        done
        cp "$file" copy.db
        "$etcd_bin/etcdutl" hashkv copy.db 2>/dev/null >"$file.hash"
    done
    cmp etcd.db.hash coffer.db.hash || die "etcdutl hashkv tells the two snapshots apart"
    quietly "$etcd_bin/etcdutl" snapshot restore coffer.db --data-dir restored $(who 0)
    cp -r restored copy
    start "$etcd" 0 restored
    same "coffer's snapshot in etcd"
    goes_on
    end TERM 0
    start "$bin" 0 copy
    same "what etcdutl restored, in coffer"
}

part_directories() {
    local directory
    start "$etcd" 0 etcd
    end TERM 0
    cp etcd/member/snap/db early.db
    start "$etcd" 0 etcd
    fill_all
    ids >ids
    ! "$bin" import etcd --data-dir none 2>said && grep -q 'running etcd' said || die "the data of a running etcd were not refused"
    end KILL 0
    cp -r etcd all-in-the-log
    cp early.db all-in-the-log/member/snap/db
    quietly "$bin" import etcd --data-dir by-hand
    for directory in by-hand all-in-the-log etcd; do
        start "$bin" 0 "$directory"
        same "directory $directory in coffer"
        ids | cmp ids - || die "the ids have changed"
        end KILL 0
        quietly "$bin" check "$directory"
    done
    launch "$etcd" 0 etcd
    soon m0.log grep -Eq 'not a directory|member directory' m0.log
    end KILL 0
    quietly "$bin" export etcd --data-dir back
    start "$etcd" 0 back
    same "exported, in etcd"
    ids | cmp ids - || die "the ids have changed"
    goes_on
    # etcd changes and frees the pages that coffer has made
    ctl del '' --prefix >/dev/null
    ctl compact --physical "$((last + 2))" >/dev/null
    quietly ctl snapshot save later.db
    quietly "$etcd_bin/etcdutl" snapshot status later.db
}

# Stops members 0, 1 and 2 at different entries; the last one has a write that nobody acknowledged, and that changes nothing.
stop_apart() {
    ask 2
    fill
    end TERM 0
    ask 2
    fill
    newest >expected
    end KILL 1
    ! ctl del none --command-timeout=300ms 2>/dev/null || die "a member wrote by itself"
    end KILL 2
}

part_members() {
    local member cluster
    cluster=m0=$(peer_url 0),m1=$(peer_url 1),m2=$(peer_url 2)
    for member in 0 1 2; do launch "$etcd" "$member" "m$member" --snapshot-count 20; done
    ask 0
    ids >ids
    stop_apart
    launch "$bin" 0 m0
    soon m0.log grep -q 'waiting for most members' m0.log
    [ -d m0/member ] || die "one member of three has gone on by itself"
    start "$bin" 1 m1
    launch "$bin" 2 m2
    for member in 0 1 2; do ask "$member" && same "member $member in coffer" newest; done
    stop_apart
    for member in 0 1 2; do quietly "$bin" export "m$member" --data-dir "back$member"; done
    launch "$etcd" 0 back0
    start "$etcd" 1 back1
    launch "$etcd" 2 back2
    for member in 0 1 2; do ask "$member" && same "member $member in etcd again" newest; done
    ids | cmp ids - || die "the ids have changed"
}

# migrate FROM TO: the members, of which the first is written to meanwhile
migrate() {
    : >migrate.log
    "$bin" migrate --from "$(client_url "$1")" --to "$(client_url "$2")" >migrate.log 2>&1 &
    pids[migrate]=$!
    soon migrate.log grep -q 'In step' migrate.log
    ask "$1"
    fill
    kill -INT "${pids[migrate]}"
    wait "${pids[migrate]}" || die "$(cat migrate.log)"
    newest >expected
    ask "$2"
    same "migrated from member $1 to $2" newest
}

# shellcheck disable=SC2046
part_live() {
    start "$etcd" 0 etcd
    fill_all
    quietly ctl snapshot save etcd.db
    quietly "$bin" import etcd.db --data-dir coffer $(who 1)
    start "$bin" 1 coffer
    migrate 0 1
    migrate 1 0
}

(($#)) || set -- snapshots directories members live
for part; do
    mkdir "$work/$part"
    cd "$work/$part"
    unset ETCDCTL_USER
    "part_$part"
    end KILL "${!pids[@]}"
done
