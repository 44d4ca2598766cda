//! A damaged log made usable, for a member whose others have what it lacks: opening refuses one, and alone that is right.
//!
//! ```text
//! all segments, block by block > batches that are whole, and where some are missing
//!   > the entries behind the page file's last one, up to the first that is missing > loss.rs notes what was behind them
//!   > what stands behind that is kept in the file `rest`: others may have lost it
//!   > one new segment with these entries gets its name: from then on the log begins there
//! ```
//! - Damage in what the page file has costs nothing.
//! - Term and vote are those of the newest head that can be read, wherever it stands.
//! - What is kept is the log as it was before the first missing batch, and only what was known committed by then is called so:
//!   the batch that is missing may have replaced what was not.
//! - Ended anywhere, the next start finds the same damage and does the same again.

use super::batch::{BatchHead, Place, claimed_batch_bytes, encode, entry_bytes, set_lengths, term_runs};
use super::blocking::{SharedDisk, unexpected};
use super::loss::{self, Loss};
use super::opening::{checked, create_part, remove_if_there};
use super::rot::{Life, is_rot};
use super::segment::{FIRST_BATCH, FirstBlock, LogEnd, SegmentHeader, segment_of_name, segment_path};
use super::{HardState, LogEntry, NewBatch, Wal, WalOptions};
use crate::disk::{BLOCK_BYTES, Disk, Done, FileId, IoBuf, Op};
use crate::error::Fault;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Bytes read at once.
const READ_BYTES: usize = 1 << 20;
/// Bodies of one batch together, in bytes.
const BODY_BYTES: usize = 1 << 20;
/// All that one segment holds, in bytes: what comes behind it counts as missing.
const KEPT_BYTES_MAX: usize = 1 << 30;

/// What stands in the page file, durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// Its transaction.
    pub tx: u64,
    /// The last entry applied in it.
    pub applied: u64,
    /// That one's term.
    pub term: u64,
}

/// What came of mending a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mended {
    /// The last entry that it has, or that the page file has.
    pub last: u64,
    /// What is missing behind that, if anything is.
    pub loss: Option<Loss>,
}

/// A batch that stands in a segment, with its entries if they are whole.
type Found = (BatchHead, Option<Vec<LogEntry>>);

/// What is known of a segment before all of it is read.
struct Segment {
    number: u64,
    header: Option<SegmentHeader>,
    /// The end of the one before, as this one's first batch has it.
    before: Option<LogEnd>,
    is_blank: bool,
    is_read: bool,
}

/// The log as far as it was gone over.
#[derive(Default)]
struct Survey {
    /// What the page file has.
    applied: u64,
    /// The end of what was gone over, if that has begun.
    is_begun: bool,
    end: LogEnd,
    epoch: u64,
    hard_state: HardState,
    checkpoint: (u64, u64),
    /// The entries behind the page file's, up to the first that is missing, and what was known committed by then.
    kept: Vec<LogEntry>,
    kept_bytes: usize,
    commit: u64,
    /// Something is missing behind them.
    is_cut: bool,
    /// The newest entries behind that.
    rest: BTreeMap<u64, LogEntry>,
    /// Term and index of the log's last entry.
    last: (u64, u64),
    /// There may have been others behind that one.
    unknown: bool,
    damaged: bool,
}

impl Wal {
    /// Makes a log usable that [`Wal::open`] refuses, or that ends before the page file does, and says what it lacks then; `None`:
    /// nothing is wrong with it, or this cannot help, and nothing was changed. Where something is missing it does so only with
    /// `may_lose`, and leaves a note of it ([`Wal::loss`]). Nothing else may be under way on the disk.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn mend(
        disk: &mut dyn Disk,
        options: WalOptions,
        pages: Checkpoint,
        may_lose: bool,
    ) -> Result<Option<Mended>, Fault> {
        let (disk, options) = (&mut SharedDisk::new(disk), checked(options)?);
        let Some(segments) = first_blocks(disk, &options)? else { return Ok(None) };
        let survey = survey(disk, &options, &segments, pages)?;
        let loss = match (survey.unknown, survey.is_cut) {
            (true, _) => Some(Loss::Unknown),
            (false, true) => Some(Loss::Entries { term: survey.last.0, index: survey.last.1 }),
            (false, false) => None,
        };
        let is_whole = !survey.damaged && loss.is_none();
        if is_whole || survey.checkpoint.1 > pages.applied || (loss.is_some() && !may_lose) {
            return Ok(None);
        }
        if let Some(loss) = loss {
            let noted = loss::read(disk, &options.dir, &options.owner)?;
            loss::write(disk, &options.dir, &options.owner, noted.map_or(loss, |noted| noted.and(loss)))?;
        }
        let last = survey.kept.last().map_or(pages.applied, |last| last.index);
        let number = segments.last().map_or(0, |last| last.number) + 1;
        write(disk, &options, number, survey, pages)?;
        // opening would look at them, too
        for old in &segments {
            remove_if_there(disk, &segment_path(&options.dir, old.number))?;
        }
        Ok(Some(Mended { last, loss }))
    }
}

