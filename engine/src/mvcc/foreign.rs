//! Takes in what another store of this kind holds, in two passes. The first goes by key and makes the entry of each key's oldest
//! version; the second goes by revision. So both trees grow at their ends: in any other order each version would rewrite a leaf.
//!
//! | version at | what becomes of it |
//! |---|---|
//! | above the compaction revision | it is made as a command would, and must come out as the other store has it |
//! | the compaction revision | an entry, or a grave, with its record: watchers may begin there |
//! | below it | an entry without a record, as the walk of compaction leaves it; nothing of a tombstone |
//!
//! What an unfinished compaction has left of a key goes when a newer version comes. The version before the oldest one kept is not known;
//! where there was one, the revision before is named in its place, where nothing stands.

use super::anew::REVISION_MAX;
use super::apply::Mvcc;
use super::cell::{
    Body, Entry, Fields, Grave, KEY_IN_RECORD_MAX, Malformed, Record, RecordKey, goes_to_run, revision_key,
};
use super::hash::sum_of;
use super::lease::{TTL_SECONDS_MAX, attachment_key};
use super::spine::Link;
use super::view::Newest;
use crate::auth::Auth;
use crate::command::{AlarmAction, AlarmMember, AlarmRequest, PutRequest};
use crate::error::ReadError;
use crate::pager::page::{RunRef, TreeId};
use crate::pager::{Paged, PagesMut};
use crate::types::{KeyValue, Revision, Version};
use bytes::Bytes;

/// What was taken in so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// HashKV of what is visible, by what the other store has said.
    pub hash: u32,
    /// How many versions have come.
    pub versions: u64,
    /// How many the first pass was given.
    pub oldest: u64,
    /// Entries of the first pass that wait for their records.
    entered: u64,
    /// The last revision of the second pass.
    pub last: Revision,
}

/// Under this key `State` holds a [`Taken`] until the end.
const TAKING: &[u8] = b"taking";

/// Why something cannot be of a whole history.
type Odd = String;

/// Whether a version may be the oldest one of its key.
pub fn is_oldest(version: &Version, compacted: i64) -> bool {
    version.revision.main <= compacted || (!version.tombstone && version.kv.version == 1)
}

fn check(Version { revision, tombstone, kv }: &Version) -> Result<(), Odd> {
    if !(1..=REVISION_MAX).contains(&revision.main) {
        return Err(format!("there is no revision {revision}"));
    }
    let begun = if kv.version == 1 { revision.main } else { 1 };
    let is_sound =
        (begun..=revision.main).contains(&kv.create_revision) && (1..=REVISION_MAX).contains(&kv.version);
    if *tombstone || is_sound && kv.mod_revision == revision.main {
        return Ok(());
    }
    let text = format!("version {} since {} of {}", kv.version, kv.create_revision, kv.mod_revision);
    Err(format!("key {:?} at revision {revision}: {text} cannot be", kv.key))
}

fn fields(kv: &KeyValue, run: Option<RunRef>) -> Fields<'_> {
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    Fields {
        create_revision,
        mod_revision,
        version,
        value: if run.is_some() { &[] } else { &kv.value },
        lease,
    }
}

impl<P: PagesMut> Mvcc<P> {
    /// Begins, in a store that is new. What is below `compacted` is hidden; nothing is if that is -1.
    ///
    /// # Errors
    /// Why there can be no such store.
    pub fn begin_taking(&mut self, compacted: i64) -> Result<(), Odd> {
        if compacted > REVISION_MAX {
            return Err(format!(
                "history is compacted up to revision {compacted}, and there is none above {REVISION_MAX}"
            ));
        }
        self.set_tells(false);
        if compacted >= 0 {
            let next = Revision { main: compacted + 1, sub: 0 };
            self.standing.revision = compacted.max(1);
            self.standing.compacted = compacted;
            self.standing.compaction_done = compacted;
            self.standing.compaction_next = next;
            self.walk_begin = next;
        }
        Ok(())
    }

