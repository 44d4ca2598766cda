//! Members, who votes, alarms, users and roles: small, kept whole in memory, written to `State` when they change.
//!
//! ```text
//! State    key "cluster", "auth" -> 0 | bytes      or, where they are many      1 | RunRef
//!
//! auth     as [`Auth::encode`] writes it
//! cluster  version:u8 = 1 | bootstrapped:u8 | cluster_id | members | voters | learners | voters_outgoing | learners_next
//!            | auto_leave:u8 | alarms
//! member   id | name | peer_urls | client_urls | is_learner:u8
//! alarm    member_id | kind:u8 (0 none, 1 no space, 2 corrupt)
//! ```
//! Numbers are varints; a list, and a string (UTF-8), has its length before it.

use super::apply::Mvcc;
use super::cell::{Malformed, Read, Reader};
use super::view::View;
use crate::auth::{Access, Auth, AuthChange, AuthRefusal, may_command};
use crate::command::{
    AlarmAction, AlarmKind, AlarmMember, AlarmRequest, Asked, Command, Member, MemberChange, MemberRefusal,
};
use crate::error::{ReadError, Refusal};
use crate::pager::page::{RunRef, TreeId};
use crate::pager::root::Cluster;
use crate::pager::{Paged, Pages, PagesMut};
use crate::types::ConfState;
use crate::types::record::put_varint;
use crate::words::or_none;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEY: &[u8] = b"cluster";
const AUTH: &[u8] = b"auth";
const VERSION: u8 = 1;
const INLINE: u8 = 0;
const IN_RUN: u8 = 1;
/// Bytes that stand in the tree itself.
const INLINE_BYTES_MAX: usize = 1024;

impl<P: PagesMut> Mvcc<P> {
    /// Sets the cluster's first members. The first such command counts: a second leader may have proposed it again.
    pub(super) fn bootstrap(&mut self, cluster_id: u64, members: &[Member]) -> Paged<()> {
        if self.cluster.bootstrapped {
            return Ok(());
        }
        self.set_members(cluster_id, members)
    }

