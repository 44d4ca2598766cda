//! Pages that have left memory since they were checked. The system brings them back when they are touched, from a medium that may have
//! rotted meanwhile. So they count as not touched yet, and are read and checked as if for the first time.
//!
//! The whole file is looked at once a second, in pieces; a large one takes longer. What leaves memory and is touched again before
//! that is left to the scrub.

use super::map_pages::MapPages;
use crate::Micros;

/// From the beginning of one look at the file to the next one, at the least.
const ROUND_US: Micros = 1_000_000;
/// Between two pieces.
const PIECE_US: Micros = 20_000;
/// Pages of a piece: what they take is far below a millisecond.
const PIECE_PAGES: u32 = 4_096;

/// Where the look is.
#[derive(Debug)]
pub(super) struct Evicted {
    /// `None`: there is no map that can tell.
    at: Option<Micros>,
    /// It could before. One that cannot for a moment, for want of memory, is asked again.
    has_told: bool,
    next: u32,
    begun: Micros,
}

impl Evicted {
    pub(super) fn new(now: Micros) -> Evicted {
        Evicted { at: Some(now), has_told: false, next: 0, begun: now }
    }

    /// Looks at the next piece of a file with so many pages, if it is time.
    pub(super) fn step(&mut self, map: Option<&MapPages>, pages_end: u64, now: Micros) {
        if self.at.is_none_or(|at| now < at) {
            return;
        }
        if self.next == 0 {
            self.begun = now;
        }
        let end = self.next.saturating_add(PIECE_PAGES);
        self.has_told |= map.is_some_and(|map| map.forget_evicted(self.next, end));
        self.next = if u64::from(end) < pages_end { end } else { 0 };
        let next = if self.next == 0 { self.begun + ROUND_US } else { now };
        self.at = self.has_told.then_some(next.max(now + PIECE_US));
    }

    /// When it is time again.
    pub(super) fn wakeup(&self) -> Option<Micros> {
        self.at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{BLOCK_BYTES, FileMap};
    use std::io;
    use std::path::PathBuf;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// A map that can tell what is in memory, or not.
    #[derive(Default)]
    struct Telling(AtomicBool);

    impl FileMap for Telling {
        fn page(&self, _page: u32) -> &[u8; BLOCK_BYTES] {
            &[0; BLOCK_BYTES]
        }

        fn populate(&self, _first: u32, _pages: u32) -> io::Result<()> {
            Ok(())
        }

        fn read_ahead(&self, _first: u32, _pages: u32) {}

        fn tell_in_memory(&self, _first: u32, _told: &mut [u8]) -> bool {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn a_file_is_looked_at_once_a_second_and_a_map_that_fails_for_a_moment_is_asked_again() {
        let telling = Arc::new(Telling::default());
        let map = MapPages::new(telling.clone(), PathBuf::new());
        let look = |evicted: &mut Evicted, now| {
            evicted.step(Some(&map), u64::from(PIECE_PAGES) + 1, now);
            evicted.wakeup()
        };
        assert_eq!(look(&mut Evicted::new(7), 7), None, "a map that never can tell is not asked again");
        telling.0.store(true, Ordering::Relaxed);
        let mut evicted = Evicted::new(7);
        assert_eq!(look(&mut evicted, 7), Some(7 + PIECE_US));
        telling.0.store(false, Ordering::Relaxed);
        assert_eq!(look(&mut evicted, 7 + PIECE_US), Some(7 + ROUND_US));
    }
}
