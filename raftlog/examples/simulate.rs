//! Simulates clusters for as long as you let it, each from a seed that nobody had before, and prints what happened in all.
//!
//! ```text
//! cargo run --profile ci -p coffer-raftlog --example simulate -- [SECONDS [KIND [THREADS]]]
//! ```
//! KIND: `members` (default), `clients` (many of them, who have much done at once), `crowds` (thousands),
//! `crashes` (one member that crashes all the time), or `all` in turn. A run that fails is cut down to the moves that matter, and told.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a program that tells how long it ran")]

use coffer_raftlog::sim::runs;
use coffer_raftlog::sim::workload::{Report, WorkloadOptions, run};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Between two lines that say how far it is.
const TELL_EVERY: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize, otherwise| args.get(at).map_or(Ok(otherwise), |text| text.parse());
    let kind = args.get(1).map_or("members", String::as_str);
    let (Ok(seconds), Ok(threads), true) =
        (number(0, 60), number(2, 2), ["members", "clients", "crowds", "crashes", "all"].contains(&kind))
    else {
        println!("usage: simulate [SECONDS [members|clients|crowds|crashes|all [THREADS]]]");
        return ExitCode::FAILURE;
    };
    let kind_of = |seed: u64| match kind {
        "all" => ["members", "clients", "crowds", "crashes"][(seed % 4) as usize],
        kind => kind,
    };
    let begun = Instant::now();
    let first = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs()) * 100_000;
    let (seed, acknowledged, crashes) = (AtomicU64::new(first), AtomicU64::new(0), AtomicU64::new(0));
    let told = AtomicU64::new(0);
    let next = || (begun.elapsed().as_secs() < seconds).then(|| seed.fetch_add(1, Ordering::Relaxed));
    let run_one = |seed| -> Result<Report, String> {
        let report = run(&WorkloadOptions::of_kind(kind_of(seed), seed))?;
        acknowledged.fetch_add(report.acknowledged as u64, Ordering::Relaxed);
        crashes.fetch_add(report.crashes, Ordering::Relaxed);
        let now = begun.elapsed().as_secs() / TELL_EVERY.as_secs();
        if told.fetch_max(now, Ordering::Relaxed) < now {
            let (commands, crashes) = (acknowledged.load(Ordering::Relaxed), crashes.load(Ordering::Relaxed));
            println!("{now} min: {commands} commands acknowledged, {crashes} crashes");
        }
        Ok(report)
    };
    let (all, seeds, failure) = runs::run_all(threads as usize, &next, &run_one);
    println!(
        "{kind}: {seeds} seeds from {first} on in {} s: {all}\n{}",
        begun.elapsed().as_secs(),
        all.tally
    );
    let Some((seed, why)) = failure else { return ExitCode::SUCCESS };
    println!("{why}");
    println!("{}", runs::explain(&WorkloadOptions::of_kind(kind_of(seed), seed), kind_of(seed)));
    ExitCode::FAILURE
}