impl Wal {
    /// Entries that stood behind the first one that is missing, as they were written last; with gaps between them. Nothing else may be
    /// under way on the disk.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn rest(&self, disk: &mut dyn Disk) -> Result<Vec<LogEntry>, Fault> {
        read_rest(&mut SharedDisk::new(disk), &self.options)
    }
}

/// The first blocks of all segments; `None` if one is another log's.
fn first_blocks(disk: &mut SharedDisk<'_>, options: &WalOptions) -> Result<Option<Vec<Segment>>, Fault> {
    let dir = &options.dir;
    disk.run_named("create", dir, Op::CreateDir { dir: dir.clone() })?;
    let names = match disk.run_named("list", dir, Op::List { dir: dir.clone() })? {
        Done::Names(names) => names,
        other => return Err(unexpected("list", dir, &other)),
    };
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_of_name(name)).collect();
    numbers.sort_unstable();
    let mut segments = Vec::with_capacity(numbers.len());
    for number in numbers {
        let (bytes, is_read) = load(disk, &segment_path(dir, number), 2 * BLOCK_BYTES)?;
        let block = FirstBlock::read(&bytes[..bytes.len().min(BLOCK_BYTES)]);
        let header = match &block {
            FirstBlock::OtherFormat(_) => return Ok(None),
            FirstBlock::Header(header) if header.owner != options.owner => return Ok(None),
            FirstBlock::Header(header) if header.segment == number => Some(header.clone()),
            _ => None,
        };
        let place = Place { owner: options.owner, segment: number, offset: FIRST_BATCH };
        let first =
            bytes.get(BLOCK_BYTES..).and_then(|block| BatchHead::read(&place, block, usize::MAX).ok());
        let is_blank = block == FirstBlock::Blank;
        segments.push(Segment { number, header, before: first.map(|head| head.before), is_blank, is_read });
    }
    Ok(Some(segments))
}

/// A file's bytes, up to `bytes_max` of them, and whether the disk gave all; those that it did not give are zeros.
fn load(disk: &mut SharedDisk<'_>, path: &Path, bytes_max: usize) -> Result<(Vec<u8>, bool), Fault> {
    let op = Op::Open { path: path.to_path_buf(), create: false, cached: false };
    let (file, bytes) = match disk.run_named("open", path, op)? {
        Done::Opened(file, bytes) => (file, usize::try_from(bytes).unwrap_or(usize::MAX).min(bytes_max)),
        other => return Err(unexpected("open", path, &other)),
    };
    // what a killed process left in the cache only may go: it is copied, and then durable
    let _ = disk.run(Op::Sync { file });
    let _ = disk.run(Op::DropCache { file });
    let (mut out, mut is_read) = (vec![0; bytes], true);
    for (at, piece) in (0..).step_by(READ_BYTES).zip(out.chunks_mut(READ_BYTES)) {
        if !read_into(disk, file, at, piece) {
            for (inside, block) in (0..).step_by(BLOCK_BYTES).zip(piece.chunks_mut(BLOCK_BYTES)) {
                is_read &= read_into(disk, file, at + inside, block);
            }
        }
    }
    disk.run_named("close", path, Op::Close { file })?;
    Ok((out, is_read))
}

/// Whether the disk gave the bytes.
fn read_into(disk: &mut SharedDisk<'_>, file: FileId, offset: u64, out: &mut [u8]) -> bool {
    let buf = IoBuf::zeroed(out.len().next_multiple_of(BLOCK_BYTES));
    let (buf, result) = disk.run(Op::Read { file, offset, buf });
    if let (Ok(Done::Read(bytes)), Some(buf)) = (&result, &buf) {
        let there = out.len().min(*bytes);
        out[..there].copy_from_slice(&buf.as_slice()[..there]);
    }
    result.is_ok()
}

