//! Many runs, on several threads, and what is left of one that failed: the fewest moves with which it still fails.

use super::workload::{Report, WorkloadOptions, run, tell};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Acknowledged commands in all the runs that a failure is worth.
const TRIED_COMMANDS_MAX: usize = 400_000;
/// Moves that may matter in a run that cannot tell how many it had.
const MOVES_GUESSED: u64 = 300;
/// Lines of the story that are shown.
const LINES: usize = 60;

/// Runs seeds as long as `next` gives some and none fails. Gives what happened in all, their number, and the one that failed, with
/// the reason.
pub fn run_all(
    threads: usize,
    next: &(dyn Fn() -> Option<u64> + Sync),
    run_one: &(dyn Fn(u64) -> Result<Report, String> + Sync),
) -> (Report, u64, Option<(u64, String)>) {
    let (all, done) = (Mutex::new(Report::default()), AtomicU64::new(0));
    let (has_failed, failure) = (AtomicBool::new(false), Mutex::new(None));
    let work = || {
        while !has_failed.load(Ordering::Relaxed)
            && let Some(seed) = next()
        {
            match caught(|| run_one(seed)) {
                Ok(report) => all.lock().add(&report),
                Err(why) => {
                    has_failed.store(true, Ordering::Relaxed);
                    failure.lock().get_or_insert((seed, why));
                }
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    (all.into_inner(), done.into_inner(), failure.into_inner())
}

fn caught<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err("a member panicked".to_owned()))
}

/// The fewest moves with which a run that fails was found to fail still, what goes wrong then, and how it comes to that.
pub fn shrink(options: &WorkloadOptions) -> (BTreeSet<u64>, String, Vec<String>) {
    let with = |moves: &[u64]| {
        let mut options = options.clone();
        options.cluster.moves = Some(moves.iter().copied().collect());
        options
    };
    let mut moves: Vec<u64> = match &options.cluster.moves {
        Some(moves) => moves.iter().copied().collect(),
        None => (0..=caught(|| Ok(tell(options).1)).unwrap_or(MOVES_GUESSED)).collect(),
    };
    let tries_max = TRIED_COMMANDS_MAX / options.acknowledged.max(1);
    let (mut tries, mut size) = (0, moves.len());
    while size > 0 {
        let (mut at, before) = (0, moves.len());
        while at < moves.len() && tries < tries_max {
            tries += 1;
            let mut fewer = moves.clone();
            fewer.drain(at..(at + size).min(moves.len()));
            if caught(|| run(&with(&fewer))).is_err() {
                moves = fewer;
            } else {
                at += size;
            }
        }
        // what could not be left out may be so after others were
        size = if size == 1 && moves.len() < before { 1 } else { size / 2 };
    }
    let (why, story) = match caught(|| Ok(tell(&with(&moves)))) {
        Ok((outcome, _, story)) => (outcome.err().unwrap_or_default(), story),
        Err(why) => (why, Vec::new()),
    };
    (moves.into_iter().collect(), why, story)
}

/// What to print of a run that failed: how to repeat it, with the fewest moves, and the end of its story.
pub fn explain(options: &WorkloadOptions, kind: &str) -> String {
    let (moves, why, story) = shrink(options);
    let moves = moves.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let seed = options.cluster.seed;
    let end = story[story.len().saturating_sub(LINES)..].join("\n");
    format!(
        "with the fewest moves:\n{end}\n{why}\nall of it: COFFER_KIND={kind} COFFER_SEED={seed} COFFER_MOVES={moves} COFFER_STORY=story.txt \
         cargo test --profile ci -p coffer-raftlog --test it members::"
    )
}
