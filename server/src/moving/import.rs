//! An import in a data directory.
//!
//! ```text
//! importing/pages   the page file in the making
//! importing/sorting the versions by key, until they are in it
//! importing/note    of what it is made, and what this member has told the others: JSON, format 1
//! ```
//! No member serves while the note is there. Each step can be done again, so a process that is ended anywhere leaves what the next one
//! goes on with.

use super::choosing::Offer;
use super::{Moved, taking};
use crate::etcd::directory::Directory;
use crate::etcd::members;
use crate::files::{self, failed};
use crate::member::directory::{PAGE_FILE_NAME, make};
use coffer_engine::command::Member;
use coffer_engine::disk::Disk;
use coffer_engine::store::{Store, StoreOptions};
use coffer_raftlog::offline::{clock, make_durable, name_checkpoint};
use coffer_raftlog::recovery::{RecoveryOptions, owner};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Its directory.
pub(crate) const IMPORT_NAME: &str = "importing";
const NOTE_NAME: &str = "note";
const FORMAT_NUMBER: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Note {
    format: u32,
    /// The database's transaction: another one, and etcd has run meanwhile.
    source: u64,
    members: Vec<serde_json::Value>,
    offer: Offer,
    /// Whether the page file has everything.
    is_whole: bool,
    /// Whether the member has begun to make it that of a cluster of one: nobody else may choose it any more.
    #[serde(default)]
    is_forced: bool,
}

/// One that was begun.
pub(crate) struct Import {
    dir: PathBuf,
    note: Note,
}

impl Import {
    /// The one in a data directory, if there is one.
    pub(crate) fn find(data_dir: &Path) -> Moved<Option<Import>> {
        let dir = data_dir.join(IMPORT_NAME);
        let path = dir.join(NOTE_NAME);
        if !path.exists() {
            return Ok(None);
        }
        let note = serde_json::from_slice::<Note>(&std::fs::read(&path).map_err(failed("read", &path))?);
        let note = note.ok().filter(|note| note.format == FORMAT_NUMBER);
        let note = note.ok_or_else(|| {
            format!("{} is no note of an import, of format {FORMAT_NUMBER}", path.display())
        })?;
        Ok(Some(Import { dir, note }))
    }

    /// Begins one, unless one of just these data was begun.
    pub(crate) fn begin(data_dir: &Path, source: &Directory) -> Moved<Import> {
        let Directory { owner, last, commit, database, .. } = source;
        let offer = Offer {
            cluster: owner.cluster,
            member: owner.member,
            votes: source.members.iter().any(|member| member.id == owner.member && !member.is_learner),
            last: *last,
            commit: *commit,
            revision: database.revision()?,
            ..Offer::default()
        };
        let members = source.members.iter().map(members::json_of).collect();
        let note = Note {
            format: FORMAT_NUMBER,
            source: database.transaction(),
            members,
            offer,
            is_whole: false,
            is_forced: false,
        };
        let is_same = |begun: &Import| Note { is_whole: false, ..begun.note.clone() } == note;
        if let Some(begun) = Import::find(data_dir).ok().flatten().filter(is_same) {
            return Ok(begun);
        }
        let import = Import { dir: data_dir.join(IMPORT_NAME), note };
        import.remove()?;
        make(&import.dir)?;
        import.write_note()?;
        Ok(import)
    }

    fn write_note(&self) -> Moved<()> {
        Ok(files::write(&self.dir.join(NOTE_NAME), serde_json::to_vec(&self.note)?)?)
    }

    /// What this member tells the others.
    pub(crate) fn offer(&self) -> &Offer {
        &self.note.offer
    }

    /// The members that it knows.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.note.members.iter().filter_map(members::of_json).collect()
    }

    /// Whether it has everything.
    pub(crate) fn is_whole(&self) -> bool {
        self.note.is_whole
    }

    /// Its page file.
    pub(crate) fn pages(&self) -> StoreOptions {
        StoreOptions::new(self.dir.join(PAGE_FILE_NAME), owner(self.offer().cluster, self.offer().member))
    }

    /// Takes in what it lacks of the source.
    pub(crate) fn fill(&mut self, disk: &mut dyn Disk, source: &Directory) -> Moved<()> {
        if self.note.is_whole {
            return Ok(());
        }
        let mut store: Store = taking::take(disk, &source.database, &source.entries, self.pages())?;
        // client URLs say that a member has served, and may have voted: none has, here
        let anew = |member: &Member| Member { client_urls: Vec::new(), ..member.clone() };
        store.fill(|mvcc| {
            mvcc.take_place(source.last.1, source.last.0);
            mvcc.set_members(source.owner.cluster, &source.members.iter().map(anew).collect::<Vec<_>>())
        })?;
        make_durable(disk, &mut store, &mut clock())?;
        let (keys, revision) = (store.reader().sizes().keys, store.reader().position().revision);
        tracing::info!(keys, revision, "entries-of-the-log" = source.entries.len(), "imported etcd's data");
        self.note.is_whole = true;
        self.write_note()
    }

    /// Notes for good whose import this member goes on with.
    pub(crate) fn follow(&mut self, member: u64) -> Moved<()> {
        self.note.offer.follows = Some(member);
        self.write_note()
    }

    /// Notes for good that this member goes on alone.
    pub(crate) fn force(&mut self) -> Moved<()> {
        self.note.is_forced = true;
        self.write_note()
    }

    /// Whether that was noted.
    pub(crate) fn is_forced(&self) -> bool {
        self.note.is_forced
    }

    /// Gives up the page file, to make room for another member's.
    pub(crate) fn give_up_pages(&mut self) -> Moved<()> {
        self.note.is_whole = false;
        self.write_note()?;
        Ok(files::remove(&self.pages().path)?)
    }

    /// Makes it the member's page file, with a log that begins behind it.
    pub(crate) fn install(&self, disk: &mut dyn Disk, to: &RecoveryOptions) -> Moved<()> {
        let made = self.pages().path;
        if made.exists() || !to.pages.path.exists() {
            files::rename(&made, &to.pages.path)?;
        }
        Ok(name_checkpoint(disk, to)?)
    }

    /// Removes what is left of it.
    pub(crate) fn remove(&self) -> Moved<()> {
        files::remove(&self.dir.join(NOTE_NAME))?;
        Ok(files::remove(&self.dir)?)
    }
}
