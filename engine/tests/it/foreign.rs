//! What another store holds is taken in: from there on nothing tells the two apart.

use crate::arbitrary::{Source, config};
use crate::mvcc::{Step, large, steps};
use crate::mvcc_rig::{Pair, everything};
use coffer_engine::auth::Auth;
use coffer_engine::btree::mem::MemPages;
use coffer_engine::command::{Command, RangeRequest, Stamped};
use coffer_engine::mvcc::foreign::Taken;
use coffer_engine::mvcc::ordered::Ordered;
use coffer_engine::mvcc::rules::check;
use coffer_engine::mvcc::{KeyValue, Mvcc, Revision};
use coffer_engine::types::Version;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Changes of keys, and compactions: the rest is not of versions.
fn of_keys(steps: &[Step]) -> Vec<Step> {
    let is_of_keys = |stamped: &&Stamped| {
        matches!(
            stamped.command,
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Compact { .. }
        )
    };
    let anew = |stamped: &Stamped| Stamped { clock_ms: 0, command: stamped.command.clone() };
    let batch = |batch: &[Stamped]| batch.iter().filter(is_of_keys).map(anew).collect();
    steps.iter().map(|(commands, budget)| (batch(commands), *budget)).collect()
}

fn take_in(versions: &[Version], compacted: i64) -> (Mvcc<MemPages>, Taken) {
    let (mut mvcc, mut taken) = (Mvcc::new(MemPages::new()), Taken::default());
    mvcc.begin_taking(compacted).unwrap();
    assert_eq!(mvcc.take_all(versions, &mut taken).unwrap(), Ok(()));
    mvcc.note_taken(&taken).unwrap();
    assert_eq!(mvcc.taken().unwrap(), Some(taken));
    assert_eq!(mvcc.end_taking(Auth::default()).unwrap(), Vec::<i64>::new());
    mvcc.pages_mut().publish();
    (mvcc, taken)
}

/// What is given to another store, one version a step, is what is visible and what was planned.
fn compare_given(pair: &Pair) {
    let view = pair.mvcc.view();
    let (mut planned, mut given) = (Vec::new(), Vec::new());
    let mut ordered =
        Ordered::begin(&view, &mut |at, tombstone, bytes| planned.push((at, tombstone, bytes))).unwrap();
    let mut take = |revision: Revision, tombstone, kv: &KeyValue| {
        let mut wire = Vec::new();
        kv.encode(&mut wire);
        assert_eq!(planned[given.len()], (revision, tombstone, wire.len()));
        given.push(Version {
            revision,
            tombstone,
            kv: Arc::new(KeyValue { mod_revision: revision.main, ..kv.clone() }),
        });
        false
    };
    while ordered.step(&view, &mut take).unwrap() {}
    assert_eq!(given.len(), planned.len());
    assert_eq!(given, view.state().unwrap().versions);
}

pub(crate) fn compare(pair: &Pair) {
    compare_given(pair);
    pair.check();
    pair.compare_state();
    pair.compare_at_all_revisions(&RangeRequest { range: everything(), ..RangeRequest::default() });
    pair.compare_history(&everything());
    pair.compare_hashes();
}

/// Runs commands, has a new store take in what is there, with or without what compaction has hidden, and goes on with it.
fn goes_on(before: &[Step], after: &[Step], with_hidden: bool) {
    let mut pair = Pair::new();
    let mut all = BTreeMap::new();
    let mut commands = 0;
    // one at a time: nothing is hidden before it was seen
    for command in of_keys(before).iter().flat_map(|(batch, _)| batch) {
        pair.batch(std::slice::from_ref(command));
        commands += 1;
        let versions = pair.mvcc.view().state().unwrap().versions;
        all.extend(versions.into_iter().map(|version| (version.revision, version)));
    }
    while pair.compact_step(100) {}
    let visible = pair.mvcc.view().state().unwrap().versions;
    let versions = if with_hidden { all.into_values().collect() } else { visible };
    let (mut mvcc, taken) = take_in(&versions, pair.mvcc.position().compacted);
    assert_eq!(taken.hash, pair.hash(0, usize::MAX).unwrap().hash);
    assert_eq!(taken.versions, versions.len() as u64);
    (1..=commands).for_each(|index| mvcc.skip(index, 7));
    pair.mvcc = mvcc;
    compare(&pair);
    for (batch, budget) in of_keys(after) {
        pair.batch(&batch);
        if budget > 0 {
            pair.compact_step(budget);
        }
        pair.check();
        compare_given(&pair);
    }
    compare(&pair);
    while pair.compact_step(3) {}
    compare(&pair);
}

