//! Several of the shipped members in one thread, from one seed: whatever befalls them, what their clients were told stays true.

use crate::support::long;
use coffer_raftlog::sim::runs;
use coffer_raftlog::sim::workload::{Report, WorkloadOptions, run, tell};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Seeds that are the same in every run; each is run twice.
const FIXED: u64 = 50;
/// Seeds that no run had before, and those of the long run.
const FRESH: u64 = 1_000;
const FRESH_LONG: u64 = 5_000;
/// Threads that run seeds.
const THREADS: usize = 2;
/// Each thing that can happen has to, once in so many seeds.
const SEEDS_PER_HAPPENING: u64 = 40;

fn options(seed: u64) -> WorkloadOptions {
    let kind = std::env::var("COFFER_KIND").unwrap_or_default();
    let mut options = WorkloadOptions::of_kind(&kind, seed);
    // what is left of a run that failed
    options.cluster.moves = std::env::var("COFFER_MOVES")
        .ok()
        .map(|moves| moves.split(',').filter_map(|number| number.parse().ok()).collect());
    options
}

fn run_one(seed: u64, twice: bool) -> Result<Report, String> {
    let report = run(&options(seed))?;
    if twice && run(&options(seed))? != report {
        return Err(format!("seed {seed} did not repeat"));
    }
    Ok(report)
}

/// Runs seeds until one fails.
fn run_all(seeds: &[u64], twice: bool) -> Report {
    let next = AtomicUsize::new(0);
    let next = || seeds.get(next.fetch_add(1, Ordering::Relaxed)).copied();
    let (all, _, failure) = runs::run_all(THREADS, &next, &|seed| run_one(seed, twice));
    println!("{} seeds in all: {all}\n{}", seeds.len(), all.tally);
    if let Some((seed, why)) = failure {
        println!("{why}");
        println!("{}", runs::explain(&options(seed), "members"));
        panic!("seed {seed} failed, see above");
    }
    all
}

/// The one seed that is asked for.
fn only() -> Option<u64> {
    std::env::var("COFFER_SEED").ok()?.parse().ok()
}

/// What happened in the run that is asked for, line by line.
#[test]
fn a_story_is_written_where_one_is_wanted() {
    let Some(file) = std::env::var_os("COFFER_STORY") else { return };
    let (outcome, _, story) = tell(&options(only().unwrap_or(1)));
    std::fs::write(file, story.join("\n")).unwrap();
    println!("{outcome:?}");
}

#[test]
fn fixed_seeds_run_alike_each_time() {
    let seeds: Vec<u64> = only().map_or((0..FIXED).collect(), |seed| vec![seed]);
    run_all(&seeds, true);
}

#[test]
fn fresh_seeds_lose_nothing_and_tell_nothing_wrong() {
    if only().is_some() {
        return;
    }
    #[allow(clippy::disallowed_methods, reason = "seeds are to differ from run to run")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let first = now * 100_000;
    let seeds: Vec<u64> = (first..first + if long() { FRESH_LONG } else { FRESH }).collect();
    println!("seeds from {first} on");
    let all = run_all(&seeds, false);
    let count = seeds.len() as u64;
    assert!(all.acknowledged as u64 >= 500 * count && all.tally.faults() >= 5 * count);
    let least = count / SEEDS_PER_HAPPENING;
    let rare = all.tally.rarer_than(least);
    assert!(rare.is_empty(), "these happened less than {least} times: {rare:?}");
    let work = all.page_work;
    let enough = work.checkpoints.min(work.from_pages).min(work.spilled) > count;
    assert!(enough, "the page files were not at work: {work:?}");
}
