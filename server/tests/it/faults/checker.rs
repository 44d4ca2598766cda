//! Whether what clients saw of one key can have happened in one order (linearizability).
//!
//! A depth-first search after Wing and Gong: of the operations that may come next one is taken; if that leads nowhere, another one
//! is. After Lowe it remembers what it has been at: the same operations done, the same value there.

use super::clients::Chance;
use std::collections::{BTreeMap, HashSet};

/// What a key holds: the number of the put that wrote it, each of which there is only once.
pub(crate) type Held = Option<u64>;

/// The end of an operation that was never answered: it may have happened at any time since it began, or not at all.
pub(crate) const NEVER: u64 = u64::MAX;

/// What is known of one operation, or, if it was never answered, what it does if it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Op {
    /// Moments on one clock that all clients share; no two are alike.
    pub(crate) begin: u64,
    pub(crate) end: u64,
    /// What was there, if it says.
    pub(crate) finds: Option<Held>,
    /// What is there from then on, if it changes anything.
    pub(crate) leaves: Option<Held>,
}

/// No order fits: how far the best one got.
#[derive(Debug)]
pub(crate) struct Misfit {
    /// The last ones that fitted.
    pub(crate) before: Vec<Op>,
    /// What was there then.
    pub(crate) held: Held,
    /// Those of which one would have had to be next.
    pub(crate) next: Vec<Op>,
}