proptest! {
    #![proptest_config(config(300))]

    #[test]
    fn nothing_tells_it_from_the_store_that_it_was_taken_from(
        before in steps(&Source::narrow(), 40, 3),
        after in steps(&Source::narrow(), 20, 3),
        with_hidden in any::<bool>(),
    ) {
        goes_on(&before, &after, with_hidden);
    }

    #[test]
    fn nor_with_large_keys_and_values(
        before in steps(&large(), 20, 3),
        after in steps(&large(), 10, 3),
        with_hidden in any::<bool>(),
    ) {
        goes_on(&before, &after, with_hidden);
    }
}

fn version(
    main: i64,
    sub: i64,
    key: &'static str,
    create_revision: i64,
    version: i64,
    lease: i64,
) -> Version {
    let key = key.as_bytes().into();
    let kv = KeyValue { key, create_revision, mod_revision: main, version, value: "v".into(), lease };
    let revision = Revision { main, sub };
    Version { revision, kv: Arc::new(KeyValue { version: version.max(0), ..kv }), tombstone: version < 0 }
}

#[test]
fn what_cannot_be_a_history_is_refused_by_name() {
    let odd = [
        (vec![version(3, 0, "a", 3, 1, 0)], "revision 3.0 comes where 2.0 is due"),
        (vec![version(2, 1, "a", 2, 1, 0)], "revision 2.1 comes where 2.0 is due"),
        (vec![version(2, 0, "a", 2, 1, 0), version(2, 0, "b", 2, 1, 0)], "revision 2.0 comes after 2.0"),
        (vec![version(2, 0, "a", 2, 2, 0)], "version 2 since 2, where 1 since 2 is due"),
        (vec![version(2, 0, "a", 3, 1, 0)], "cannot be"),
        (vec![version(2, 0, "a", 1, 1, 0)], "cannot be"),
        (vec![version(0, 0, "a", 0, -1, 0)], "there is no revision 0.0"),
        (vec![version(2, 0, "a", 2, -1, 0)], "it is deleted and was not there"),
        (vec![version(2, 0, "a", 2, 1, 0), version(3, 0, "a", 3, 1, 0)], "begins and was there"),
        (vec![version(2, 0, "a", 2, -1, 0), version(3, 0, "a", 3, 1, 0)], "it is changed and was not there"),
    ];
    for (versions, expected) in odd {
        let (mut mvcc, mut taken) = (Mvcc::new(MemPages::new()), Taken::default());
        mvcc.begin_taking(-1).unwrap();
        let said = mvcc.take_all(&versions, &mut taken).unwrap().unwrap_err();
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn leases_hold_their_keys_also_those_that_are_gone() {
    let (mut mvcc, mut taken) = (Mvcc::new(MemPages::new()), Taken::default());
    mvcc.begin_taking(5).unwrap();
    mvcc.take_lease(7, 60).unwrap().unwrap();
    assert!(mvcc.take_lease(7, 60).unwrap().is_err(), "twice");
    let versions = [
        version(3, 0, "a", 3, 1, 7),
        version(4, 0, "b", 4, 1, 8),
        version(5, 0, "a", 3, 2, 8),
        version(6, 0, "c", 6, 1, 7),
        version(7, 0, "d", 7, 1, 9),
        version(8, 0, "d", 0, -1, 0),
    ];
    mvcc.take_all(&versions, &mut taken).unwrap().unwrap();
    let auth = Auth::new(false, 7, BTreeMap::new(), BTreeMap::new());
    assert_eq!(mvcc.end_taking(auth.clone()).unwrap(), [8], "no key names 9 any more");
    mvcc.pages_mut().publish();
    assert_eq!(*mvcc.view().stored_cluster().unwrap().unwrap().auth, auth, "also before there are members");
    let view = mvcc.view();
    let keys = |id| view.lease(id, true).unwrap().map(|lease| lease.keys);
    assert_eq!(keys(7), Some(vec!["c".into()]));
    assert_eq!(keys(8), Some(vec!["a".into(), "b".into()]));
    assert_eq!(keys(9), None);
    check(&view).unwrap().unwrap();
}