    /// Makes these the members, whoever they were. No entry does that: it is for a state that no other member has.
    ///
    /// # Errors
    /// The fault met.
    pub fn set_members(&mut self, cluster_id: u64, members: &[Member]) -> Paged<()> {
        let members: BTreeMap<_, _> = members.iter().map(|member| (member.id, member.clone())).collect();
        let ids = |learners: bool| {
            members.values().filter(|m| m.is_learner == learners).map(|m| m.id).collect::<Vec<_>>()
        };
        let conf = ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() };
        let before = Cluster::clone(&self.cluster);
        self.set_cluster(Cluster { bootstrapped: true, cluster_id, members, conf, ..before })
    }

    /// Carries out a change of users or roles, if who asked may do that.
    ///
    /// # Errors
    /// The fault met.
    pub fn change_auth(
        &mut self,
        asked: Option<&Asked>,
        change: &AuthChange,
    ) -> Paged<Result<(), AuthRefusal>> {
        let mut auth = Auth::clone(&self.cluster.auth);
        let may = if change.is_for_root() { auth.may(asked, &Access::Root) } else { Ok(()) };
        if let Err(refusal) = may.and_then(|()| change.carry_out(&mut auth)) {
            return Ok(Err(refusal));
        }
        if auth != *self.cluster.auth {
            self.put_auth(auth)?;
        }
        Ok(Ok(()))
    }

    pub(super) fn put_auth(&mut self, auth: Auth) -> Paged<()> {
        let bytes = auth.encode();
        self.cluster = Arc::new(Cluster { auth: Arc::new(auth), ..Cluster::clone(&self.cluster) });
        self.put_state(AUTH, &bytes)
    }

    /// Whether who asked may manage the cluster.
    ///
    /// # Errors
    /// Why not.
    pub fn may_manage(&self, asked: Option<&Asked>) -> Result<(), AuthRefusal> {
        self.cluster.auth.may(asked, &Access::Root)
    }

    /// Whether who asked may have a command done.
    ///
    /// # Errors
    /// The fault met.
    pub fn may(&self, asked: Option<&Asked>, command: &Command) -> Paged<Result<(), AuthRefusal>> {
        self.view().may(asked, command)
    }

    pub(super) fn member_attributes(
        &mut self,
        id: u64,
        name: &str,
        urls: &[String],
    ) -> Result<(), ReadError> {
        let mut cluster = Cluster::clone(&self.cluster);
        let member = cluster.members.get_mut(&id).ok_or(Refusal::MemberNotFound)?;
        member.name = name.to_owned();
        member.client_urls = urls.to_vec();
        Ok(self.set_cluster(cluster)?)
    }

    /// Carries out a change of the members.
    ///
    /// # Errors
    /// The fault met.
    pub fn change_members(&mut self, change: &MemberChange) -> Paged<Result<(), MemberRefusal>> {
        let mut cluster = Cluster::clone(&self.cluster);
        match change.carry_out(&mut cluster.members, &mut cluster.conf) {
            Ok(()) => self.set_cluster(cluster).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Lists (of one kind, or all), raises or clears. Raising one that is up answers it again; raising none, and clearing
    /// one that is not up, answers nothing.
    pub(super) fn alarm(&mut self, request: &AlarmRequest) -> Paged<Vec<AlarmMember>> {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match request.action {
            AlarmAction::Get => {
                let wanted =
                    |up: &&AlarmMember| request.alarm == AlarmKind::None || up.alarm == request.alarm;
                Ok(self.cluster.alarms.iter().filter(wanted).copied().collect())
            }
            AlarmAction::Activate if request.alarm == AlarmKind::None => Ok(Vec::new()),
            AlarmAction::Activate => {
                let mut cluster = Cluster::clone(&self.cluster);
                if cluster.alarms.insert(alarm) {
                    self.set_cluster(cluster)?;
                }
                Ok(vec![alarm])
            }
            AlarmAction::Deactivate => {
                let mut cluster = Cluster::clone(&self.cluster);
                let cleared = cluster.alarms.take(&alarm);
                if cleared.is_some() {
                    self.set_cluster(cluster)?;
                }
                Ok(cleared.into_iter().collect())
            }
        }
    }

    /// Sets who votes.
    ///
    /// # Errors
    /// The fault met.
    pub fn set_conf_state(&mut self, conf: ConfState) -> Paged<()> {
        if self.cluster.conf == conf {
            return Ok(());
        }
        self.set_cluster(Cluster { conf, ..Cluster::clone(&self.cluster) })
    }

    pub(super) fn set_cluster(&mut self, cluster: Cluster) -> Paged<()> {
        let bytes = encode(&cluster);
        self.cluster = Arc::new(cluster);
        self.put_state(KEY, &bytes)
    }

    fn put_state(&mut self, key: &[u8], bytes: &[u8]) -> Paged<()> {
        if let Some(run) = self.view().state_run(key)? {
            self.pages.free_run(&run);
        }
        let mut value = Vec::with_capacity(1 + INLINE_BYTES_MAX);
        if bytes.len() <= INLINE_BYTES_MAX {
            value.push(INLINE);
            value.extend_from_slice(bytes);
        } else {
            value.push(IN_RUN);
            value.extend_from_slice(&self.pages.new_run(TreeId::State, bytes).encode());
        }
        self.insert(TreeId::State, key, &value)
    }

    /// Moves the runs that these stand in, if they do and `is_to_move` says so.
    pub(super) fn move_cluster(&mut self, is_to_move: impl Fn(&P, &RunRef) -> bool) -> Paged<()> {
        for key in [KEY, AUTH] {
            if let Some(run) = self.view().state_run(key)?
                && is_to_move(&self.pages, &run)
            {
                let bytes = self.pages.run(TreeId::State, &run)?;
                self.put_state(key, &bytes)?;
            }
        }
        Ok(())
    }
}

impl<P: Pages> View<'_, P> {
    /// Users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.cluster.auth
    }

    /// Whether who asked may have a command done.
    ///
    /// # Errors
    /// The fault met.
    pub fn may(&self, asked: Option<&Asked>, command: &Command) -> Paged<Result<(), AuthRefusal>> {
        may_command(&self.cluster.auth, asked, command, &|lease| self.lease_keys(lease))
    }

    /// What stands in the tree, `None` if nothing does.
    pub fn stored_cluster(&self) -> Paged<Option<Cluster>> {
        let (stored, auth) = (self.state_bytes(KEY)?, self.state_bytes(AUTH)?);
        if stored.is_none() && auth.is_none() {
            return Ok(None);
        }
        let mut cluster = Cluster::default();
        if let Some(bytes) = stored {
            cluster = decode(&bytes).map_err(|Malformed| {
                let found = format!("version {}, or other bytes", or_none(bytes.first()));
                self.fault(TreeId::State, &format!("a cluster's state of version {VERSION}"), &found)
            })?;
        }
        if let Some(bytes) = auth {
            let auth = Auth::decode(&bytes)
                .map_err(|error| self.fault(TreeId::State, "users and roles", &error.to_string()))?;
            cluster.auth = Arc::new(auth);
        }
        Ok(Some(cluster))
    }

    fn state_bytes(&self, key: &[u8]) -> Paged<Option<Vec<u8>>> {
        let Some(value) = self.get(TreeId::State, key)? else { return Ok(None) };
        match self.state_run(key)? {
            Some(run) => Ok(Some(self.pages.run(TreeId::State, &run)?.to_vec())),
            None => Ok(Some(value.get(1..).unwrap_or_default().to_vec())),
        }
    }

    /// The runs that these stand in.
    pub(super) fn cluster_runs(&self) -> Paged<Vec<RunRef>> {
        let runs = [KEY, AUTH].into_iter().map(|key| self.state_run(key));
        Ok(runs.collect::<Paged<Vec<_>>>()?.into_iter().flatten().collect())
    }

    fn state_run(&self, key: &[u8]) -> Paged<Option<RunRef>> {
        let Some(value) = self.get(TreeId::State, key)? else { return Ok(None) };
        let mut reader = Reader::new(value);
        self.read(TreeId::State, reader.byte().and_then(|form| reader.run_if(form == IN_RUN)))
    }
}

