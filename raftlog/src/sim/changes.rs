//! Members come and go under load: voters and learners are taken in and start from an image, others are removed, whoever leads
//! too; one that lost its disk is replaced. One that lacks too much of the log gets an image, as its shell would see to it.

use super::cluster::{Answer, Cluster, Crash};
use super::faults::DISK_US;
use super::tally::{Did, Tally};
use crate::error::Error;
use crate::proposal::{Busy, Outcome, ReplyTo, Request};
use coffer_engine::Micros;
use coffer_engine::command::{Member, MemberChange, MemberRefusal};
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::store::StoreReader;
use std::collections::{BTreeMap, VecDeque};

/// Its answers have this generation; those of clients have another one.
pub(super) const GENERATION: u32 = 1;
/// How often it looks what there is to do.
const LOOK_EVERY_US: Micros = 10_000;
/// After so long a question is put again, at another member.
const PATIENCE_US: Micros = 1_500_000;
/// Between two changes under way.
const REST_US: (Micros, Micros) = (50_000, 1_000_000);
/// For so long one that was removed runs on, if it does not hear of it.
const RUNS_ON_US: Micros = 500_000;
/// At one look in so many somebody's page file is lost, or its log.
const SPOILT_ONE_IN: u64 = 200;
/// How long a member is down whose log was damaged.
const DOWN_US: (Micros, Micros) = (10_000, 2_000_000);

#[derive(Clone, Debug)]
pub(super) enum Task {
    /// Ask for a change until it is made.
    Make(MemberChange),
    /// Start a new member from an image that has the change that took it in.
    Start(u64),
    /// Wait until an awaited voter counts.
    Seat(u64),
    /// Wait until whoever was exchanged has gone.
    Leave(u64),
}

/// Who belongs to the cluster, and what is being changed about that.
pub(super) struct Changes {
    rng: Rng,
    /// Who is in it, started or about to be.
    members: Vec<u64>,
    /// Who runs on although it was removed, and until when.
    removed: BTreeMap<u64, Micros>,
    tasks: VecDeque<Task>,
    /// The number of the question that is out, and when it was put.
    asked: Option<(u32, Micros)>,
    number: u32,
    /// The last change is in the log by then: an image for whoever it took in has this entry.
    applied: u64,
    next_look: Micros,
    next_change: Micros,
    /// Whether the one to be removed led when that was asked for.
    leads: bool,
    /// Whose page file is lost or damaged, with the last entry that was in it.
    without_pages: BTreeMap<u64, u64>,
    /// Whose log is damaged, and when it starts again, until it has all again.
    without_log: Option<(u64, Micros)>,
    /// Whose disk has made an error, and when that is looked for.
    with_error: Option<(u64, Micros)>,
    /// None begins any more.
    ends: bool,
}

fn member(id: u64, is_learner: bool) -> Member {
    Member { id, name: format!("m{id}"), is_learner, ..Member::default() }
}

impl Changes {
    /// Of a cluster whose members stay the same, `changes` is false.
    pub(super) fn new(members: u64, changes: bool, seed: u64) -> Changes {
        let mut rng = Rng::new(seed);
        let first = rng.between(REST_US.0, 2 * REST_US.1);
        Changes {
            rng,
            members: (1..=members).collect(),
            removed: BTreeMap::new(),
            tasks: VecDeque::new(),
            asked: None,
            number: 0,
            applied: 0,
            next_look: if members == 1 { Micros::MAX } else { 0 },
            next_change: first,
            leads: false,
            without_pages: BTreeMap::new(),
            without_log: None,
            with_error: None,
            ends: !changes,
        }
    }

    /// Who belongs to the cluster.
    pub(super) fn members(&self) -> &[u64] {
        &self.members
    }

    /// When it looks next.
    pub(super) fn next(&self) -> Micros {
        self.next_look
    }

    /// No change begins any more.
    pub(super) fn end(&mut self) {
        self.ends = true;
    }

