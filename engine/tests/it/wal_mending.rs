//! Damaged logs of members whose others have what is missing: what is left is a log as it was once, and what it lacks is known.

use crate::wal_rig::{Content, Rig, content_at, open, segments, small_options};
use coffer_engine::disk::sim::SimDisk;
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::wal::{Checkpoint, HardState, LogEntry, Loss, NewBatch, Opened, Wal, WalOptions};
use std::path::Path;

const SEEDS: u64 = 1_500;
const SECTOR: usize = 512;

/// Appends as raft does: what is committed is never replaced.
fn append(rig: &mut Rig) {
    let last = rig.content.last_index();
    let HardState { term, vote, commit } = rig.content.hard_state;
    let replaced = if rig.rng.once_in(6) { rig.rng.below(4).min(last - commit) } else { 0 };
    let term = term + u64::from(replaced > 0 || rig.rng.once_in(10));
    let count = rig.rng.below(4);
    let first = last - replaced + 1;
    let entries: Vec<LogEntry> = (first..first + count)
        .map(|index| LogEntry::new(index, term, vec![index as u8 + 1; rig.rng.below(1_500) as usize]))
        .collect();
    let end = if count == 0 { last } else { first + count - 1 };
    let commit = commit.max(rig.rng.between(commit, end).min(if replaced > 0 { first - 1 } else { end }));
    let vote = if rig.rng.once_in(3) { rig.rng.below(4) } else { vote };
    rig.append(NewBatch { hard_state: HardState { term, vote, commit }, entries });
}

/// The states that the log was in from sequence `from` on.
fn states(rig: &Rig, from: u64) -> impl Iterator<Item = Content> {
    let sequences = std::iter::once(0).chain(rig.appended.iter().map(|(sequence, _)| *sequence));
    sequences.filter(move |&sequence| sequence >= from).map(|sequence| content_at(&rig.appended, sequence))
}

fn last(content: &Content) -> (u64, u64) {
    content.entries.values().next_back().map_or((0, 0), |entry| (entry.term, entry.index))
}

/// Zeroes a sector, flips a bit, or makes a sector unreadable, somewhere in the log.
fn damage(disk: &SimDisk, rng: &mut Rng) -> String {
    let files = segments(disk);
    let Some(path) = files.get(rng.below(files.len().max(1) as u64) as usize) else {
        return "nothing".to_owned();
    };
    let mut bytes = disk.read_file(path).expect("it is there");
    let at = rng.below((bytes.len() / SECTOR).max(1) as u64) as usize * SECTOR;
    let Some(sector) = bytes.get_mut(at..at + SECTOR) else { return "an empty file".to_owned() };
    match rng.below(8) {
        0 => {
            disk.refuse_reads(path, at as u64 / 4096 * 4096, 4096);
            return format!("{} at {at}, unreadable", path.display());
        }
        1 | 2 => sector[rng.below(SECTOR as u64) as usize] ^= 1 << rng.below(8),
        _ => sector.fill(0),
    }
    disk.write_file(path, bytes);
    format!("{} at {at}", path.display())
}

/// What a mended log has, held against all that was ever appended.
fn judge(rig: &Rig, pages: Checkpoint, acked: u64, opened: &Opened, found: Content, loss: Option<Loss>) {
    let found = found.above(pages.applied);
    // the state it was in once, and nothing that was not committed then is called so
    let was = states(rig, 0).any(|state| {
        let commit = state.hard_state.commit.max(pages.applied);
        opened.hard_state.commit <= commit && state.above(pages.applied).entries == found.entries
    });
    assert!(was, "it never held {:?}", found.entries.keys());
    let HardState { term, vote, .. } = opened.hard_state;
    let mut acknowledged = states(rig, acked);
    match loss {
        None => assert!(acknowledged.any(|state| {
            let same = (state.hard_state.term, state.hard_state.vote) == (term, vote);
            same && state.above(pages.applied).entries == found.entries
        })),
        Some(Loss::Entries { term: owed, index }) => assert!(acknowledged.any(|state| {
            last(&state) == (owed, index) && (state.hard_state.term, state.hard_state.vote) == (term, vote)
        })),
        Some(Loss::Unknown) => {}
    }
}

