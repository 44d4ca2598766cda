//! Damage in a file of one member, while all serve. Only when all are whole again another one is damaged: of everything one good copy
//! is left, and more is promised to nobody.

use super::clients::Chance;
use super::{FLAGS, Havoc, RECOVERY};
use crate::cluster::POLL;
use crate::damage::metric_if_told;
use coffer_server::proto::etcdserverpb as pb;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use tonic::Code;

const BLOCK: usize = 4096;
/// Blocks of a page file that are damaged at once, at most: most of them hold what is needed no more.
const BLOCKS_MAX: u64 = 16;

/// What was damaged, and how often a member met it and had what it lacked from the others.
#[derive(Debug, Default)]
pub(super) struct Rot {
    hurt: Option<usize>,
    pub(super) made: u64,
    pub(super) met: u64,
}

/// Empties a block that holds something, or, if it `may`, flips a bit of it.
fn spoil(path: &Path, may_flip: bool, chance: &mut Chance) {
    let bytes = std::fs::read(path).unwrap();
    let filled: Vec<usize> = (0..bytes.len() / BLOCK)
        .filter(|block| bytes[block * BLOCK..][..BLOCK].iter().any(|byte| *byte != 0))
        .collect();
    if filled.is_empty() {
        return; // a young file of which all is gone already
    }
    let at = filled[chance.below(filled.len() as u64) as usize] * BLOCK;
    let file = File::options().write(true).open(path).unwrap();
    if !may_flip || chance.below(2) == 0 {
        return file.write_all_at(&[0; BLOCK], at as u64).unwrap();
    }
    let at = at + chance.below(BLOCK as u64) as usize;
    file.write_all_at(&[bytes[at] ^ 1 << chance.below(8)], at as u64).unwrap();
}

impl Havoc<'_> {
    /// Damages the page file of a member that runs, or log or page file of one that does not.
    pub(super) fn damage(&mut self, member: usize) {
        let log = self.cluster.log(member);
        let pages = self.cluster.page_file(member);
        let path = match log.get(self.chance.below(log.len() as u64 + 1) as usize) {
            Some(log) if !self.cluster.runs(member) => log,
            _ => &pages,
        };
        let blocks = if path == &pages { 1 + self.chance.below(BLOCKS_MAX) } else { 1 };
        // of a page that it has read before a running member looks at the head alone; what flips behind that is the scrub's to find
        let may_flip = !self.cluster.runs(member);
        (0..blocks).for_each(|_| spoil(path, may_flip, &mut self.chance));
        self.rot.hurt = Some(member);
        self.rot.made += 1;
    }

    /// Waits until the member that was damaged last has read all that it has, and all of it was right.
    pub(super) async fn heal(&mut self) {
        let Some(member) = self.rot.hurt.take() else { return };
        let mut client = self.clients[member].clone();
        let mut met = false;
        let read = async {
            loop {
                match client.maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await {
                    Ok(_) => break,
                    Err(status) => met |= status.code() == Code::DataLoss,
                }
                // one that has met damage twice within minutes ends, and takes another one's state at its next start
                self.cluster.look_after(&FLAGS);
                tokio::time::sleep(POLL).await;
            }
            let endpoint = self.cluster.endpoint(member);
            // what the hash does not touch may still be met: by an older read, or the scrub
            while metric_if_told(&endpoint, "coffer_log_lacks_entries") != Some(0) {
                self.cluster.look_after(&FLAGS);
                tokio::time::sleep(POLL).await;
            }
            met |= metric_if_told(&endpoint, "coffer_repairs_total").is_some_and(|repairs| repairs != 0);
        };
        let healed = tokio::time::timeout(RECOVERY, read).await;
        assert!(healed.is_ok(), "member {member} was damaged and is not whole again; {:?}", self.made);
        self.rot.met += u64::from(met);
    }
}