/// The batches that stand in a segment, of the life that its header or its first one names.
fn batches(options: &WalOptions, segment: &Segment, bytes: &[u8]) -> Vec<Found> {
    let mut found: Vec<Found> = Vec::new();
    let mut life = segment.header.as_ref().map(|header| (header.epoch, header.salt));
    let mut at = FIRST_BATCH as usize;
    while let Some(rest) = bytes.get(at..).filter(|rest| rest.len() >= BLOCK_BYTES) {
        let place = Place { owner: options.owner, segment: segment.number, offset: at as u64 };
        let head = BatchHead::read(&place, rest, rest.len()).ok();
        let head =
            head.filter(|head| *life.get_or_insert((head.epoch, head.salt)) == (head.epoch, head.salt));
        at += head.as_ref().map_or(BLOCK_BYTES, |head| head.batch_bytes);
        found.extend(head.map(|head| {
            let entries = head.read_entries(&rest[..head.batch_bytes]).ok();
            (head, entries)
        }));
    }
    found
}

fn survey(
    disk: &mut SharedDisk<'_>,
    options: &WalOptions,
    segments: &[Segment],
    pages: Checkpoint,
) -> Result<Survey, Fault> {
    let damaged = segments.iter().any(|segment| !segment.is_read);
    let mut survey = Survey { applied: pages.applied, damaged, ..Survey::default() };
    // where each segment ends, as the one behind it says
    let ends = segments
        .iter()
        .filter_map(|next| next.header.as_ref().map(|header| header.predecessor).or(next.before));
    let ends: BTreeMap<u64, LogEnd> = ends.map(|end| (end.segment, end)).collect();
    let headers = || segments.iter().filter_map(|segment| segment.header.as_ref());
    let first = headers().map(|header| header.first_segment).max().unwrap_or(0);
    let is_begun = |segment: &&Segment| segment.header.is_some() || segment.before.is_some();
    let last = segments.iter().rfind(is_begun).map_or(0, |segment| segment.number);
    for segment in segments.iter().filter(|segment| segment.number >= first) {
        let (bytes, is_read) = load(disk, &segment_path(&options.dir, segment.number), usize::MAX)?;
        survey.damaged |= !is_read;
        let found = batches(options, segment, &bytes);
        if segment.number > last {
            // of a segment that was only kept ready nothing is there
            survey.misses(segment.is_blank || !found.is_empty());
            continue;
        }
        if let Some(header) = &segment.header {
            survey.begin(header);
        }
        survey.damaged |= segment.header.is_none();
        match ends.get(&segment.number) {
            Some(end) => {
                found
                    .into_iter()
                    .take_while(|(head, _)| head.offset < end.offset)
                    .for_each(|found| survey.take(found));
                survey.misses(survey.end.number < end.number);
            }
            None => survey.take_last(options, segment, &bytes, found),
        }
    }
    let ready = segments.iter().filter(|segment| segment.number > last).count();
    survey.misses(!survey.is_begun || ready > super::ahead::READY_SEGMENTS + 1);
    // an old one, or one whose last segments are gone
    let known = survey.last.1.max(survey.checkpoint.1);
    survey.misses(known < pages.applied || survey.hard_state.commit > known.max(pages.applied));
    survey.hard_state.term = survey.hard_state.term.max(pages.term);
    Ok(survey)
}

impl Survey {
    /// With `missing`, nobody knows what of.
    fn misses(&mut self, missing: bool) {
        self.damaged |= missing;
        self.is_cut |= missing;
        self.unknown |= missing;
    }

    /// What a segment's header says.
    fn begin(&mut self, header: &SegmentHeader) {
        if self.end.number <= header.predecessor.number {
            (self.is_begun, self.end) = (true, header.predecessor);
            self.know(header.epoch, header.hard_state, header.checkpoint);
        }
    }

    fn know(&mut self, epoch: u64, hard_state: HardState, checkpoint: (u64, u64)) {
        self.epoch = self.epoch.max(epoch);
        self.hard_state = hard_state;
        if !self.is_cut {
            self.commit = hard_state.commit;
        }
        self.checkpoint = (self.checkpoint.0.max(checkpoint.0), self.checkpoint.1.max(checkpoint.1));
    }

    fn take(&mut self, (head, entries): Found) {
        if self.is_begun && head.number <= self.end.number {
            return; // a write of an earlier life that came late
        }
        self.misses(self.is_begun && head.number > self.end.number + 1);
        self.is_begun = true;
        if let Some(last) = head.last_index() {
            self.last = (head.runs.last().map_or(0, |(term, _)| *term), last);
            self.unknown = false;
            self.take_entries(head.first_index, last, entries);
        }
        self.end = LogEnd {
            segment: head.segment,
            offset: head.offset + head.batch_bytes as u64,
            number: head.number,
            seq: head.last_seq,
            crc: head.crc,
        };
        self.know(head.epoch, head.hard_state, head.checkpoint);
    }

