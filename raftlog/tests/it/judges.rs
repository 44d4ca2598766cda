//! The simulator's judge trusts the members' history and the revisions in their answers. Porcupine trusts neither: it looks for any
//! order that explains the answers. Both accept what the members did, and both refuse answers that were falsified.

use coffer_raftlog::sim::judge::{Asked, Compared, Fate, What, judge};
use coffer_raftlog::sim::workload::{WorkloadOptions, record};
use porcupine_rs::{Model, Operation, check_operations};
use std::collections::{BTreeMap, BTreeSet};

/// One key: the command whose value it has, with the revision that this one was told, if any.
#[derive(Clone, Debug)]
struct Key;

impl Model for Key {
    type State = Option<(usize, Option<i64>)>;
    type Op = (usize, Asked);
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, (number, asked): &Self::Op) -> (bool, Self::State) {
        let told = match asked.fate {
            Fate::Done { revision, held } => Some((revision, held)),
            _ => None,
        };
        let written = Some((*number, told.map(|told| told.0)));
        let was_told = |held| told.is_none_or(|told| told.1 == held);
        match asked.what {
            What::Read { found, .. } => (found == Some(state.map(|state| state.0)), *state),
            What::Delete { .. } => (was_told(state.is_some()), None),
            What::Txn { compare, else_writes, .. } => {
                let holds = match compare {
                    Compared::Absent => state.is_none(),
                    Compared::Present => state.is_some(),
                    Compared::ModRevision(revision) => state.is_some_and(|state| state.1 == Some(revision)),
                };
                (was_told(holds), if holds || else_writes { written } else { *state })
            }
            _ => (true, written),
        }
    }
}

/// The key that a request has read, or may have changed.
fn key_of(asked: &Asked) -> Option<&str> {
    match &asked.what {
        _ if asked.fate == Fate::Refused => None,
        What::Read { key, found: Some(_) }
        | What::Put { key }
        | What::Txn { key, .. }
        | What::Delete { key } => Some(key),
        _ => None,
    }
}

fn porcupine_accepts(all: &[Asked], key: &str) -> bool {
    let of_key = all.iter().enumerate().filter(|(_, asked)| key_of(asked) == Some(key));
    let operation = |(number, asked): (usize, &Asked)| Operation::<Key> {
        client_id: None,
        call_time: 2 * number as i64,
        return_time: if asked.fate == Fate::Unknown { i64::MAX } else { 2 * asked.answered as i64 - 1 },
        op: (number, asked.clone()),
        metadata: None,
    };
    check_operations(&of_key.map(operation).collect::<Vec<_>>())
}

/// What a request must not have been told: each with its name, and whether no order at all can explain it.
fn falsified(all: &[Asked], number: usize) -> Vec<(&'static str, bool, Asked)> {
    let asked = &all[number];
    let (Some(key), Fate::Done { revision, held }) = (key_of(asked), asked.fate) else { return Vec::new() };
    let put = |other: usize| match &all[other] {
        Asked { what: What::Put { key: of }, fate: Fate::Done { revision, .. }, .. } if of == key => {
            Some((other, *revision))
        }
        _ => None,
    };
    let put_before = |end: usize| (0..end).rev().filter(|other| all[*other].answered <= end).find_map(put);
    let reads = |(writer, revision)| Asked {
        what: What::Read { key: key.to_owned(), found: Some(Some(writer)) },
        fate: Fate::Done { revision, held },
        ..asked.clone()
    };
    match asked.what {
        What::Read { .. } => {
            let stale = put_before(number).and_then(|newer| put_before(newer.0));
            let to_come = (asked.answered..all.len()).find_map(put).map(|put| (put.0, revision));
            [
                ("stale read", stale),
                ("read of what is to come", to_come),
                ("invented value", Some((number, revision))),
            ]
            .into_iter()
            .filter_map(|(name, found)| Some((name, true, reads(found?))))
            .collect()
        }
        What::Txn { .. } => {
            vec![(
                "other branch",
                false,
                Asked { fate: Fate::Done { revision, held: !held }, ..asked.clone() },
            )]
        }
        What::Put { .. } => vec![("refused and done", false, Asked { fate: Fate::Refused, ..asked.clone() })],
        _ => Vec::new(),
    }
}

#[test]
fn both_accept_what_happened_and_refuse_what_was_falsified() {
    let mut found = BTreeMap::<&str, (u32, u32)>::new();
    for seed in 0..20 {
        let (mut all, history) = record(&WorkloadOptions::several_members(seed)).unwrap();
        for key in all.iter().filter_map(key_of).collect::<BTreeSet<_>>() {
            assert!(porcupine_accepts(&all, key), "seed {seed}, {key}");
        }
        for number in (0..all.len()).step_by(7) {
            for (name, is_certain, wrong) in falsified(&all, number) {
                let right = std::mem::replace(&mut all[number], wrong);
                let is_refused = !porcupine_accepts(&all, key_of(&right).unwrap());
                assert!(judge(&all, &history).is_err(), "seed {seed}, request {number}: {name}");
                assert!(is_refused || !is_certain, "porcupine, seed {seed}, request {number}: {name}");
                let (planted, refused) = found.entry(name).or_default();
                (*planted, *refused) = (*planted + 1, *refused + u32::from(is_refused));
                all[number] = right;
            }
        }
    }
    println!("planted, and refused by porcupine, too: {found:?}");
    assert!(found.len() == 5 && found.values().all(|(_, refused)| *refused >= 20), "{found:?}");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "it tells how long judging takes")]
fn a_long_history_with_unknown_outcomes_is_judged() {
    let options = WorkloadOptions { acknowledged: 100_000, ..WorkloadOptions::many_clients(1) };
    let (mut all, history) = record(&options).unwrap();
    all.iter_mut().step_by(10).for_each(|asked| asked.fate = Fate::Unknown);
    let begun = std::time::Instant::now();
    assert_eq!(judge(&all, &history), Ok(()));
    println!("{} requests judged in {:?}", all.len(), begun.elapsed());
    let last = (0..all.len()).rev().find_map(|number| Some((number, falsified(&all, number).pop()?.2)));
    let (number, wrong) = last.unwrap();
    all[number] = wrong;
    judge(&all, &history).unwrap_err();
}
