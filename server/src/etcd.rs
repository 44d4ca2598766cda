//! etcd's own files: what a database of etcd 3.4 and later holds, as coffer's store takes it in.
//!
//! | bucket | what is in it |
//! |---|---|
//! | `key` | each version under its revision: main, `_`, sub, and `t` behind it where the key was deleted |
//! | `meta` | among others how far history is compacted |
//! | `lease` | leases by id |
//! | `auth`, `authUsers`, `authRoles` | whether users count, users, roles |
//! | `members`, `members_removed`, `alarm` | the cluster |
//!
//! | room | what it does |
//! |---|---|
//! | [`bolt`], [`building`] | the pages of a database: read, written |
//! | [`sorting`] | its versions by key |
//! | [`image`] | coffer's store as a database |
//! | [`wal`], [`requests`] | the log, and what its entries ask for |
//! | [`members`] | who is in the cluster |
//! | [`directory`] | all files of a member together |

pub(crate) mod bolt;
pub(crate) mod building;
pub(crate) mod directory;
pub(crate) mod image;
pub(crate) mod members;
pub(crate) mod requests;
pub(crate) mod sorting;
pub(crate) mod wal;

use crate::proto::{authpb, etcdserverpb as pb, mvccpb};
use crate::rpc::wire;
use bolt::{Bolt, Bucket, Cursor, Item};
use bytes::Bytes;
use coffer_engine::auth::{Auth, Role, User};
use coffer_engine::command::AlarmMember;
use coffer_engine::error::Fault;
use coffer_engine::mvcc::{KeyValue, Revision};
use coffer_engine::types::Version;
use members::Members;
use prost::Message;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::Arc;

/// Bytes of a revision in a key of the database.
const REVISION_BYTES: usize = 17;

/// A lease as etcd stores it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
}

/// What `etcdutl snapshot status` tells of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) hash: u32,
    pub(crate) revision: i64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) version: String,
}

/// An open database.
pub(crate) struct Database {
    bolt: Bolt,
}