/// Judges all operations on a key that is absent at first.
pub(crate) fn judge(ops: &[Op]) -> Result<(), Misfit> {
    let ops = settled(ops);
    let mut answered = ops.iter().filter(|op| op.end != NEVER).count();
    let mut search = Search { done: vec![false; ops.len()], held: None };
    let mut been = HashSet::new();
    let mut taken: Vec<(usize, Held)> = Vec::new();
    let mut best = (Vec::new(), None);
    let mut from = 0;
    while answered > 0 {
        let next = search.next(&ops).into_iter().find(|&at| at >= from && search.fits(&ops[at]));
        let Some(at) = next else {
            if taken.len() >= best.0.len() {
                best = (taken.clone(), search.held);
            }
            let Some((at, held)) = taken.pop() else { return Err(misfit(&ops, best)) };
            answered += usize::from(ops[at].end != NEVER);
            search.done[at] = false;
            search.held = held;
            from = at + 1;
            continue;
        };
        let before = search.held;
        search.done[at] = true;
        search.held = ops[at].leaves.unwrap_or(before);
        if been.insert(search.clone()) {
            taken.push((at, before));
            answered -= usize::from(ops[at].end != NEVER);
            from = 0;
        } else {
            search.done[at] = false;
            search.held = before;
            from = at + 1;
        }
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Search {
    done: Vec<bool>,
    held: Held,
}

impl Search {
    /// Those that nothing has to come before: no other one ended before they began. Of removals that were never answered one is
    /// as good as another.
    fn next(&self, ops: &[Op]) -> Vec<usize> {
        let mut soonest = NEVER;
        let mut next: Vec<usize> = Vec::new();
        for (at, op) in ops.iter().enumerate().filter(|(at, _)| !self.done[*at]) {
            if op.begin > soonest {
                break;
            }
            soonest = soonest.min(op.end);
            let is_another = op.end == NEVER && next.iter().any(|&at| ops[at].end == NEVER);
            if !is_another {
                next.push(at);
            }
        }
        next
    }

    fn fits(&self, op: &Op) -> bool {
        let in_vain = op.end == NEVER && self.held.is_none();
        !in_vain && op.finds.is_none_or(|held| held == self.held)
    }
}

/// In the order in which they began, with what was never answered made certain: a value that somebody found was written before
/// that, and a write whose value nobody found might as well not have happened.
fn settled(ops: &[Op]) -> Vec<Op> {
    let mut ops = ops.to_vec();
    loop {
        let mut found: BTreeMap<u64, u64> = BTreeMap::new();
        for op in ops.iter().filter(|op| op.end != NEVER) {
            if let Some(Some(value)) = op.finds {
                let soonest = found.entry(value).or_insert(NEVER);
                *soonest = (*soonest).min(op.end);
            }
        }
        let mut changed = false;
        for op in ops.iter_mut().filter(|op| op.end == NEVER) {
            if let Some(Some(value)) = op.leaves
                && let Some(&soonest) = found.get(&value)
            {
                op.end = soonest;
                changed = true;
            }
        }
        if !changed {
            break;
        }
    }
    ops.retain(|op| op.end != NEVER || op.leaves == Some(None));
    ops.sort_by_key(|op| op.begin);
    ops
}

fn misfit(ops: &[Op], (taken, held): (Vec<(usize, Held)>, Held)) -> Misfit {
    let mut search = Search { done: vec![false; ops.len()], held };
    taken.iter().for_each(|&(at, _)| search.done[at] = true);
    let next = search.next(ops).into_iter().map(|at| ops[at]).collect();
    let before = taken.iter().rev().take(5).rev().map(|&(at, _)| ops[at]).collect();
    Misfit { before, held, next }
}

fn op((begin, end): (u64, u64), finds: Option<Held>, leaves: Option<Held>) -> Op {
    Op { begin, end, finds, leaves }
}

fn put(when: (u64, u64), value: u64) -> Op {
    op(when, None, Some(Some(value)))
}

fn get(when: (u64, u64), held: Held) -> Op {
    op(when, Some(held), None)
}

#[test]
fn a_history_that_one_order_explains_is_accepted() {
    let history = [
        get((0, 1), None),
        put((2, 9), 1),
        put((3, 8), 2),
        get((4, 5), Some(2)),
        get((6, 7), Some(1)),
        op((10, 12), Some(Some(1)), Some(Some(3))),
        get((11, 14), Some(1)),
        op((13, 15), Some(Some(3)), Some(None)),
        get((16, 17), None),
    ];
    judge(&history).unwrap();
}

#[test]
fn a_stale_read_is_found() {
    let history = |read| [put((0, 1), 1), put((2, 5), 2), get((3, 4), Some(2)), get((6, 7), Some(read))];
    judge(&history(2)).unwrap();
    let misfit = judge(&history(1)).unwrap_err();
    assert_eq!((misfit.held, misfit.next), (Some(2), vec![get((6, 7), Some(1))]));
    assert_eq!(misfit.before.last(), Some(&get((3, 4), Some(2))));
    // one that went back while the write was still under way
    let back = [put((0, 1), 1), put((2, 9), 2), get((3, 4), Some(2)), get((5, 6), Some(1))];
    judge(&back).unwrap_err();
}

#[test]
fn a_lost_write_is_found() {
    judge(&[put((0, 1), 1), get((2, 3), None)]).unwrap_err();
    judge(&[put((0, 1), 1), put((2, 3), 2), op((4, 5), Some(Some(1)), Some(Some(3)))]).unwrap_err();
    // two that both replaced the same value: one of them was lost
    let replaced = |value, when| op(when, Some(Some(1)), Some(Some(value)));
    judge(&[put((0, 1), 1), replaced(2, (2, 5)), replaced(3, (3, 4))]).unwrap_err();
}

#[test]
fn what_was_never_answered_may_have_happened_later_or_never_but_once() {
    let lost = put((2, NEVER), 2);
    judge(&[put((0, 1), 1), lost, get((3, 4), Some(1)), get((5, 6), Some(1))]).unwrap();
    judge(&[put((0, 1), 1), lost, get((3, 4), Some(1)), get((5, 6), Some(2))]).unwrap();
    let twice = [put((0, 1), 1), lost, get((3, 4), Some(2)), put((5, 6), 3), get((7, 8), Some(2))];
    judge(&twice).unwrap_err();
    let early = [get((0, 1), Some(2)), lost];
    judge(&early).unwrap_err();
    // a removal leaves nothing of its own to be found
    let removal = op((2, NEVER), None, Some(None));
    judge(&[put((0, 1), 1), removal, get((3, 4), Some(1)), get((5, 6), None)]).unwrap();
    judge(&[put((0, 1), 1), removal, get((3, 4), None), put((5, 6), 2), get((7, 8), None)]).unwrap_err();
}

#[test]
fn many_removals_that_were_never_answered_are_soon_judged() {
    let mut history = Vec::new();
    for round in (0..400).step_by(4) {
        history.extend([put((round, round + 1), round), op((round + 2, NEVER), None, Some(None))]);
    }
    judge(&history).unwrap();
    history.push(get((500, 501), None));
    judge(&history).unwrap();
    history.push(get((502, 503), Some(0)));
    judge(&history).unwrap_err();
}

#[test]
fn a_value_that_was_never_written_is_found() {
    judge(&[put((0, 1), 1), get((2, 3), Some(7))]).unwrap_err();
}

/// Tries every order: slow, and plain enough to be right.
fn any_order_fits(ops: &[Op], held: Held) -> bool {
    if ops.iter().all(|op| op.end == NEVER) {
        return true;
    }
    let soonest = ops.iter().map(|op| op.end).min().unwrap_or(NEVER);
    (0..ops.len()).any(|at| {
        let op = ops[at];
        let rest = [&ops[..at], &ops[at + 1..]].concat();
        let may_be_next = op.begin < soonest && op.finds.is_none_or(|found| found == held);
        may_be_next && any_order_fits(&rest, op.leaves.unwrap_or(held))
    })
}

#[test]
fn short_histories_are_judged_as_by_trying_every_order() {
    const HISTORIES: u32 = 20_000;
    let (mut chance, mut accepted) = (Chance(17), 0);
    for _ in 0..HISTORIES {
        let count = 2 + chance.below(6);
        // each takes effect at some moment between its two ends, and now and then it finds what was not there
        let mut ops: Vec<(u64, Op)> = Vec::new();
        for number in 0..count {
            let begin = chance.below(40) * 64 + number;
            let end = begin + chance.below(20) * 64 + 32 + number;
            let leaves =
                [None, None, Some(None), Some(Some(number)), Some(Some(number))][chance.below(5) as usize];
            let at = begin + chance.below(end - begin);
            let is_answered = leaves.is_none() || chance.below(5) > 0;
            ops.push((at, op((begin, if is_answered { end } else { NEVER }), None, leaves)));
        }
        ops.sort_by_key(|(at, _)| *at);
        let mut held = None;
        for (_, op) in &mut ops {
            if op.end != NEVER && (op.leaves.is_none() || chance.below(3) == 0) {
                op.finds = Some(if chance.below(8) == 0 { Some(chance.below(count)) } else { held });
            }
            held = op.leaves.unwrap_or(held);
        }
        let ops: Vec<Op> = ops.into_iter().map(|(_, op)| op).collect();
        let fits = any_order_fits(&ops, None);
        assert_eq!(judge(&ops).is_ok(), fits, "{ops:?}");
        accepted += u32::from(fits);
    }
    assert!((HISTORIES / 10..HISTORIES - HISTORIES / 10).contains(&accepted), "{accepted} of them fit");
}