    /// Notes how far it has come, in the state itself: whichever root becomes durable knows where to go on.
    ///
    /// # Errors
    /// The fault met.
    pub fn note_taken(&mut self, taken: &Taken) -> Paged<()> {
        let numbers = [
            taken.hash.into(),
            taken.versions,
            taken.oldest,
            taken.entered,
            taken.last.main as u64,
            taken.last.sub as u64,
        ];
        self.insert(TreeId::State, TAKING, numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// What was noted last; `None` before the beginning and after the end.
    ///
    /// # Errors
    /// The fault met.
    pub fn taken(&self) -> Paged<Option<Taken>> {
        let view = self.view();
        let Some(bytes) = view.get(TreeId::State, TAKING)? else { return Ok(None) };
        let numbers = <[[u8; 8]; 6]>::try_from(bytes.as_chunks().0).map_err(|_| Malformed);
        let [hash, versions, oldest, entered, main, sub] =
            view.read(TreeId::State, numbers)?.map(u64::from_le_bytes);
        Ok(Some(Taken {
            hash: hash as u32,
            versions,
            oldest,
            entered,
            last: Revision { main: main as i64, sub: sub as i64 },
        }))
    }

    /// Says up to which entry of its log the other store had applied them.
    pub fn take_place(&mut self, applied: u64, term: u64) {
        (self.standing.applied, self.standing.applied_term) = (applied, term);
    }

    /// Takes in an alarm that is up.
    ///
    /// # Errors
    /// The fault met.
    pub fn take_alarm(&mut self, AlarmMember { member_id, alarm }: AlarmMember) -> Paged<()> {
        self.alarm(&AlarmRequest { action: AlarmAction::Activate, member_id, alarm }).map(drop)
    }

    /// Takes in a lease with its whole time.
    ///
    /// # Errors
    /// Outside the fault met, inside why there can be no such lease.
    pub fn take_lease(&mut self, id: i64, ttl: i64) -> Paged<Result<(), Odd>> {
        match self.lease_grant(id, ttl) {
            Ok(_) => Ok(Ok(())),
            Err(ReadError::Refused(refusal)) => Ok(Err(format!("lease {id:x}: {refusal}"))),
            Err(ReadError::Fault(fault)) => Err(fault),
        }
    }

    /// First pass: takes in the next version that [`is_oldest`], by key and then by revision.
    ///
    /// # Errors
    /// Outside the fault met, inside why there can be no such version.
    pub fn take_oldest(&mut self, version: &Version, taken: &mut Taken) -> Paged<Result<(), Odd>> {
        if let Err(odd) = check(version) {
            return Ok(Err(odd));
        }
        if version.revision.main <= self.standing.compacted {
            self.keep(version, taken)?;
            taken.versions += 1;
        } else if let Newest::Absent = self.view().newest(&version.kv.key)? {
            self.enter(version)?;
            taken.entered += 1;
        }
        taken.oldest += 1;
        Ok(Ok(()))
    }

    /// Second pass: takes in the next version above the compaction revision.
    ///
    /// # Errors
    /// Outside the fault met, inside why it cannot follow what has come.
    pub fn take_version(&mut self, version: &Version, taken: &mut Taken) -> Paged<Result<(), Odd>> {
        let revision = version.revision;
        if let Err(odd) = check(version) {
            return Ok(Err(odd));
        }
        if revision <= taken.last {
            return Ok(Err(format!("revision {revision} comes after {}", taken.last)));
        }
        let follows = Revision { main: self.standing.revision + 1, sub: 0 };
        if revision != follows && revision != (Revision { sub: taken.last.sub + 1, ..taken.last }) {
            return Ok(Err(format!("revision {revision} comes where {follows} is due")));
        }
        let made = self.make(version, taken)?;
        taken.last = revision;
        taken.versions += 1;
        Ok(made)
    }

    /// Both passes, over versions that are in memory, in the order of their revisions.
    ///
    /// # Errors
    /// As those.
    pub fn take_all(&mut self, versions: &[Version], taken: &mut Taken) -> Paged<Result<(), Odd>> {
        let compacted = self.standing.compacted;
        let mut oldest: Vec<&Version> =
            versions.iter().filter(|version| is_oldest(version, compacted)).collect();
        oldest.sort_by_key(|version| &version.kv.key);
        let later = versions.iter().filter(|version| version.revision.main > compacted);
        for (number, version) in oldest.iter().copied().chain(later).enumerate() {
            let take = if number < oldest.len() { Mvcc::take_oldest } else { Mvcc::take_version };
            if let Err(odd) = take(self, version, taken)? {
                return Ok(Err(odd));
            }
        }
        Ok(Ok(()))
    }

    /// Ends it: users and roles are those of the other store. Keys whose lease is not there do not end, as there; they are given one that
    /// does not end either, and these leases are told.
    ///
    /// # Errors
    /// The fault met.
    pub fn end_taking(&mut self, auth: Auth) -> Paged<Vec<i64>> {
        self.set_tells(true);
        self.remove(TreeId::State, TAKING)?;
        let leases = self.view().leases_with_keys()?;
        let mut made = Vec::new();
        for id in leases {
            if self.view().lease_times(id)?.is_none() {
                // nothing else can be wrong with it
                let _ = self.take_lease(id, TTL_SECONDS_MAX)?;
                made.push(id);
            }
        }
        if auth != Auth::default() {
            self.put_auth(auth)?;
        }
        Ok(made)
    }

    /// Above the compaction revision.
    fn make(&mut self, version: &Version, taken: &mut Taken) -> Paged<Result<(), Odd>> {
        let Version { revision, tombstone, kv } = version;
        let odd = |what: &str| Ok(Err(format!("key {:?} at revision {revision}: {what}", kv.key)));
        // a key that begins, and has no grave, was entered; its leaf, which may be anywhere on the disk, is read only for a run
        let begins = !tombstone && kv.version == 1 && self.view().grave(&kv.key)?.is_none();
        let there = match begins && !goes_to_run(kv.key.len(), kv.value.len()) {
            true => Some((*revision, None)),
            false => self.view().entry(&kv.key)?.map(|entry| (entry.revision, entry.body.run)),
        };
        if let Some((entered, run)) = there.filter(|there| there.0 >= *revision) {
            if entered > *revision || *tombstone {
                return odd("it is changed and was not there");
            }
            let Some(left) = taken.entered.checked_sub(1) else {
                return odd("it, or a key before it, begins and was there");
            };
            taken.entered = left;
            self.record_entered(version, run)?;
            self.standing.revision = revision.main;
        } else if *tombstone {
            if there.is_none() {
                return odd("it is deleted and was not there");
            }
            let mut writer = self.writer_at(*revision);
            writer.delete_attached(&kv.key)?;
            writer.finish();
        } else {
            let put = PutRequest {
                key: kv.key.clone(),
                value: kv.value.clone(),
                lease: kv.lease,
                ..PutRequest::default()
            };
            let mut writer = self.writer_at(*revision);
            writer.put(&put)?;
            writer.finish();
            let entry = self.view().read(TreeId::Keys, Entry::read(&self.scratch.entry))?;
            let made = self.view().read(TreeId::Keys, entry.body.fields())?;
            let is_same = (made.create_revision, made.mod_revision, made.version)
                == (kv.create_revision, kv.mod_revision, kv.version);
            if !is_same {
                return odd(&format!(
                    "version {} since {}, where {} since {} is due",
                    kv.version, kv.create_revision, made.version, made.create_revision
                ));
            }
        }
        taken.hash = taken.hash.wrapping_add(sum_of(*revision, *tombstone, kv));
        Ok(Ok(()))
    }

    /// At or below the compaction revision.
    fn keep(&mut self, version: &Version, taken: &mut Taken) -> Paged<()> {
        let Version { revision, tombstone, kv } = version;
        self.forget(&kv.key, taken)?;
        let is_told = revision.main == self.standing.compacted;
        let mut value = Vec::new();
        if *tombstone {
            if is_told {
                Grave::put(&mut value, *revision, Link::FIRST.number, &[]);
                self.insert(TreeId::Deleted, &kv.key, &value)?;
                self.record(*revision, &kv.key, true, true, &Body { bytes: &[], run: None })?;
            }
            return Ok(());
        }
        let run = self.enter(version)?;
        if is_told {
            self.record_entered(version, run)?;
        }
        taken.hash = taken.hash.wrapping_add(sum_of(*revision, false, kv));
        Ok(())
    }

    /// Makes the entry of a key that is not there, without a record.
    fn enter(&mut self, Version { revision, kv, .. }: &Version) -> Paged<Option<RunRef>> {
        let run =
            goes_to_run(kv.key.len(), kv.value.len()).then(|| self.pages.new_run(TreeId::Keys, &kv.value));
        let mut value = Vec::new();
        Entry::put(
            &mut value,
            revision.sub,
            Link::FIRST.number,
            kv.version > 1,
            &[],
            &fields(kv, run),
            run.as_ref(),
        );
        self.insert(TreeId::Keys, &kv.key, &value)?;
        if kv.lease != 0 {
            attachment_key(kv.lease, &kv.key, &mut value);
            self.insert(TreeId::LeaseKeys, &value, &[])?;
        }
        Ok(run)
    }

    fn record_entered(&mut self, Version { revision, kv, .. }: &Version, run: Option<RunRef>) -> Paged<()> {
        let mut body = Vec::new();
        fields(kv, run).put(&mut body);
        self.record(*revision, &kv.key, false, kv.version > 1, &Body { bytes: &body, run })
    }

    fn record(
        &mut self,
        revision: Revision,
        key: &[u8],
        tombstone: bool,
        has_previous: bool,
        body: &Body<'_>,
    ) -> Paged<()> {
        let previous = has_previous.then_some(Revision { main: revision.main - 1, sub: 0 });
        let key = if key.len() <= KEY_IN_RECORD_MAX {
            RecordKey::Inline(key)
        } else {
            RecordKey::Run(self.pages.new_run(TreeId::Revisions, key))
        };
        let mut value = Vec::new();
        Record { revision, tombstone, previous, skip: None, key, previous_body: None, body: *body }
            .put(&mut value);
        self.insert(TreeId::Revisions, &revision_key(revision), &value)
    }

    /// Removes what has come of a key, which a newer version hides.
    fn forget(&mut self, key: &Bytes, taken: &mut Taken) -> Paged<()> {
        let mut value = Vec::new();
        if self.trees[TreeId::Deleted.place()].is_some() && self.take(TreeId::Deleted, key, &mut value)? {
            let grave = self.view().read(TreeId::Deleted, Grave::read(&value))?;
            return self.forget_record(grave.revision, None);
        }
        if !self.take(TreeId::Keys, key, &mut value)? {
            return Ok(());
        }
        let (revision, run, kv) = {
            let view = self.view();
            let entry = view.read(TreeId::Keys, Entry::read(&value))?;
            (entry.revision, entry.body.run, view.key_value(key, &entry.body)?)
        };
        taken.hash = taken.hash.wrapping_sub(sum_of(revision, false, &kv));
        if kv.lease != 0 {
            let mut attachment = Vec::new();
            attachment_key(kv.lease, key, &mut attachment);
            self.remove(TreeId::LeaseKeys, &attachment)?;
        }
        self.forget_record(revision, run)
    }

    /// Removes a record, if there is one, and frees what it shares with an entry that is gone.
    fn forget_record(&mut self, revision: Revision, shared: Option<RunRef>) -> Paged<()> {
        let [key, _shared, previous] = self.drop_record(revision)?.unwrap_or_default();
        [key, shared, previous].iter().flatten().for_each(|run| self.pages.free_run(run));
        Ok(())
    }
}
