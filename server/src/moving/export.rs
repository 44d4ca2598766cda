//! The data of a member that does not run become a data directory of etcd, with the same ids.
//!
//! What is known to be committed goes into the database. Later entries go into etcd's log with their indexes and terms, and so do term
//! and vote. For raft that is the same member after a restart: each one is exported by itself, and etcd's election sorts them out.

use super::Moved;
use crate::etcd::image::EtcdImage;
use crate::etcd::wal::{self, Conf, Owner, Snapshot, State};
use crate::etcd::{members, requests};
use crate::files::{self, failed};
use crate::member::directory::make;
use crate::progress::Progress;
use coffer_engine::command::Member;
use coffer_raftlog::offline::Stopped;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

const PIECE_BYTES: usize = 1 << 20;
const OR_ELSE: &str = "let it run with the others once more, or leave it out and add it to etcd's cluster anew; \
                       --force-new-cluster exports what it has, as a cluster of one";

/// Writes etcd's directory `member`, and its log to `wal_dir`. `alone`: as the only member of its cluster, whatever it lacks.
/// `removed` are members that it has left so before. Gives the bytes of the database.
pub(crate) fn export(
    from: &mut Stopped,
    (owner, mut removed): (Owner, BTreeSet<u64>),
    alone: bool,
    member: &Path,
    wal_dir: &Path,
) -> Moved<u64> {
    match &from.damage {
        Some(damage) if alone => tracing::warn!(%damage, "acknowledged writes may be missing"),
        Some(damage) => {
            return Err(
                format!("{damage}; --force-new-cluster exports what is left, as a cluster of one").into()
            );
        }
        None => {}
    }
    let reader = from.store.reader();
    while (alone || reader.voters() == [owner.member]) && from.try_next()?.is_some() {}
    let own = reader.members().into_iter().find(|member| member.id == owner.member);
    let own = own.ok_or(
        "the data do not name this member: it was removed from its cluster, or nothing is left of them",
    )?;
    if alone {
        removed.extend(reader.members().iter().map(|member| member.id));
        from.store.fill(|mvcc| mvcc.set_members(owner.cluster, &[Member { is_learner: false, ..own }]))?;
    }
    if reader.is_exchanging() {
        return Err(format!("this member stopped while members were exchanged: {OR_ELSE}").into());
    }
    let (pinned, at) = (reader.pin_published(), reader.position());
    let mut entries = Vec::new();
    while let Some(tried) = from.try_next()? {
        let refusal = || format!("this member stopped while members or users were changed: {OR_ELSE}");
        entries.push(requests::entry_of(&tried).ok_or_else(refusal)?);
    }
    let cluster = &pinned.root().cluster;
    removed.retain(|id| !cluster.members.contains_key(id));
    let conf = Conf { voters: cluster.conf.voters.clone(), learners: cluster.conf.learners.clone() };
    let snapshot = Snapshot { index: at.applied, term: at.applied_term, conf: Some(conf) };
    let state = State {
        term: from.hard_state.term.max(at.applied_term),
        vote: from.hard_state.vote,
        commit: at.applied,
    };
    let snap = member.join("snap");
    make(&snap)?;
    make(wal_dir)?;
    files::write(
        &snap.join(members::snap_name(&snapshot)),
        members::snap_file(&snapshot, &members::as_counted(cluster), &removed),
    )?;
    files::write(&wal_dir.join(wal::FIRST_NAME), wal::first_file(owner, &snapshot, &entries, state))?;
    write(EtcdImage::begin(pinned, None, &removed)?, &snap.join("db"))
}

fn write(mut image: EtcdImage, path: &Path) -> Moved<u64> {
    let (mut file, progress) = (files::create(path)?, Progress::begin("exporting"));
    for done in (0..image.bytes()).step_by(PIECE_BYTES) {
        progress.set(done, image.bytes());
        file.write_all(&image.read(PIECE_BYTES)?).map_err(failed("write", path))?;
    }
    file.sync_all().map_err(failed("sync", path))?;
    files::sync_name(path)?;
    Ok(image.bytes())
}