    /// Entries from `first` to `last` took the place of all from `first` on.
    fn take_entries(&mut self, first: u64, last: u64, entries: Option<Vec<LogEntry>>) {
        self.damaged |= entries.is_none();
        let has_all = if entries.is_some() { first <= self.applied + 1 } else { last <= self.applied };
        if has_all {
            // whatever was missing before is in the page file
            self.kept.clear();
            (self.is_cut, self.kept_bytes) = (false, 0);
        }
        self.rest.split_off(&first);
        let Some(entries) = entries else {
            self.is_cut |= !has_all;
            return;
        };
        if self.is_cut {
            return self.rest.extend(entries.into_iter().map(|entry| (entry.index, entry)));
        }
        while self.kept.pop_if(|kept| kept.index >= first).is_some() {}
        let next = self.kept.last().map_or(self.applied + 1, |kept| kept.index + 1);
        self.kept_bytes += entries.iter().map(entry_bytes).sum::<usize>();
        if first > next || self.kept_bytes > KEPT_BYTES_MAX {
            self.is_cut = true;
            self.rest.extend(entries.into_iter().map(|entry| (entry.index, entry)));
        } else {
            self.kept.extend(entries.into_iter().filter(|entry| entry.index >= next));
        }
    }

    /// Of the last segment, what is behind the first missing batch counts only as far as some head says that it was durable.
    fn take_last(&mut self, options: &WalOptions, segment: &Segment, bytes: &[u8], found: Vec<Found>) {
        let durable = found.iter().map(|(head, _)| head.durable_number).max().unwrap_or(0);
        let of_batch = |(head, _): &Found| Life { epoch: head.epoch, salt: head.salt, recycled: false };
        let life = segment.header.as_ref().map(Life::of).or_else(|| found.first().map(of_batch));
        for (head, entries) in found {
            let (next, is_new) = (self.end.number + 1, head.number > self.end.number);
            let is_torn = head.number > next || entries.is_none();
            if is_new && is_torn && next > durable && self.is_begun {
                break;
            }
            self.take((head, entries));
        }
        let at = if self.end.segment == segment.number { self.end.offset } else { FIRST_BATCH };
        if let (Some(life), Some(rest)) = (life, bytes.get(at as usize..)) {
            let place = Place { owner: options.owner, segment: segment.number, offset: at };
            let claimed = claimed_batch_bytes(rest, rest.len()).min(rest.len());
            self.misses(is_rot(&place, life, &rest[..claimed]));
        }
    }
}

/// Writes the segment with which the log begins from now on, and what stood behind the first missing batch.
fn write(
    disk: &mut SharedDisk<'_>,
    options: &WalOptions,
    number: u64,
    survey: Survey,
    pages: Checkpoint,
) -> Result<(), Fault> {
    let Survey { end, epoch, hard_state, checkpoint, kept, mut rest, commit, .. } = survey;
    // numbers from 1 on: a log of which nothing is left is not a new one
    let predecessor = LogEnd { number: end.number.max(1), seq: end.seq.max(1), ..end };
    let header = SegmentHeader {
        owner: options.owner,
        segment: number,
        epoch: epoch + 1,
        salt: options.salt,
        bytes: 0,
        predecessor,
        recycled: false,
        first_segment: number,
        hard_state: HardState { commit: commit.min(pages.applied), ..hard_state },
        checkpoint: (checkpoint.0.max(pages.tx), checkpoint.1.max(pages.applied)),
    };
    if !rest.is_empty() {
        // that of an earlier time, as far as nothing newer is there
        let last = kept.last().map_or(pages.applied, |last| last.index);
        let earlier = read_rest(disk, options)?.into_iter().filter(|entry| entry.index > last);
        for entry in earlier {
            rest.entry(entry.index).or_insert(entry);
        }
        write_file(disk, options, header.clone(), rest.into_values(), 0, &rest_path(&options.dir))?;
    }
    write_file(disk, options, header, kept.into_iter(), commit, &segment_path(&options.dir, number))
}