fn encode(cluster: &Cluster) -> Vec<u8> {
    let mut out = vec![VERSION, u8::from(cluster.bootstrapped)];
    put_varint(&mut out, cluster.cluster_id);
    put_varint(&mut out, cluster.members.len() as u64);
    for member in cluster.members.values() {
        put_varint(&mut out, member.id);
        put_string(&mut out, &member.name);
        put_strings(&mut out, &member.peer_urls);
        put_strings(&mut out, &member.client_urls);
        out.push(u8::from(member.is_learner));
    }
    let conf = &cluster.conf;
    for ids in [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next] {
        put_varint(&mut out, ids.len() as u64);
        ids.iter().for_each(|id| put_varint(&mut out, *id));
    }
    out.push(u8::from(conf.auto_leave));
    put_varint(&mut out, cluster.alarms.len() as u64);
    for alarm in &cluster.alarms {
        put_varint(&mut out, alarm.member_id);
        out.push(match alarm.alarm {
            AlarmKind::None => 0,
            AlarmKind::NoSpace => 1,
            AlarmKind::Corrupt => 2,
        });
    }
    out
}

fn put_string(out: &mut Vec<u8>, string: &str) {
    put_varint(out, string.len() as u64);
    out.extend_from_slice(string.as_bytes());
}