/// Runs one log, damages it and mends it: what was missing, if it had to be mended.
fn run(seed: u64, options: &WalOptions) -> Option<Option<Loss>> {
    let mut rig = Rig::new(seed, options.clone());
    let mut pages = Checkpoint::default();
    for _ in 0..rig.rng.between(3, 40) {
        append(&mut rig);
        (0..rig.rng.below(5)).for_each(|_| _ = rig.turn());
        if rig.rng.once_in(12) {
            // the page file may be ahead of what the log names
            let durable = content_at(&rig.appended, rig.wal.durable());
            let applied = durable.hard_state.commit.min(durable.last_index());
            let term = durable.entries.get(&applied).map_or(0, |entry| entry.term);
            pages = Checkpoint { tx: pages.tx + 1, applied: applied.max(pages.applied), term };
            if rig.rng.once_in(2) {
                rig.wal.set_checkpoint(pages.tx, pages.applied);
                rig.wal.release(pages.applied);
            }
        }
    }
    match rig.rng.below(3) {
        0 => rig.settle(),
        1 => rig.disk.kill(),
        _ => rig.disk.power_cut(),
    }
    let acked = rig.wal.durable();
    let mut rng = Rng::new(seed);
    let places: Vec<String> = (0..rng.between(1, 2)).map(|_| damage(&rig.disk, &mut rng)).collect();
    let mut disk = rig.disk.fork(seed);
    let before = open(&mut disk, options.clone(), 0);
    if let Ok((_, opened, found)) = before {
        let all = opened.last_seq >= acked || opened.rotten;
        let recycled = rig.wal.stats().segments_recycled > 0;
        assert!(all || recycled, "seed {seed}: {places:?}: {acked} were acknowledged, {opened:?}");
        drop(found);
        return None;
    }
    let mut disk = rig.disk.fork(seed);
    let mended = Wal::mend(&mut disk, options.clone(), pages, true).expect("the disk works");
    let mended = mended.unwrap_or_else(|| panic!("seed {seed}: {places:?}: not mended, {:?}", before.err()));
    let (wal, opened, found) = open(&mut disk, options.clone(), 0)
        .unwrap_or_else(|fault| panic!("seed {seed}: {places:?}: {fault}"));
    assert_eq!(wal.loss(), mended.loss);
    assert_eq!(mended.last, found.last_index().max(pages.applied));
    println!("seed {seed}: {places:?}: {mended:?}, the page file has {}", pages.applied);
    let rest = wal.rest(&mut disk).expect("it is read");
    let known = matches!(mended.loss, Some(Loss::Entries { .. }));
    let has = |state: Content| rest.iter().all(|entry| state.entries.get(&entry.index) == Some(entry));
    assert!(!known || states(&rig, acked).any(has), "seed {seed}: {places:?}: {rest:?} was never there");
    judge(&rig, pages, acked, &opened, found, mended.loss);
    Some(mended.loss)
}

#[test]
fn a_damaged_log_is_mended_and_what_it_lacks_is_known() {
    let large = WalOptions { segment_bytes_min: 256 << 10, segment_bytes_max: 256 << 10, ..small_options(1) };
    let mut seen = [0; 3];
    for seed in 0..SEEDS {
        let options = if seed % 2 == 0 { small_options(1) } else { large.clone() };
        match run(seed, &options) {
            Some(None) => seen[0] += 1,
            Some(Some(Loss::Entries { .. })) => seen[1] += 1,
            Some(Some(Loss::Unknown)) => seen[2] += 1,
            None => {}
        }
    }
    println!("nothing lost, entries lost, unknown: {seen:?}");
    assert!(seen.iter().all(|&times| times > SEEDS / 100), "{seen:?}");
}

#[test]
fn without_others_a_log_that_lacks_something_stays_as_it_is() {
    let options = small_options(1);
    let mut rig = Rig::new(1, options.clone());
    (0..10).for_each(|_| append(&mut rig));
    rig.settle();
    let first = segments(&rig.disk).remove(0);
    rig.disk.zero_sector(&first, 4096);
    let files = rig.disk.files();
    let mut disk = rig.disk.clone();
    let mended = Wal::mend(&mut disk, options.clone(), Checkpoint::default(), false).expect("the disk works");
    assert_eq!((mended, rig.disk.files()), (None, files));
    // all of it stands in the page file
    let applied = rig.content.last_index();
    let pages = Checkpoint { tx: 9, applied, term: rig.content.hard_state.term };
    let mended =
        Wal::mend(&mut disk, options.clone(), pages, false).expect("the disk works").expect("it is mended");
    assert_eq!((mended.last, mended.loss), (applied, None));
    let (_, opened, found) = open(&mut disk, options, 0).expect("it opens");
    assert_eq!((opened.checkpoint, found.entries.len(), opened.fresh), ((9, applied), 0, false));
}

#[test]
fn a_note_of_a_loss_stays_until_it_is_made_good() {
    let options = small_options(1);
    let mut disk = SimDisk::new(1);
    let (mut wal, ..) = open(&mut disk, options.clone(), 0).expect("it opens");
    wal.note_loss(&mut disk, Loss::Entries { term: 2, index: 9 }).expect("it is written");
    disk.power_cut();
    let (wal, ..) = open(&mut disk, options.clone(), 0).expect("it opens");
    assert_eq!(wal.loss(), Some(Loss::Entries { term: 2, index: 9 }));
    let mut rig = Rig::on(disk, 1, options.clone()).expect("it opens");
    rig.wal.made_good();
    rig.settle();
    assert!(!rig.disk.files().iter().any(|file| file == Path::new("/member/wal/owed")));
    let (wal, ..) = open(&mut rig.disk, options, 0).expect("it opens");
    assert_eq!(wal.loss(), None);
}