    /// Whether none is under way, and whoever was removed is gone.
    pub(super) fn are_done(&self) -> bool {
        self.tasks.is_empty() && self.removed.is_empty() && self.all_have_their_files()
    }

    fn all_have_their_files(&self) -> bool {
        self.without_pages.is_empty() && self.without_log.is_none() && self.with_error.is_none()
    }

    /// What is left to be done.
    pub(super) fn tasks(&self) -> &VecDeque<Task> {
        &self.tasks
    }

    /// Whether a member may say that it was removed.
    pub(super) fn may_be_removed(&self, id: u64) -> bool {
        !self.members.contains(&id) || self.is_leaving(id)
    }

    fn is_leaving(&self, id: u64) -> bool {
        self.tasks.iter().any(|task| match task {
            Task::Make(MemberChange::Remove { id: gone }) | Task::Leave(gone) => *gone == id,
            _ => false,
        })
    }

    /// Looks what there is to do.
    ///
    /// # Errors
    /// A member does not start, or gives no image.
    pub(super) fn act(&mut self, cluster: &mut Cluster, now: Micros, tally: &mut Tally) -> Result<(), Error> {
        if now < self.next_look {
            return Ok(());
        }
        self.next_look = now + LOOK_EVERY_US;
        while let Some(first) = self.removed.first_entry() {
            // all have the same time to go
            if *first.get() > now {
                break;
            }
            cluster.crash(*first.key(), Crash::Kill);
            first.remove();
        }
        self.help_those_behind(cluster, tally)?;
        self.spoil_a_disk(cluster, now);
        self.look_for_error(cluster, now, tally)?;
        self.repair_pages(cluster, tally)?;
        self.repair_log(cluster, now, tally)?;
        match self.tasks.front().cloned() {
            Some(Task::Make(change)) => self.ask(change, cluster, now),
            Some(Task::Start(id)) => self.start(id, cluster, tally)?,
            Some(Task::Seat(id)) => self.wait_for_seat(id, cluster, now, tally),
            Some(Task::Leave(id)) => self.wait_for_leave(id, cluster, now, tally),
            None if !self.ends && now >= self.next_change && self.all_have_their_files() => {
                self.next_change = now + REST_US.0;
                if let Some(number) = cluster.next_move() {
                    self.plan(cluster, tally);
                    cluster.tell(|| format!("move {number}: {:?}", self.tasks));
                }
            }
            None => {}
        }
        Ok(())
    }

    fn any_member(&mut self) -> u64 {
        self.members[self.rng.below(self.members.len() as u64) as usize]
    }

    fn wait_for_seat(&mut self, id: u64, cluster: &Cluster, now: Micros, tally: &mut Tally) {
        if self.is_seen(cluster, |reader| reader.voters().contains(&id)) {
            tally.note(Did::Seated);
            self.end_task(now);
        }
    }

    fn wait_for_leave(&mut self, id: u64, cluster: &Cluster, now: Micros, tally: &mut Tally) {
        if self.is_seen(cluster, |reader| reader.members().iter().all(|member| member.id != id)) {
            tally.note(Did::Exchanged);
            self.let_go(id, now);
            self.end_task(now);
        }
    }

    fn end_task(&mut self, now: Micros) {
        self.tasks.pop_front();
        if self.tasks.is_empty() {
            self.next_change = now + self.rng.between(REST_US.0, REST_US.1);
        }
    }

    fn let_go(&mut self, id: u64, now: Micros) {
        self.members.retain(|&member| member != id);
        self.removed.insert(id, now + RUNS_ON_US);
    }

    /// Whether a member has applied what makes this hold.
    fn is_seen(&mut self, cluster: &Cluster, holds: impl Fn(StoreReader) -> bool) -> bool {
        let seen = self.members.iter().filter_map(|&id| cluster.core(id)).find(|core| holds(core.reader()));
        self.applied = seen.map_or(self.applied, |core| core.status().applied);
        seen.is_some()
    }

