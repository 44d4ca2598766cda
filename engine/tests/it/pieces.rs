//! A state is pieced together of damaged ones, which stand at different entries.

use crate::arbitrary::{Source, config};
use crate::mvcc::{Step, large, steps};
use crate::mvcc_rig::Pair;
use coffer_engine::btree::mem::MemPages;
use coffer_engine::command::{Command, PutRequest, Stamped};
use coffer_engine::mvcc::Mvcc;
use coffer_engine::mvcc::pieces::{Piece, Piecing, Wanted};
use coffer_engine::mvcc::range::Slice;
use proptest::prelude::*;
use proptest::sample::Index;

fn run<'s>(pair: &mut Pair, steps: impl IntoIterator<Item = &'s Step>) {
    for (batch, budget) in steps {
        pair.batch(batch);
        if *budget > 0 {
            pair.compact_step(*budget);
        }
    }
}

/// A member that has applied these, and lost some pages.
fn damaged<'s>(steps: impl IntoIterator<Item = &'s Step>, places: &[Index]) -> Pair {
    let mut pair = Pair::new();
    run(&mut pair, steps);
    let used = pair.mvcc.pages_mut().used();
    places
        .iter()
        .filter(|_| !used.is_empty())
        .for_each(|place| pair.mvcc.pages_mut().lose(*place.get(&used)));
    pair
}

/// The first one's state, each piece from the first that has it; or what none has.
fn pieced(sources: &[&Pair], keys: usize) -> Result<Mvcc<MemPages>, Wanted> {
    let mut made = Mvcc::new(MemPages::new());
    let mut piecing = Piecing::begin(&sources[0].mvcc.view(), true, &mut made).unwrap();
    while let Some(wanted) = piecing.wanted().cloned() {
        let ask = |source: &&Pair, wanted: &Wanted| {
            Some(source.mvcc.view().piece(wanted, Slice { keys, bytes: 10_000 }))
                .filter(|piece| piece.helps(wanted))
        };
        let piece = sources
            .iter()
            .find_map(|source| ask(source, &wanted).or_else(|| ask(source, &wanted.last_resort()?)));
        let piece = piece.ok_or(wanted.clone())?;
        piecing.take(piece, &mut made).unwrap().unwrap();
    }
    assert_eq!(piecing.end(&mut made).unwrap(), [0; 0]);
    made.pages_mut().publish();
    Ok(made)
}

fn is_whole_and_goes_on(before: &[Step], after: &[Step], places: &[Index; 9], keys: usize) {
    let own = damaged(before, &places[..5]);
    let behind = damaged(&before[..before.len() / 2], &places[5..7]);
    let ahead = damaged(before.iter().chain(after), &places[7..]);
    let mut whole = damaged(before, &[]);
    while whole.compact_step(100) {}
    whole.mvcc = pieced(&[&own, &behind, &ahead, &whole], keys).unwrap();
    crate::foreign::compare(&whole);
    run(&mut whole, after);
    crate::foreign::compare(&whole);
}

proptest! {
    #![proptest_config(config(200))]

    #[test]
    fn whoever_gives_a_piece_gives_the_right_one(
        before in steps(&Source::narrow(), 40, 3),
        after in steps(&Source::narrow(), 10, 3),
        places in any::<[Index; 9]>(),
        keys in 1..5_usize,
    ) {
        is_whole_and_goes_on(&before, &after, &places, keys);
    }

    #[test]
    fn also_of_large_keys_and_values(
        before in steps(&large(), 20, 3),
        after in steps(&large(), 10, 3),
        places in any::<[Index; 9]>(),
        keys in 1..5_usize,
    ) {
        is_whole_and_goes_on(&before, &after, &places, keys);
    }
}

/// Sixty keys, every tenth with a value in a run; half of them below the compaction revision.
fn filled() -> Pair {
    let put = |number: usize| {
        let value = vec![b'v'; if number.is_multiple_of(10) { 3_000 } else { 900 }].into();
        Command::Put(PutRequest { key: format!("{number:02}").into(), value, ..PutRequest::default() })
    };
    let commands = (0..60).map(put).chain([Command::Compact { revision: 30 }]);
    damaged([&(commands.map(|command| Stamped { clock_ms: 0, command }).collect(), 100)], &[])
}

#[test]
fn what_nobody_has_is_named_and_nothing_else_is_passed_over() {
    let all = filled().mvcc.view().state().unwrap().versions;
    let (mut refused, mut lost_in_all) = (0, 0);
    for page in filled().mvcc.pages_mut().used() {
        let mut own = filled();
        own.mvcc.pages_mut().lose(page);
        match pieced(&[&own], 7) {
            Ok(made) => assert_eq!(made.view().state().unwrap().versions, all),
            Err(_) => refused += 1,
        }
        let (view, mut left) = (own.mvcc.view(), Vec::new());
        let mut next = Some(Wanted::Keys { at: 61, deletes: false, from: "".into() });
        while let Some(wanted) = next {
            let piece = Some(view.piece(&wanted, Slice { keys: 7, bytes: usize::MAX }))
                .filter(|piece| piece.helps(&wanted));
            let piece =
                piece.unwrap_or_else(|| Piece { rest: view.behind_damage(&wanted), ..Piece::default() });
            left.extend(piece.versions);
            next = piece.rest;
        }
        assert!(left.iter().all(|version| all.contains(version)));
        // a leaf has five keys at most, the root all
        assert!(left.len() >= 55 || left.is_empty(), "{page:?}: {}", left.len());
        lost_in_all += all.len() - left.len();
    }
    assert!(refused > 10, "{refused}");
    assert_eq!(lost_in_all, 60 + 60 + 6, "each key with its leaf, with the root, and with its run");
}

#[test]
fn two_that_have_lost_different_pages_of_a_long_history_have_it_all() {
    let put = |number: usize| {
        Command::Put(PutRequest {
            key: format!("{}", number % 2).into(),
            value: vec![b'v'; 900].into(),
            ..PutRequest::default()
        })
    };
    let commands = (0..50).map(put).chain([Command::Compact { revision: 8 }]);
    let step = (commands.map(|command| Stamped { clock_ms: 0, command }).collect(), 100);
    let mut whole = damaged([&step], &[]);
    let without = |page| {
        let mut pair = damaged([&step], &[]);
        pair.mvcc.pages_mut().lose(page);
        pair
    };
    let pages = whole.mvcc.pages_mut();
    let leaves =
        pages.used().into_iter().filter(|page| pages.at(*page).is_some_and(|page| page.level() == 0));
    let members: Vec<Pair> = leaves.map(without).collect();
    for (number, one) in members.iter().enumerate() {
        for other in &members[..number] {
            assert_eq!(
                pieced(&[one, other], 7).unwrap().view().state().unwrap(),
                whole.mvcc.view().state().unwrap()
            );
        }
    }
}
