//! What changes for whoever operates a member while it runs: a line when it begins, and one when it is over.
//!
//! | line | when |
//! |---|---|
//! | the disk is full | log or page file found no room for what they keep ahead |
//! | the disk has room again | both have it |
//! | elected, changed, lost leader | another member leads, or none (etcd's words) |
//! | alarm raised, alarm disarmed | a command did so, whoever sent it (etcd's words) |
//! | an alarm is up | at the start, for each that was raised before |
//! | entries are missing | this member's log has lost them, and nobody leads who has them |

use crate::core::Core;
use coffer_engine::Micros;
use coffer_engine::command::{AlarmKind, AlarmMember};
use coffer_engine::wal::{Space, note_path};
use std::path::{Path, PathBuf};

/// So long a member that lacks entries waits for a leader before it says so.
const MISSING_AFTER_US: Micros = 10_000_000;

/// What was told last.
pub(crate) struct Notices {
    wal_dir: PathBuf,
    pages: PathBuf,
    wal: Full,
    page_file: Full,
    alarms: Vec<AlarmMember>,
    member_id: u64,
    /// 0: none.
    leader: u64,
    /// Since when there has been none; `None` once that was told.
    leaderless_since: Option<Micros>,
}

/// Since when there is no room, if there is none.
#[derive(Clone, Copy, Default)]
struct Full(Option<Micros>);

impl Full {
    /// Takes how it stands; `Some` if that is new: since when it was full if it is over.
    fn change(&mut self, space: Space, now: Micros) -> Option<Option<Micros>> {
        match (space == Space::Reserve, self.0) {
            (true, None) => {
                self.0 = Some(now);
                Some(None)
            }
            (false, Some(since)) => {
                self.0 = None;
                Some(Some(since))
            }
            _ => None,
        }
    }
}

impl Notices {
    /// Begins with what a member that starts finds.
    pub(crate) fn begin(wal_dir: &Path, pages: &Path, member_id: u64, core: &Core) -> Notices {
        let alarms = core.reader().alarms();
        for alarm in &alarms {
            tracing::warn!(
                alarm = name(alarm.alarm),
                from = %format_args!("{:x}", alarm.member_id),
                "an alarm is up since before this start: {}",
                consequence(alarm.alarm)
            );
        }
        let (wal_dir, pages) = (wal_dir.to_owned(), pages.to_owned());
        let (wal, page_file) = (Full::default(), Full::default());
        Notices { wal_dir, pages, wal, page_file, alarms, member_id, leader: 0, leaderless_since: Some(0) }
    }

    /// Tells what has changed since the last time. `alarms`: a command about alarms was applied.
    pub(crate) fn look(&mut self, core: &Core, alarms: bool, now: Micros) {
        let (wal, pages) = core.spaces();
        if let Some(change) = self.wal.change(wal, now) {
            tell_space(&self.wal_dir, "the log", change, now);
        }
        if let Some(change) = self.page_file.change(pages, now) {
            tell_space(&self.pages, "the page file", change, now);
        }
        if alarms {
            self.tell_alarms(core.reader().alarms());
        }
        let standing = core.driver().standing();
        if standing.leader != self.leader {
            let change = change_of_leader(self.leader, standing.leader);
            tracing::info!("raft.node: {:x} {change} at term {}", self.member_id, standing.term);
            self.leader = standing.leader;
            self.leaderless_since = Some(now).filter(|_| standing.leader == 0);
        }
        let is_stuck = |since: &mut Micros| now.saturating_sub(*since) >= MISSING_AFTER_US;
        if core.status().lacks_entries && self.leaderless_since.take_if(is_stuck).is_some() {
            tracing::error!(
                note = %note_path(&self.wal_dir).display(),
                "the log of this member has lost entries, and nobody leads who has them: start all other members. To go on without \
                 these entries for good, stop this member, remove the file of this note, and start it again"
            );
        }
    }

    fn tell_alarms(&mut self, up: Vec<AlarmMember>) {
        for alarm in up.iter().filter(|alarm| !self.alarms.contains(alarm)) {
            tracing::warn!(
                alarm = name(alarm.alarm),
                from = %format_args!("{:x}", alarm.member_id),
                effect = consequence(alarm.alarm),
                "alarm raised"
            );
        }
        for alarm in self.alarms.iter().filter(|alarm| !up.contains(alarm)) {
            tracing::warn!(
                alarm = name(alarm.alarm),
                from = %format_args!("{:x}", alarm.member_id),
                "alarm disarmed"
            );
        }
        self.alarms = up;
    }
}

fn change_of_leader(from: u64, to: u64) -> String {
    match (from, to) {
        (0, to) => format!("elected leader {to:x}"),
        (from, 0) => format!("lost leader {from:x}"),
        (from, to) => format!("changed leader from {from:x} to {to:x}"),
    }
}

fn tell_space(path: &Path, what: &'static str, change: Option<Micros>, now: Micros) {
    let path = path.display();
    match change {
        None => tracing::warn!(
            %path,
            "the disk is full: {what} finds no room to grow. Writes are refused with NOSPACE, no lease ends and no checkpoint \
             that needs room is made; reads, deletes and compaction go on. Free some space there, and writes go on by themselves"
        ),
        Some(since) => tracing::warn!(
            %path,
            "full-for" = ?std::time::Duration::from_micros(now.saturating_sub(since)),
            "the disk has room again for {what}"
        ),
    }
}

fn name(alarm: AlarmKind) -> &'static str {
    match alarm {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
        AlarmKind::None => "NONE",
    }
}

fn consequence(alarm: AlarmKind) -> &'static str {
    match alarm {
        AlarmKind::NoSpace => {
            "writes that need room are refused: delete keys, compact, then disarm it (etcdctl alarm disarm)"
        }
        AlarmKind::Corrupt => {
            "no key is changed: find out what the one who raised it knows, then disarm it (etcdctl alarm disarm)"
        }
        AlarmKind::None => "nothing",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_told_once_when_it_begins_and_once_when_it_ends() {
        let mut full = Full::default();
        assert_eq!(full.change(Space::Ample, 1), None);
        assert_eq!(full.change(Space::Reserve, 2), Some(None));
        assert_eq!(full.change(Space::Reserve, 3), None);
        assert_eq!(full.change(Space::Ample, 9), Some(Some(2)));
        assert_eq!(full.change(Space::Ample, 10), None);
        assert_eq!(full.change(Space::Reserve, 11), Some(None));
    }
}