    /// One comes, another one goes.
    fn plan(&mut self, cluster: &mut Cluster, tally: &mut Tally) {
        let old = match cluster.leader().filter(|leader| self.members.contains(leader)) {
            Some(leader) if self.rng.once_in(3) => leader,
            _ => self.any_member(),
        };
        let new = cluster.add_machine();
        let remove = Task::Make(MemberChange::Remove { id: old });
        let learner = Task::Make(MemberChange::Add(member(new, true)));
        let awaited = Task::Make(MemberChange::Await(member(new, false)));
        let tasks = match self.rng.below(6) {
            0 if self.is_known_to_all(cluster) => {
                cluster.crash(old, Crash::PowerCut);
                cluster.empty_disk(old);
                // it must not come back under its id
                self.members.retain(|&id| id != old);
                tally.note(Did::Emptied);
                vec![remove, awaited, Task::Start(new), Task::Seat(new)]
            }
            1 => vec![Task::Make(MemberChange::Add(member(new, false))), Task::Start(new), remove],
            2 => vec![awaited, Task::Start(new), Task::Seat(new), remove],
            3 => {
                let exchange = MemberChange::Exchange { enter: vec![new], leave: vec![old] };
                vec![learner, Task::Start(new), Task::Make(exchange), Task::Leave(old)]
            }
            _ => vec![learner, Task::Start(new), Task::Make(MemberChange::Promote { id: new }), remove],
        };
        self.tasks.extend(tasks);
    }

    /// Whether all members have the last change on their disks. raft-rs counts votes by the members as applied, so whoever has not
    /// heard of it still counts on one that is gone, and nobody may be lost for good then.
    fn is_known_to_all(&self, cluster: &mut Cluster) -> bool {
        self.members.iter().all(|&id| {
            let Some(core) = cluster.core_mut(id) else { return false };
            let is_known = core.reader().durable_applied() >= self.applied;
            if !is_known {
                core.request_checkpoint();
            }
            is_known
        })
    }

    fn ask(&mut self, change: MemberChange, cluster: &mut Cluster, now: Micros) {
        if self.asked.is_some_and(|(_, at)| now < at + PATIENCE_US) {
            return;
        }
        self.leads = matches!(change, MemberChange::Remove { id } if cluster.leader() == Some(id));
        let member = self.any_member();
        self.number += 1;
        self.asked = Some((self.number, now));
        let reply_to = ReplyTo { mailbox: 0, slot: self.number, generation: GENERATION };
        cluster.submit(member, Request::ChangeMembers { asked: None, change, reply_to });
    }

    /// Takes an answer.
    ///
    /// # Errors
    /// It cannot be right.
    pub(super) fn hear(
        &mut self,
        answer: &Answer,
        cluster: &Cluster,
        tally: &mut Tally,
    ) -> Result<(), String> {
        if self.asked.is_none_or(|(number, _)| number != answer.to.slot) {
            return Ok(());
        }
        self.asked = None;
        let Some(Task::Make(change)) = self.tasks.front() else { return Ok(()) };
        match (&answer.outcome, change) {
            (Outcome::Members(Err(MemberRefusal::NotLearner)), MemberChange::Exchange { leave, .. }) => {
                // its leader let the learner vote by itself
                self.tasks = leave.iter().map(|&id| Task::Make(MemberChange::Remove { id })).collect();
                return Ok(());
            }
            (Outcome::Members(Ok(())), _)
            // done when it was asked for the last time, and nobody heard
            | (Outcome::Members(Err(MemberRefusal::Exists)), MemberChange::Add(_) | MemberChange::Await(_))
            | (Outcome::Members(Err(MemberRefusal::NotLearner)), MemberChange::Promote { .. })
            | (Outcome::Members(Err(MemberRefusal::NotFound)), MemberChange::Remove { .. })
            | (Outcome::Members(Err(_)), MemberChange::Exchange { .. }) => {}
            (Outcome::Failed(Busy::NoSpace), _) | (Outcome::Members(_) | Outcome::Applied(_), _) => {
                return Err(format!("{change:?} was answered {:?}", answer.outcome));
            }
            _ => return Ok(()),
        }
        // whoever answered may be gone already
        let ends = self.members.iter().filter_map(|&id| cluster.core(id)).map(|core| core.status().last);
        let applied = cluster.core(answer.member).map(|core| core.status().applied);
        self.applied = applied.or(ends.max()).unwrap_or(self.applied);
        match change {
            MemberChange::Add(member) if member.is_learner => tally.note(Did::LearnerAdded),
            MemberChange::Add(_) | MemberChange::Await(_) => tally.note(Did::VoterAdded),
            MemberChange::Promote { .. } => tally.note(Did::Promoted),
            &MemberChange::Remove { id } => {
                self.let_go(id, answer.at);
                tally.note(Did::Removed);
                if self.leads {
                    tally.note(Did::LeaderRemoved);
                }
            }
            _ => {}
        }
        self.end_task(answer.at);
        Ok(())
    }

