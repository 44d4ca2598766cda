# The store changes from etcd to coffer and back under a control plane that is written to. Sourced by ../kubernetes.sh.

coffer=$(realpath -m -- "${COFFER_BIN:-$root/target/ci/coffer}")

# Makes config maps, and notes each that was acknowledged.
keep_writing() {
    local number
    for ((number = 0; number < 100000; number++)); do
        if api POST /api/v1/namespaces/default/configmaps "{\"metadata\":{\"name\":\"made-$number\"}}" >/dev/null; then
            echo "made-$number" >>"$work/made"
        fi
        sleep 0.05
    done
}

has_made() { (($(wc -l <"$work/made") >= $1)); }
writes_go_on() { poll 90 "writes" has_made "$(($(wc -l <"$work/made") + 20))"; }

nothing_is_lost() {
    poll 60 "all members" etcdctl endpoint health --command-timeout=1s
    writes_go_on
    sort "$work/made" >"$work/acknowledged"
    kubectl get configmaps -o name | cut -d/ -f2 | sort >"$work/listed"
    same "acknowledged and missing" "" "$(comm -23 "$work/acknowledged" "$work/listed")"
    kubectl create namespace "after-$steps_begun" >/dev/null
    poll 90 "the controllers" kubectl get serviceaccount default -n "after-$steps_begun"
    same "what must not happen" "" "$(grep -E "$never" "$work/apiserver.log" | head -n 5)"
}

change_program() { if [[ $store_bin == etcd ]]; then store_bin=$coffer; else store_bin=etcd; fi; }

# replace MEMBER ...
replace() {
    local name
    for name; do halt "$name" KILL; done
    for name; do
        [[ $store_bin == etcd ]] || continue
        mv "$work/data-$name" "$work/old"
        "$coffer" export "$work/old" --data-dir "$work/data-$name" >>"$work/$name.log" 2>&1
        rm -r "$work/old"
    done
    start_store
}

all_at_once() {
    change_program
    replace "${stores[@]}"
    nothing_is_lost
}

member_serves() { ETCDCTL_ENDPOINTS=${client_urls[$1]} etcdctl endpoint health --command-timeout=1s; }

one_by_one() {
    local name count=0
    change_program
    for name in "${stores[@]}"; do
        replace "$name"
        # old members that are too few have no leader, and hold up the apiserver's requests until they are replaced, too
        if ((2 * ++count < members)); then writes_go_on; else poll 60 "$name" member_serves "$name"; fi
    done
    nothing_is_lost
}

live() {
    local old=("${stores[@]}") from=$store_url restorer=$coffer name
    change_program
    [[ $store_bin != etcd ]] || restorer=etcdutl
    ETCDCTL_ENDPOINTS=${from%%,*} etcdctl snapshot save "$work/seed.db" >/dev/null 2>&1
    plan_store "store$steps_begun"
    launch migrate "$coffer" migrate --from "$from" --to "$store_url"
    for name in "${stores[@]}"; do
        "$restorer" snapshot restore "$work/seed.db" --data-dir "$work/data-$name" --name "$name" --initial-cluster "$initial_cluster" \
            --initial-advertise-peer-urls "${peer_urls[$name]}" >>"$work/$name.log" 2>&1
    done
    start_store
    poll 60 "the target to be in step" grep 'In step' "$work/migrate.log"
    writes_go_on
    halt apiserver KILL
    halt migrate INT
    contains "what migrate said" "$work/migrate.log" 'Switch the clients now'
    rm "$work/migrate.log"
    for name in "${old[@]}"; do halt "$name" KILL; done
    start_apiserver
    nothing_is_lost
}

touch "$work/made"
launch writer keep_writing
step "all members are replaced at once" all_at_once
step "and back" all_at_once
step "they are replaced one by one" one_by_one
step "and back" one_by_one
step "another cluster follows, and the apiserver switches" live
step "and back" live
printf 'steps %d passed %d   with %d objects made meanwhile\n' "$steps_begun" "$steps_passed" "$(wc -l <"$work/made")"