impl Database {
    /// Opens one.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn open(path: &Path) -> Result<Database, Fault> {
        let database = Database { bolt: Bolt::open(path)? };
        for name in ["key", "meta", "lease"] {
            database
                .bolt
                .bucket(name.as_bytes())?
                .ok_or_else(|| database.damaged(&format!("it has no bucket {name:?}")))?;
        }
        Ok(database)
    }

    /// The same of bytes in memory.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn of_bytes(bytes: Vec<u8>) -> Result<Database, Fault> {
        Ok(Database { bolt: Bolt::of_bytes(bytes)? })
    }

    /// Bytes of the database itself.
    pub(crate) fn bytes(&self) -> u64 {
        self.bolt.bytes()
    }

    fn walk(&self, bucket: &str) -> Result<Cursor<'_>, Fault> {
        // an older etcd has not made all of them
        let none = || Bucket::Inline(EMPTY_BUCKET.into(), 0);
        Ok(self.bolt.walk(self.bolt.bucket(bucket.as_bytes())?.unwrap_or_else(none)))
    }

    fn get(&self, bucket: &str, key: &str) -> Result<Option<Item>, Fault> {
        let mut items = self.walk(bucket)?;
        while let Some(item) = items.next()? {
            if item.key == key {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// 0 where there is none.
    fn number(&self, bucket: &str, key: &str) -> Result<u64, Fault> {
        let Some(item) = self.get(bucket, key)? else { return Ok(0) };
        let number = (*item.value).try_into().ok().map(u64::from_be_bytes);
        number.filter(|number| *number < wal::NUMBER_MAX).ok_or_else(|| self.odd(&item, "a number"))
    }

    /// Rises with each change of the file.
    pub(crate) fn transaction(&self) -> u64 {
        self.bolt.tx
    }

    /// Term and index of the last entry that was applied; 3.4 has 0 for the term.
    pub(crate) fn applied(&self) -> Result<(u64, u64), Fault> {
        Ok((self.number("meta", "term")?, self.number("meta", "consistent_index")?))
    }

    /// Whether it is of 3.6 or later.
    pub(crate) fn names_its_version(&self) -> Result<bool, Fault> {
        Ok(self.get("meta", "storageVersion")?.is_some())
    }

    /// The current revision.
    pub(crate) fn revision(&self) -> Result<i64, Fault> {
        let (mut items, mut newest) = (self.walk("key")?.near(vec![u8::MAX]), self.compacted()?.max(1));
        while let Some(item) = items.next()? {
            newest = newest.max(revision(&item.key).ok_or_else(|| self.odd(&item, "a revision"))?.0.main);
        }
        Ok(newest)
    }

    /// The members that it names.
    pub(crate) fn members(&self) -> Result<Members, Fault> {
        let (mut all, mut items) = (Members::default(), self.walk("members")?);
        while let Some(item) = items.next()? {
            let member = serde_json::from_slice(&item.value).ok().as_ref().and_then(members::of_json);
            let member = member
                .filter(|member| item.key == format!("{:x}", member.id))
                .ok_or_else(|| self.odd(&item, "a member"))?;
            all.there.insert(member.id, member);
        }
        let mut items = self.walk("members_removed")?;
        while let Some(item) = items.next()? {
            all.removed.extend(u64::from_str_radix(&self.text(&item, &item.key)?, 16));
        }
        Ok(all)
    }

    /// The alarms that are up.
    pub(crate) fn alarms(&self) -> Result<Vec<AlarmMember>, Fault> {
        let (mut all, mut items) = (Vec::new(), self.walk("alarm")?);
        while let Some(item) = items.next()? {
            let pb::AlarmMember { member_id, alarm } =
                Message::decode(&item.key[..]).map_err(|_| self.odd(&item, "an alarm"))?;
            let known = wire::alarm(pb::AlarmRequest { action: 0, member_id, alarm });
            all.extend(known.map(|known| AlarmMember { member_id, alarm: known.alarm }));
        }
        Ok(all)
    }

    /// What it holds cannot be.
    pub(crate) fn damaged(&self, odd: &str) -> Fault {
        let reason = format!("the database is damaged, or none that etcd has left: {odd}");
        Fault::Unusable { path: self.bolt.path.clone(), reason }
    }

    /// Below what revision history is hidden, -1 if nothing is.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn compacted(&self) -> Result<i64, Fault> {
        let mut compacted = -1;
        for name in ["finishedCompactRev", "scheduledCompactRev"] {
            if let Some(item) = self.get("meta", name)? {
                let (revision, _) = revision(&item.value).ok_or_else(|| self.odd(&item, "a revision"))?;
                compacted = compacted.max(revision.main);
            }
        }
        Ok(compacted)
    }

    /// The leases.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn leases(&self) -> Result<Vec<Lease>, Fault> {
        let mut leases = Vec::new();
        let mut items = self.walk("lease")?;
        while let Some(item) = items.next()? {
            leases.push(self.message(&item, "a lease")?);
        }
        Ok(leases)
    }

    /// Users and roles.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn auth(&self) -> Result<Auth, Fault> {
        let enabled = self.get("auth", "authEnabled")?.is_some_and(|item| *item.value == [1]);
        let revision = self.number("auth", "authRevision")?;
        let mut users = BTreeMap::new();
        let mut items = self.walk("authUsers")?;
        while let Some(item) = items.next()? {
            let user: authpb::User = self.message(&item, "a user")?;
            let password = Some(self.text(&item, &user.password)?)
                .filter(|_| !user.options.is_some_and(|options| options.no_password));
            let roles = user.roles.into_iter().collect();
            users.insert(self.text(&item, &user.name)?, User { password, roles });
        }
        let mut roles = BTreeMap::new();
        let mut items = self.walk("authRoles")?;
        while let Some(item) = items.next()? {
            let role: authpb::Role = self.message(&item, "a role")?;
            let allowed = role.key_permission.into_iter().map(|allowed| {
                let kind = wire::permission_kind(&allowed);
                ((allowed.key, allowed.range_end), kind)
            });
            let allowed: Role = allowed.collect();
            roles.insert(self.text(&item, &role.name)?, allowed);
        }
        Ok(Auth::new(enabled, revision.max(1), users, roles))
    }

    /// All versions behind one, by revision.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn versions_behind(&self, behind: Revision) -> Result<Versions<'_>, Fault> {
        Ok(Versions {
            last: None,
            database: self,
            items: self.walk("key")?.near(image::key_of(behind, false)),
            behind,
        })
    }

    /// What `etcdutl snapshot status` tells of it.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn summary(&self, progress: &mut dyn FnMut(u64)) -> Result<Summary, Fault> {
        let mut summary = Summary { bytes: self.bytes(), ..Summary::default() };
        // a key is known by its hash, since there may be more of them than memory
        let (states, mut live) = ([RandomState::new(), RandomState::new()], HashSet::new());
        let mut hash = 0;
        let mut read = 0;
        let mut buckets = self.bolt.buckets();
        while let Some(bucket) = buckets.next()? {
            hash = crc32c::crc32c_append(hash, &bucket.key);
            let mut items = self.bolt.walk(self.bolt.bucket_of(&bucket)?);
            while let Some(item) = items.next()? {
                hash = crc32c::crc32c_append(hash, &item.key);
                hash = crc32c::crc32c_append(hash, &item.value);
                if bucket.key == "key" {
                    let (revision, tombstone) =
                        revision(&item.key).ok_or_else(|| self.odd(&item, "a revision"))?;
                    summary.revision = revision.main;
                    let kv: mvccpb::KeyValue = self.message(&item, "a key with its value")?;
                    let known = states.each_ref().map(|state| state.hash_one(&kv.key));
                    if tombstone {
                        live.remove(&known)
                    } else {
                        live.insert(known)
                    };
                } else if bucket.key == "meta" && item.key == "storageVersion" {
                    summary.version = self.text(&item, &item.value)?;
                }
                read += (item.key.len() + item.value.len()) as u64;
                progress(read);
            }
        }
        summary.hash = hash;
        summary.keys = live.len() as u64;
        Ok(summary)
    }

    fn message<M: Message + Default>(&self, item: &Item, what: &str) -> Result<M, Fault> {
        M::decode(item.value.clone()).map_err(|_| self.odd(item, what))
    }

    fn text(&self, item: &Item, bytes: &[u8]) -> Result<String, Fault> {
        String::from_utf8(bytes.to_vec()).map_err(|_| self.odd(item, "text"))
    }

    fn odd(&self, item: &Item, expected: &str) -> Fault {
        self.bolt.odd(item, expected)
    }
}

