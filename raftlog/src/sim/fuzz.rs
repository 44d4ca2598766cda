//! A run from any bytes, for a fuzzer: they say how much is done, how often something befalls the members, and which faults and
//! changes are left out.
//!
//! ```text
//! input = seed (4 bytes) kind commands clients requests-at-once between-requests between-faults down between-checkpoints, a byte each;
//!         then bits: which moves are made. None: all
//! ```

use super::faults::FaultOptions;
use super::workload::{Report, WorkloadOptions, run};
use std::collections::BTreeSet;

const KINDS: [&str; 3] = ["members", "clients", "crashes"];
/// Bytes before those that choose the moves.
const HEAD: usize = 12;
/// Moves that can be chosen.
const MOVES_MAX: usize = 1_024;

/// The run that these bytes stand for.
fn options(input: &[u8]) -> WorkloadOptions {
    let at = |place: usize| u64::from(input.get(place).copied().unwrap_or(0));
    let seed = (0..4).fold(0, |seed, place| seed << 8 | at(place));
    let options = WorkloadOptions::of_kind(KINDS[at(4) as usize % KINDS.len()], seed);
    let mut cluster = options.cluster;
    cluster.snapshot_entries = Some(5 + at(11));
    let bits = input.get(HEAD..).unwrap_or_default();
    let chosen = (0..MOVES_MAX.min(bits.len() * 8)).filter(|bit| bits[bit / 8] >> (bit % 8) & 1 == 1);
    let chosen: BTreeSet<u64> = chosen.map(|bit| bit as u64).collect();
    cluster.moves = (!bits.is_empty()).then_some(chosen);
    // no more often than usual: members that never get anywhere show nothing
    let (soonest, latest) = options.faults.every_us;
    WorkloadOptions {
        cluster,
        acknowledged: 20 + 4 * at(5) as usize,
        crashes: options.crashes.min(10),
        least_faults: 0,
        clients: 1 + at(6) as usize,
        requests_at_once: (1, 1 + at(6).min(at(7) / 8)),
        request_every_us: (100, 500 + 40 * at(8)),
        faults: FaultOptions {
            every_us: (soonest, latest + latest * at(9) / 64),
            down_us: (0, 1_000 + 3_000 * at(10)),
            ..options.faults
        },
        ..options
    }
}

/// Runs it.
///
/// # Panics
/// If a member or its clients saw anything wrong.
pub fn fuzz(input: &[u8]) -> Report {
    coffer_engine::checksums::heed();
    let options = options(input);
    match run(&options) {
        Ok(report) => report,
        Err(why) => panic!("{why}\n{options:?}"),
    }
}

/// Inputs to begin with: of each kind one that lets everything happen, and one that leaves half of it out.
pub fn seeds() -> Vec<Vec<u8>> {
    let usual = |kind| [0, 0, 0, kind, kind, 100, 8, 0, 60, 0, 40, 45].to_vec();
    let some = |kind| [usual(kind), vec![0b0101_0101; 16]].concat();
    (0..KINDS.len() as u8).flat_map(|kind| [usual(kind), some(kind)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_a_run() {
        let mut inputs = seeds();
        inputs.extend([vec![], vec![0xff; 3], vec![0xff; HEAD + 5]]);
        let reports: Vec<Report> = inputs.iter().map(|input| fuzz(input)).collect();
        assert!(reports.iter().all(|report| report.acknowledged >= 20));
        assert!(reports.iter().any(|report| report.crashes > 0));
    }
}
