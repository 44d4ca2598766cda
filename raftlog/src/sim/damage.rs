//! What befalls the files of a simulated member: lost, damaged while it is down, or by a disk that errs while it runs. Who is hit, and
//! when, is decided in `changes.rs`, so that one good copy of everything is left.

use super::cluster::Cluster;
use coffer_engine::disk::sim::rng::Rng;
use std::path::{Path, PathBuf};

impl Cluster {
    /// Takes all files of a member that does not run.
    pub fn empty_disk(&mut self, id: u64) {
        let disk = &self.seat(id).disk;
        disk.files().iter().for_each(|file| disk.remove_file(file));
    }

    /// Loses a member's page file, or damages it in many places; the member does not run.
    pub fn spoil_pages(&mut self, id: u64, rng: &mut Rng) {
        let seat = self.seat_mut(id);
        seat.lacks_pages = true;
        let (disk, pages) = (&seat.disk, Path::new("/pages"));
        match disk.read_file(pages) {
            Some(mut bytes) if !rng.once_in(3) => {
                (0..1 + bytes.len() / 20_000).for_each(|_| {
                    let at = rng.below(bytes.len() as u64) as usize;
                    bytes[at] ^= 1 << rng.below(8);
                });
                disk.write_file(pages, bytes);
            }
            _ => disk.remove_file(pages),
        }
    }

    /// Lets a running member's disk make an error with the page file: some of it cannot be read from now on, or its next write goes
    /// elsewhere or nowhere.
    pub fn err_with_pages(&mut self, id: u64, rng: &mut Rng) {
        const BLOCK: u64 = coffer_engine::disk::BLOCK_BYTES as u64;
        let seat = self.seat_mut(id);
        seat.errs = true;
        let pages = Path::new("/pages");
        let blocks = seat.disk.read_file(pages).map_or(0, |bytes| bytes.len() as u64) / BLOCK;
        let block = rng.below(blocks);
        match rng.below(3) {
            // a bad place is seldom a single block
            0 => seat.disk.refuse_reads(pages, block * BLOCK, BLOCK * (1 + blocks / 8)),
            1 => seat.disk.mislay_write(pages, None),
            _ => seat.disk.mislay_write(pages, Some(block * BLOCK)),
        }
    }

    /// Whether a member's disk has made such an error, and nobody has looked yet what came of it.
    pub fn errs(&self, id: u64) -> bool {
        self.seat(id).errs
    }

    /// A member that does not run has no whole page file, and starts with an image.
    pub fn give_up_pages(&mut self, id: u64) {
        let seat = self.seat_mut(id);
        (seat.lacks_pages, seat.errs) = (true, false);
    }

    /// Reads a member's whole page file, as its scrub does in time; whether it is whole.
    pub fn scrub(&mut self, id: u64) -> bool {
        let found = self.core(id).map(|core| core.reader().check());
        self.tell(|| format!("{id} reads all that it has: {found:?}"));
        let is_whole = found == Some(Ok(()));
        self.seat_mut(id).errs = !is_whole;
        is_whole
    }

    /// Damages a member's log in one or two places, or loses it, if it `may` be lost; the member does not run.
    pub fn spoil_log(&mut self, id: u64, may: bool, rng: &mut Rng) {
        const SECTOR: usize = coffer_engine::disk::sim::SECTOR_BYTES;
        let disk = &self.seat(id).disk;
        let files: Vec<PathBuf> = disk.files().into_iter().filter(|file| file.starts_with("/wal")).collect();
        if may && rng.once_in(5) {
            return files.iter().for_each(|file| disk.remove_file(file));
        }
        for _ in 0..rng.between(1, 2) {
            let file = &files[rng.below(files.len() as u64) as usize];
            let mut bytes = disk.read_file(file).unwrap_or_default();
            let sectors = (bytes.len() / SECTOR) as u64;
            if sectors == 0 {
                continue;
            }
            // most of a log is empty: more often where it begins
            let at = rng.below(rng.clone().between(1, sectors)) as usize * SECTOR;
            if rng.once_in(4) {
                disk.refuse_reads(file, at as u64, SECTOR as u64);
                continue;
            }
            let sector = &mut bytes[at..at + SECTOR];
            if rng.once_in(3) {
                sector[rng.below(SECTOR as u64) as usize] ^= 1 << rng.below(8);
            } else {
                sector.fill(0);
            }
            disk.write_file(file, bytes);
        }
    }
}
