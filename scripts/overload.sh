#!/usr/bin/env bash
# How three members do with more than they can do: puts by 256 clients, by ten times as many, in open loop at one and a half times the
# rate that they reached, and by 256 clients again at once after that. About a minute; prints what was done a second, and the longest answer.
#
#   scripts/overload.sh [SECONDS]     of each run (10)
#
# Builds in the release profile, unless COFFER_BIN and COFFER_BENCH name binaries. The data stands below TMPDIR, or /var/tmp.
set -euo pipefail
cd "$(dirname "$0")/.."

seconds=${1:-10}
[[ $seconds =~ ^[1-9][0-9]*$ ]] || { sed -n '5s/^# *//p' "$0" >&2 && exit 2; }
if [[ -z ${COFFER_BIN:-} || -z ${COFFER_BENCH:-} ]]; then
    cargo build --release -p coffer-server -p coffer-bench
    target=${CARGO_TARGET_DIR:-$PWD/target}
    export COFFER_BIN=$target/release/coffer COFFER_BENCH=$target/release/coffer-bench
fi
work=$(mktemp -d "${TMPDIR:-/var/tmp}/coffer-overload.XXXXXX")
export COFFER_CLUSTER=$work/cluster
trap 'scripts/cluster.sh down 2>/dev/null || true; rm -rf "$work"' EXIT
endpoints=$(scripts/cluster.sh up 3 | sed 's/.*ETCDCTL_ENDPOINTS=//')

# run NAME [OPTIONS]: sets `rate` to what was done a second
run() {
    local name=$1 longest
    shift
    "$COFFER_BENCH" load --endpoints "$endpoints" --work put --connections 64 --seconds "$seconds" --errors-max 1000000000 "$@" >"$work/said"
    rate=$(sed -n 's/.* in .* s, \([0-9]*\)\/s.*/\1/p' "$work/said")
    longest=$(sed -n 's/^put .* max \(.*\)/\1/p' "$work/said")
    printf '%-28s %7d a second, longest %s%s\n' "$name" "$rate" "$longest" "$(sed -n 's/^failed *\([0-9]*\)/, \1 refused/p' "$work/said")"
}

run "256 clients" --clients 256
run "2,560 clients" --clients 2560
most=$rate
run "$((most * 3 / 2)) a second" --clients 10000 --rate "$((most * 3 / 2))"
run "256 clients again" --clients 256