/// A small bucket without keys.
const EMPTY_BUCKET: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];

/// A revision, and whether a key was deleted then.
fn revision(bytes: &[u8]) -> Option<(Revision, bool)> {
    let number = |bytes: &[u8]| i64::try_from(u64::from_be_bytes(bytes.try_into().ok()?)).ok();
    let (revision, mark) = bytes.split_at_checked(REVISION_BYTES)?;
    let is_deleted = match mark {
        [] => false,
        [b't'] => true,
        _ => return None,
    };
    Some((Revision { main: number(&revision[..8])?, sub: number(&revision[9..])? }, is_deleted))
}

/// Goes through all versions.
pub(crate) struct Versions<'a> {
    database: &'a Database,
    items: Cursor<'a>,
    behind: Revision,
    last: Option<Revision>,
}

impl Versions<'_> {
    /// The next one, `None` at the end.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn next(&mut self) -> Result<Option<Version>, Fault> {
        while let Some(item) = self.items.next()? {
            let odd = |expected| self.database.odd(&item, expected);
            let (revision, tombstone) = revision(&item.key).ok_or_else(|| odd("a revision"))?;
            // a restore that raises the revision leaves an empty one there
            if item.value.is_empty() || revision <= self.behind {
                continue;
            }
            if self.last.replace(revision).is_some_and(|last| last >= revision) {
                return Err(odd("revisions that rise"));
            }
            let version = version(revision, tombstone, item.value.clone())
                .ok_or_else(|| odd("a key with its value"))?;
            return Ok(Some(version));
        }
        Ok(None)
    }
}

fn version(revision: Revision, tombstone: bool, bytes: Bytes) -> Option<Version> {
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } =
        Message::decode(bytes).ok()?;
    let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
    (!kv.key.is_empty()).then(|| Version { revision, kv: Arc::new(kv), tombstone })
}

/// A version as it stands alone: its revision as in the database, 1 for a tombstone or else 0, key and value as there.
pub(crate) fn put_version(Version { revision, kv, tombstone }: &Version, out: &mut Vec<u8>) {
    revision.encode(false, out);
    out.push((*tombstone).into());
    kv.encode(out);
}

pub(crate) fn read_version(bytes: &Bytes) -> Option<Version> {
    let tombstone = *bytes.get(REVISION_BYTES)? == 1;
    version(revision(&bytes[..REVISION_BYTES])?.0, tombstone, bytes.slice(REVISION_BYTES + 1..))
}