fn put_strings(out: &mut Vec<u8>, strings: &[String]) {
    put_varint(out, strings.len() as u64);
    strings.iter().for_each(|string| put_string(out, string));
}

fn decode(bytes: &[u8]) -> Read<Cluster> {
    let mut reader = Reader::new(bytes);
    if reader.byte()? != VERSION {
        return Err(Malformed);
    }
    let bootstrapped = flag(&mut reader)?;
    let cluster_id = reader.varint()?;
    let members = list(&mut reader, |reader| {
        Ok(Member {
            id: reader.varint()?,
            name: string(reader)?,
            peer_urls: list(reader, string)?,
            client_urls: list(reader, string)?,
            is_learner: flag(reader)?,
        })
    })?;
    let conf = ConfState {
        voters: list(&mut reader, Reader::varint)?,
        learners: list(&mut reader, Reader::varint)?,
        voters_outgoing: list(&mut reader, Reader::varint)?,
        learners_next: list(&mut reader, Reader::varint)?,
        auto_leave: flag(&mut reader)?,
    };
    let alarms = list(&mut reader, |reader| {
        let member_id = reader.varint()?;
        let alarm = match reader.byte()? {
            0 => AlarmKind::None,
            1 => AlarmKind::NoSpace,
            2 => AlarmKind::Corrupt,
            _ => return Err(Malformed),
        };
        Ok(AlarmMember { member_id, alarm })
    })?;
    reader.end()?;
    let members = members.into_iter().map(|member| (member.id, member)).collect();
    let alarms = alarms.into_iter().collect();
    Ok(Cluster { bootstrapped, cluster_id, members, conf, alarms, ..Cluster::default() })
}

fn flag(reader: &mut Reader<'_>) -> Read<bool> {
    match reader.byte()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed),
    }
}

fn string(reader: &mut Reader<'_>) -> Read<String> {
    let length = reader.varint()?;
    let bytes = reader.bytes(length)?;
    String::from_utf8(bytes.to_vec()).map_err(|_| Malformed)
}

/// A list; no length is believed before the elements turn out to be there.
fn list<'a, T>(reader: &mut Reader<'a>, element: impl Fn(&mut Reader<'a>) -> Read<T>) -> Read<Vec<T>> {
    let length = reader.varint()?;
    let mut elements = Vec::new();
    for _ in 0..length {
        elements.push(element(reader)?);
    }
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> Cluster {
        let member = Member {
            id: u64::MAX,
            name: "one".to_owned(),
            peer_urls: vec!["http://127.0.0.1:2380".to_owned(), String::new()],
            client_urls: vec![],
            is_learner: true,
        };
        Cluster {
            bootstrapped: true,
            cluster_id: 77,
            members: [member, Member::default()].map(|member| (member.id, member)).into(),
            conf: ConfState {
                voters: vec![0],
                learners: vec![u64::MAX],
                voters_outgoing: vec![1, 2],
                learners_next: vec![300],
                auto_leave: true,
            },
            alarms: [AlarmKind::None, AlarmKind::NoSpace, AlarmKind::Corrupt]
                .map(|alarm| AlarmMember { member_id: 9, alarm })
                .into(),
            ..Cluster::default()
        }
    }

    #[test]
    fn what_is_written_reads_back() {
        for cluster in [Cluster::default(), cluster()] {
            assert_eq!(decode(&encode(&cluster)), Ok(cluster));
        }
    }

    #[test]
    fn other_bytes_are_refused_and_nothing_panics() {
        let bytes = encode(&cluster());
        for end in 0..bytes.len() {
            assert_eq!(decode(&bytes[..end]), Err(Malformed));
        }
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert_ne!(decode(&damaged), Ok(cluster()));
            }
        }
        assert_eq!(decode(&[VERSION + 1]), Err(Malformed));
        let extra = [bytes, vec![0]].concat();
        assert_eq!(decode(&extra), Err(Malformed));
    }
}