    /// The image of a member, once a checkpoint of it has entry `wanted`.
    fn image(cluster: &mut Cluster, from: u64, wanted: u64) -> Result<Option<Vec<u8>>, Error> {
        let Some(core) = cluster.core_mut(from) else { return Ok(None) };
        if core.reader().durable_applied() < wanted {
            if core.status().applied >= wanted {
                core.request_checkpoint();
            }
            return Ok(None);
        }
        let image = cluster.image_of(from);
        if let Err(error) = &image {
            cluster.tell(|| format!("{from} gives no image: {error}"));
        }
        image.map(Some)
    }

    /// After how many operations a start with an image is killed, if it is.
    fn ends_after(&mut self, tally: &mut Tally) -> Option<u64> {
        if !self.rng.once_in(3) {
            return None;
        }
        tally.note(Did::KilledTakingImage);
        Some(self.rng.below(16))
    }

    fn start(&mut self, id: u64, cluster: &mut Cluster, tally: &mut Tally) -> Result<(), Error> {
        let from = self.any_member();
        let Some(image) = Changes::image(cluster, from, self.applied)? else { return Ok(()) };
        let ends_after = self.ends_after(tally);
        cluster.give_image(id, &image, ends_after)?;
        start_unless_removed(cluster, id)?;
        self.members.push(id);
        self.tasks.pop_front();
        tally.note(Did::Joined);
        Ok(())
    }

    /// Now and then a member ends, and its page file or its log is lost or damaged. The others have to go on until one of them has
    /// what was in it: not while another one is lost, too, or some count on one that was removed.
    fn spoil_a_disk(&mut self, cluster: &mut Cluster, now: Micros) {
        let may = !self.ends && self.tasks.is_empty() && self.all_have_their_files();
        if !may || self.members.len() < 3 || !self.rng.once_in(SPOILT_ONE_IN) {
            return;
        }
        if !self.is_known_to_all(cluster) {
            return;
        }
        let id = self.any_member();
        if cluster.core(id).is_none() {
            return;
        }
        let Some(number) = cluster.next_move() else { return };
        let kind = self.rng.below(5);
        cluster.tell(|| {
            format!("move {number}: the {} of {id}", ["log", "log", "pages", "pages", "disk"][kind as usize])
        });
        if kind == 4 {
            cluster.err_with_pages(id, &mut self.rng);
            self.with_error = Some((id, now + self.rng.between(DOWN_US.0, DOWN_US.1)));
            return;
        }
        cluster.crash(id, if self.rng.once_in(2) { Crash::Kill } else { Crash::PowerCut });
        if kind >= 2 {
            cluster.spoil_pages(id, &mut self.rng);
            self.without_pages.insert(id, cluster.in_pages(id));
        } else {
            // without a page file, too, it would be taken for a new one; before it starts the shell asks the others
            cluster.spoil_log(id, cluster.in_pages(id) > 0, &mut self.rng);
            self.without_log = Some((id, now + self.rng.between(DOWN_US.0, DOWN_US.1)));
        }
    }