/// Writes a file with these entries, in the form of a segment; it gets its name when it is durable.
fn write_file(
    disk: &mut SharedDisk<'_>,
    options: &WalOptions,
    header: SegmentHeader,
    entries: impl Iterator<Item = LogEntry>,
    commit: u64,
    path: &Path,
) -> Result<(), Fault> {
    let part = options.dir.join("mended.tmp");
    let file = create_part(disk, &part)?;
    let (known, before) = (header.hard_state.commit, header.predecessor);
    let mut writer = Writer { file, part: &part, header, at: FIRST_BATCH, before, commit: known };
    let (mut batch, mut bytes): (Vec<LogEntry>, usize) = (Vec::new(), 0);
    for entry in entries {
        let follows = batch.last().is_none_or(|last| last.index + 1 == entry.index);
        if !follows || bytes >= BODY_BYTES {
            writer.write(disk, std::mem::take(&mut batch), commit)?;
            bytes = 0;
        }
        bytes += entry_bytes(&entry);
        batch.push(entry);
    }
    if !batch.is_empty() {
        writer.write(disk, batch, commit)?;
    }
    // the mark
    writer.write(disk, Vec::new(), commit)?;
    writer.end(disk)?;
    disk.run_named("rename", &part, Op::Rename { from: part.clone(), to: path.to_path_buf() })?;
    disk.run_named("sync", &options.dir, Op::SyncDir { dir: options.dir.clone() }).map(drop)
}

/// Where the entries stand that came after a missing one.
pub(super) fn rest_path(dir: &Path) -> PathBuf {
    dir.join("rest")
}

/// Those entries, as far as they are whole; none where there is no such file.
pub(super) fn read_rest(disk: &mut SharedDisk<'_>, options: &WalOptions) -> Result<Vec<LogEntry>, Fault> {
    let path = rest_path(&options.dir);
    let there = disk.run_named("list", &options.dir, Op::List { dir: options.dir.clone() })?;
    let Done::Names(names) = there else { return Err(unexpected("list", &options.dir, &there)) };
    if !names.iter().any(|name| Some(name.as_os_str()) == path.file_name()) {
        return Ok(Vec::new());
    }
    let (bytes, _) = load(disk, &path, usize::MAX)?;
    let FirstBlock::Header(header) = FirstBlock::read(&bytes[..bytes.len().min(BLOCK_BYTES)]) else {
        return Ok(Vec::new());
    };
    let segment = Segment {
        number: header.segment,
        header: Some(header),
        before: None,
        is_blank: false,
        is_read: true,
    };
    let found = batches(options, &segment, &bytes);
    Ok(found.into_iter().filter_map(|(_, entries)| entries).flatten().collect())
}

struct Writer<'p> {
    file: FileId,
    part: &'p Path,
    header: SegmentHeader,
    at: u64,
    before: LogEnd,
    /// What the last batch called committed.
    commit: u64,
}

impl Writer<'_> {
    /// Writes a batch, or, without entries, the mark.
    fn write(&mut self, disk: &mut SharedDisk<'_>, entries: Vec<LogEntry>, commit: u64) -> Result<(), Fault> {
        let header = &self.header;
        let last = entries.last().map(|last| last.index);
        // no batch calls more committed than the log holds with it
        self.commit = last.map_or(self.commit, |last| commit.min(last).max(self.commit));
        let batch = NewBatch { hard_state: HardState { commit: self.commit, ..header.hard_state }, entries };
        let mut head = BatchHead {
            segment: header.segment,
            offset: self.at,
            epoch: header.epoch,
            salt: header.salt,
            number: self.before.number + 1,
            first_seq: self.before.seq + 1,
            last_seq: self.before.seq + u64::from(last.is_some()),
            before: self.before,
            mark: last.is_none(),
            hard_state: batch.hard_state,
            durable_number: self.before.number,
            checkpoint: header.checkpoint,
            first_segment: header.segment,
            first_index: batch.entries.first().map_or(0, |entry| entry.index),
            entry_count: u32::try_from(batch.entries.len()).unwrap_or(u32::MAX),
            runs: term_runs(batch.entries.iter()),
            head_bytes: 0,
            body_bytes: 0,
            batch_bytes: 0,
            crc: 0,
        };
        set_lengths(&mut head, batch.entries.iter().map(entry_bytes).sum());
        let mut buf = IoBuf::zeroed(head.batch_bytes);
        let crc = encode(&head, &header.owner, [&batch].into_iter(), buf.as_mut_slice());
        disk.run_named("write", self.part, Op::Write { file: self.file, offset: self.at, buf })?;
        self.at += head.batch_bytes as u64;
        self.before =
            LogEnd { segment: head.segment, offset: self.at, number: head.number, seq: head.last_seq, crc };
        Ok(())
    }

    /// Writes the header, and makes all durable.
    fn end(mut self, disk: &mut SharedDisk<'_>) -> Result<(), Fault> {
        self.header.bytes = self.at;
        let mut buf = IoBuf::zeroed(BLOCK_BYTES);
        self.header.encode(buf.as_mut_slice());
        let file = self.file;
        disk.run_named("write", self.part, Op::Write { file, offset: 0, buf })?;
        disk.run_named("sync", self.part, Op::Sync { file })?;
        disk.run_named("close", self.part, Op::Close { file }).map(drop)
    }
}
