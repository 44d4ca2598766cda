//! One state of coffer's store as a database of etcd, piece by piece. Its length is known before its first byte.

use super::building::{Building, Named};
use super::{Lease, members};
use crate::proto::authpb;
use crate::rpc::wire;
use coffer_engine::auth::{Role, User};
use coffer_engine::command::Member;
use coffer_engine::mvcc::ordered::Ordered;
use coffer_engine::mvcc::{Revision, View};
use coffer_engine::pager::{Paged, Pinned};
use prost::Message as _;
use serde_json::json;
use std::collections::BTreeSet;

const PAGE_BYTES: usize = 4096;

/// Reads one. Dropping it lets the state go.
pub(crate) struct EtcdImage {
    pinned: Pinned,
    /// Until all have come.
    versions: Option<Ordered>,
    /// What follows them: the end of their bucket, and the other buckets.
    rest: Vec<Named>,
    building: Building,
    bytes: u64,
}

impl EtcdImage {
    /// Plans it. Without a `version` every etcd takes it for the database of an older one, and opens it.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn begin(pinned: Pinned, version: Option<&str>, removed: &BTreeSet<u64>) -> Paged<EtcdImage> {
        let view = View::of(&pinned, pinned.root());
        let (mut plan, mut last) = (Building::plan(PAGE_BYTES), 1);
        let versions = Ordered::begin(&view, &mut |revision, tombstone, bytes| {
            plan.reserve(key_of(revision, tombstone), bytes);
            last = revision.main;
        })?;
        // etcd's tools take the last version for the current revision, and mark one that was raised in this way
        let main = view.position().revision;
        let mark = (last < main).then(|| (key_of(Revision { main, sub: 0 }, false), Vec::new()));
        let mut rest = vec![("key", Vec::from_iter(mark))];
        rest.extend(small_buckets(&view, version)?);
        rest.push(("members_removed", removed.iter().map(|id| item(format!("{id:x}"), "removed")).collect()));
        for bucket in &mut rest {
            bucket.1.sort();
            plan.bucket(bucket);
        }
        let building = Building::behind(PAGE_BYTES, plan.finish());
        Ok(EtcdImage { pinned, versions: Some(versions), rest, building, bytes: plan.bytes() })
    }

    /// Bytes of all of it.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The state.
    pub(crate) fn pinned(&self) -> &Pinned {
        &self.pinned
    }

    /// The next bytes: so many, or fewer at the end.
    ///
    /// # Errors
    /// The fault met; the image is over then.
    pub(crate) fn read(&mut self, bytes: usize) -> Paged<Vec<u8>> {
        let EtcdImage { pinned, building, .. } = self;
        if building.ready() < bytes
            && let Some(versions) = &mut self.versions
        {
            let is_more =
                versions.step(&View::of(pinned, pinned.root()), &mut |revision, tombstone, kv| {
                    let mut value = Vec::with_capacity(kv.key.len() + kv.value.len() + 64);
                    kv.encode(&mut value);
                    building.put(key_of(revision, tombstone), value);
                    building.ready() < bytes
                })?;
            if !is_more {
                self.versions = None;
                self.rest.iter().for_each(|bucket| building.bucket(bucket));
                building.finish();
                debug_assert_eq!(building.bytes(), self.bytes, "as it was planned");
            }
        }
        Ok(building.take(bytes))
    }
}

/// The key of a version.
pub(super) fn key_of(revision: Revision, tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(super::REVISION_BYTES + 1);
    revision.encode(tombstone, &mut key);
    key
}

type Item = (Vec<u8>, Vec<u8>);

fn item(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Item {
    (key.as_ref().to_vec(), value.as_ref().to_vec())
}

fn small_buckets(view: &View<'_, Pinned>, version: Option<&str>) -> Paged<Vec<Named>> {
    let (position, cluster) = (view.position(), view.stored_cluster()?.unwrap_or_default());
    let conf =
        json!({ "voters": cluster.conf.voters, "learners": cluster.conf.learners, "auto_leave": false });
    let mut meta = vec![
        item("consistent_index", position.applied.to_be_bytes()),
        item("term", position.applied_term.to_be_bytes()),
        item("confState", conf.to_string()),
    ];
    meta.extend(version.map(|version| item("storageVersion", version)));
    if position.compacted >= 0 {
        let at = key_of(Revision { main: position.compacted, sub: 0 }, false);
        meta.extend([item("scheduledCompactRev", &at), item("finishedCompactRev", &at)]);
    }
    let leases = view.leases()?.into_iter().map(|lease| Lease { id: lease.id, ttl: lease.granted_ttl });
    let alarms = cluster.alarms.iter().map(|alarm| item(wire::alarm_member(alarm).encode_to_vec(), []));
    let member = |member: Member| item(format!("{:x}", member.id), members::json_of(&member).to_string());
    let auth = &cluster.auth;
    Ok(vec![
        ("meta", meta),
        ("lease", leases.map(|lease| item(lease.id.to_be_bytes(), lease.encode_to_vec())).collect()),
        ("alarm", alarms.collect()),
        ("cluster", Vec::new()),
        ("members", members::as_counted(&cluster).into_iter().map(member).collect()),
        (
            "auth",
            vec![
                item("authEnabled", [auth.enabled.into()]),
                item("authRevision", auth.revision.to_be_bytes()),
            ],
        ),
        ("authUsers", auth.users.iter().map(user).collect()),
        ("authRoles", auth.roles.iter().map(role).collect()),
    ])
}

fn user((name, user): (&String, &User)) -> Item {
    let user = authpb::User {
        name: name.clone().into(),
        password: user.password.clone().unwrap_or_default().into(),
        roles: user.roles.iter().cloned().collect(),
        options: Some(authpb::UserAddOptions { no_password: user.password.is_none() }),
    };
    item(name, user.encode_to_vec())
}

fn role((name, role): (&String, &Role)) -> Item {
    let key_permission = role.iter().map(wire::permission).collect();
    item(name, authpb::Role { name: name.clone().into(), key_permission }.encode_to_vec())
}
