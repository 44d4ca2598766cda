//! Whether damage at the end of a log can be what a crash left of an unfinished write.
//!
//! A disk writes a sector whole or not at all. So after a crash each sector of an unfinished batch is right, or it is what stood
//! there before: the stamp of unused space, or bytes of the segment's earlier use. Anything else was written whole once, and may
//! have been acknowledged.

use super::batch::{BatchHead, BodyFlaw, HeadFlaw, Place, claimed_head_bytes, resembles};
use super::segment::{SECTOR_BYTES, SegmentHeader, is_stamp};

/// What is known of a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Life {
    pub(super) epoch: u64,
    pub(super) salt: u64,
    pub(super) recycled: bool,
}

impl Life {
    pub(super) fn of(header: &SegmentHeader) -> Life {
        Life { epoch: header.epoch, salt: header.salt, recycled: header.recycled }
    }
}

/// Looks at `bytes`, which begin where the next batch would and reach to the end of that one, if its head says where that is.
pub(super) fn is_rot(place: &Place, life: Life, bytes: &[u8]) -> bool {
    let Some(first) = bytes.get(..SECTOR_BYTES) else { return false };
    if !resembles(first, place, life.epoch, life.salt) {
        // of an earlier use there may be anything
        return !life.recycled && !is_stamp(first);
    }
    let head = match BatchHead::read(place, bytes, bytes.len()) {
        Ok(head) => head,
        Err(HeadFlaw::Crc { .. }) => {
            let sectors = claimed_head_bytes(bytes, bytes.len()).map_or(0, |head| head / SECTOR_BYTES);
            let mut rest = bytes.chunks(SECTOR_BYTES).take(sectors).skip(1);
            return !rest.any(|sector| may_be_old(life, sector));
        }
        // its first sector is whole, and names lengths that were never written
        Err(_) => return true,
    };
    let body = &bytes[head.head_bytes.min(bytes.len())..];
    let wrong = |at: usize| matches!(head.check_sector(bytes, at), Err(BodyFlaw::Crc { .. }));
    body.chunks(SECTOR_BYTES)
        .take(head.body_bytes.div_ceil(SECTOR_BYTES))
        .enumerate()
        .any(|(at, sector)| wrong(at) && !may_be_old(life, sector))
}

/// Whether a sector can be what stood there before. Nothing that a log writes by itself is a whole sector of zeros.
fn may_be_old(life: Life, sector: &[u8]) -> bool {
    if life.recycled { sector.iter().any(|byte| *byte != 0) } else { is_stamp(sector) }
}
