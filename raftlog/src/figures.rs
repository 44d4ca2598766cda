//! What a member says of itself in numbers.

use crate::durations::{CHECKPOINT_US_FIRST, COMPACTION_US_FIRST, Compactions, DurationBuckets};
use crate::lease_clock::LeaseClock;
use coffer_engine::store::StoreStats;
use coffer_engine::wal::WalStats;
use coffer_engine::{Micros, in_numbers};

/// Where agreement stands, read without a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Term.
    pub term: u64,
    /// The leader's member id, 0 if none is known.
    pub leader: u64,
    /// Commit index.
    pub commit: u64,
    /// Applied index.
    pub applied: u64,
    /// Last index in the log.
    pub last: u64,
    /// Whether writes are refused because the disk is full.
    pub no_space: bool,
    /// Leader changes seen since the start.
    pub leader_changes: u64,
    /// Proposals that failed.
    pub proposals_failed: u64,
    /// Proposals under way.
    pub proposals_pending: u64,
    /// Leases that were ended because their time was up.
    pub leases_expired: u64,
    /// Whether the log has lost entries that are not there again yet.
    pub lacks_entries: bool,
}

in_numbers!(Status {
    term,
    leader,
    commit,
    applied,
    last,
    no_space,
    leader_changes,
    proposals_failed,
    proposals_pending,
    leases_expired,
    lacks_entries,
});

/// All of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Figures {
    pub(crate) status: Status,
    pub(crate) lease_clock: LeaseClock,
    pub(crate) wal: WalStats,
    pub(crate) pages: StoreStats,
    /// How long checkpoints took.
    pub(crate) checkpoint_us_buckets: DurationBuckets,
    pub(crate) compactions: Compactions,
}

in_numbers!(Figures { status, lease_clock, wal, pages, checkpoint_us_buckets, compactions });

impl Figures {
    /// Durations of the log's durable writes.
    pub(crate) fn wal_sync_seconds(&self) -> HistogramSnapshot {
        histogram(&self.wal.write_us_buckets, CHECKPOINT_US_FIRST, self.wal.write_us_sum)
    }

    /// Durations of checkpoints.
    pub(crate) fn checkpoint_seconds(&self) -> HistogramSnapshot {
        histogram(&self.checkpoint_us_buckets, CHECKPOINT_US_FIRST, self.pages.checkpoint_us_sum)
    }

    /// Durations of compactions.
    pub(crate) fn compaction_seconds(&self) -> HistogramSnapshot {
        histogram(&self.compactions.us_buckets, COMPACTION_US_FIRST, self.compactions.us_sum)
    }
}

/// A histogram as Prometheus wants it: counts of the observations at or below each bound, in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramSnapshot {
    /// Upper bounds in seconds, ascending; the last bucket (without bound) is `count`.
    pub bounds: Vec<f64>,
    /// Cumulative counts, one for each bound.
    pub cumulative: Vec<u64>,
    /// Sum of all observations in seconds.
    pub sum: f64,
    /// Number of observations.
    pub count: u64,
}

/// A histogram of counts in buckets whose bound doubles each time.
fn histogram(buckets: &DurationBuckets, first: Micros, sum_us: u64) -> HistogramSnapshot {
    // the last bucket has none
    let bounds = buckets.len() - 1;
    let mut below = 0;
    let cumulative = buckets[..bounds]
        .iter()
        .map(|count| {
            below += count;
            below
        })
        .collect();
    HistogramSnapshot {
        bounds: (0..bounds).map(|nth| (first << nth) as f64 / 1e6).collect(),
        cumulative,
        sum: sum_us as f64 / 1e6,
        count: buckets.iter().sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_count_all_at_or_below_each_bound() {
        let mut figures = Figures::default();
        figures.wal.write_us_sum = 2_500_000;
        (figures.wal.write_us_buckets[0], figures.wal.write_us_buckets[1]) = (1, 1);
        figures.wal.write_us_buckets[14] = 1;
        let histogram = figures.wal_sync_seconds();
        assert_eq!((histogram.count, histogram.sum), (3, 2.5));
        assert_eq!(histogram.cumulative[..3], [1, 2, 2]);
        assert_eq!((histogram.bounds.len(), histogram.cumulative.len()), (14, 14));

        figures.pages.checkpoint_us_sum = 30_000;
        figures.checkpoint_us_buckets[4] = 2;
        let histogram = figures.checkpoint_seconds();
        assert_eq!((histogram.count, histogram.sum), (2, 0.03));
        assert_eq!(histogram.cumulative[3..5], [0, 2]);

        figures.compactions.us_sum = 350_000;
        (figures.compactions.us_buckets[1], figures.compactions.us_buckets[14]) = (1, 3);
        let histogram = figures.compaction_seconds();
        assert_eq!((histogram.count, histogram.sum), (4, 0.35));
        assert_eq!(histogram.cumulative[..3], [0, 1, 1]);
        assert_eq!((histogram.bounds[0], histogram.bounds[13]), (0.1, 819.2));
    }
}