    /// A member whose disk made an error notices that when it needs what is wrong, or when it has read everything, after
    /// its machine has started again: the page cache hides much.
    fn look_for_error(&mut self, cluster: &mut Cluster, now: Micros, tally: &mut Tally) -> Result<(), Error> {
        let Some((id, at)) = self.with_error else { return Ok(()) };
        if !cluster.lacks_pages(id) {
            if now < at {
                return Ok(());
            }
            cluster.crash(id, Crash::PowerCut);
            start_unless_removed(cluster, id)?;
            if cluster.core(id).is_some() && !cluster.scrub(id) {
                cluster.crash(id, Crash::Kill);
                cluster.give_up_pages(id);
            }
        }
        self.with_error = None;
        if cluster.lacks_pages(id) {
            tally.note(Did::ErrorFound);
            self.without_pages.insert(id, cluster.in_pages(id));
        } else {
            tally.note(Did::ErrorHarmless);
        }
        Ok(())
    }

    /// Such a member starts by itself, and has what it lacks from the others.
    fn repair_log(&mut self, cluster: &mut Cluster, now: Micros, tally: &mut Tally) -> Result<(), Error> {
        let Some((id, back)) = self.without_log else { return Ok(()) };
        if cluster.core(id).is_none() && now >= back {
            start_unless_removed(cluster, id)?;
        }
        if cluster.core(id).is_some_and(|core| !core.status().lacks_entries) {
            self.without_log = None;
            tally.note(Did::LogRepaired);
        }
        Ok(())
    }

    /// Such members start again with the image of another one.
    fn repair_pages(&mut self, cluster: &mut Cluster, tally: &mut Tally) -> Result<(), Error> {
        for (id, has) in self.without_pages.clone() {
            let from = self.any_member();
            if !self.members.contains(&id) {
                self.without_pages.remove(&id);
            } else if from != id
                && let Some(image) = Changes::image(cluster, from, has)?
            {
                let ends_after = self.ends_after(tally);
                cluster.give_image(id, &image, ends_after)?;
                start_unless_removed(cluster, id)?;
                self.without_pages.remove(&id);
                tally.note(Did::PagesRepaired);
            }
        }
        Ok(())
    }

    /// Members whose leader has no more what they lack start again with an image of it.
    fn help_those_behind(&mut self, cluster: &mut Cluster, tally: &mut Tally) -> Result<(), Error> {
        for id in self.members.clone() {
            let Some(core) = cluster.core(id) else { continue };
            let Some(leader) = core.image_wanted() else { continue };
            let wanted = core.status().applied + 1;
            let Some(image) = Changes::image(cluster, leader, wanted)? else { continue };
            cluster.crash(id, Crash::Kill);
            let ends_after = self.ends_after(tally);
            cluster.give_image(id, &image, ends_after)?;
            start_unless_removed(cluster, id)?;
            tally.note(Did::Fetched);
        }
        Ok(())
    }
}

/// Starts a member. One that was removed says so and stays down; should that be wrong, it is missed in the end.
pub(super) fn start_unless_removed(cluster: &mut Cluster, id: u64) -> Result<Option<Micros>, Error> {
    if cluster.lacks_pages(id) {
        return Ok(None); // it waits for an image
    }
    // opening the log would take minutes where the disk stands still
    cluster.disk(id).set_latency(DISK_US.0, DISK_US.1);
    let started = cluster.start(id);
    if let Err(error) = &started {
        cluster.tell(|| format!("{id} does not start: {error}"));
    }
    match started {
        Ok(ready) => Ok(Some(ready)),
        Err(Error::Removed) => Ok(None),
        Err(Error::Fault(_)) if cluster.errs(id) => {
            cluster.give_up_pages(id);
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
