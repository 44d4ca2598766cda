//! etcd's own files: what a database of etcd 3.4 and later holds, as coffer's store takes it in.
//!
//! | bucket | what is in it |
//! |---|---|
//! | `key` | each version under its revision: main, `_`, sub, and `t` behind it where the key was deleted |
//! | `meta` | among others how far history is compacted |
//! | `lease` | leases by id |
//! | `auth`, `authUsers`, `authRoles` | whether users count, users, roles |
//!
//! Members and alarms are not read: what is restored is a new cluster's.

pub(crate) mod bolt;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod building;

use crate::proto::{authpb, mvccpb};
use bolt::{Bolt, Bucket, Cursor, Item};
use coffer_engine::auth::{Auth, Kind, Role, User};
use coffer_engine::error::Fault;
use coffer_engine::mvcc::{KeyValue, Revision};
use coffer_engine::types::Version;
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
        Ok(Database { bolt: Bolt::open(path)? })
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
        let revision = match self.get("auth", "authRevision")? {
            Some(item) => {
                let bytes = (*item.value).try_into().map_err(|_| self.odd(&item, "a number"))?;
                u64::from_be_bytes(bytes)
            }
            None => 1,
        };
        let mut users = BTreeMap::new();
        let mut items = self.walk("authUsers")?;
        while let Some(item) = items.next()? {
            let user: authpb::User = self.message(&item, "a user")?;
            let password = Some(self.text(&item, &user.password)?).filter(|password| !password.is_empty());
            let roles = user.roles.into_iter().collect();
            users.insert(self.text(&item, &user.name)?, User { password, roles });
        }
        let mut roles = BTreeMap::new();
        let mut items = self.walk("authRoles")?;
        while let Some(item) = items.next()? {
            let role: authpb::Role = self.message(&item, "a role")?;
            let allowed = role.key_permission.into_iter().map(|allowed| {
                let kind = match allowed.perm_type() {
                    authpb::permission::Type::Read => Kind::Read,
                    authpb::permission::Type::Write => Kind::Write,
                    authpb::permission::Type::Readwrite => Kind::ReadWrite,
                };
                ((allowed.key, allowed.range_end), kind)
            });
            let allowed: Role = allowed.collect();
            roles.insert(self.text(&item, &role.name)?, allowed);
        }
        Ok(Auth::new(enabled, revision.max(1), users, roles))
    }

    /// All versions there are, by revision.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn versions(&self) -> Result<Versions<'_>, Fault> {
        Ok(Versions { database: self, items: self.walk("key")? })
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
}

impl Versions<'_> {
    /// The next one, `None` at the end.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn next(&mut self) -> Result<Option<Version>, Fault> {
        while let Some(item) = self.items.next()? {
            let (revision, tombstone) =
                revision(&item.key).ok_or_else(|| self.database.odd(&item, "a revision"))?;
            let kv: mvccpb::KeyValue = self.database.message(&item, "a key with its value")?;
            if kv.key.is_empty() {
                // a restore that raises the revision leaves one without a key there
                continue;
            }
            let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
            let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
            return Ok(Some(Version { revision, kv: Arc::new(kv), tombstone }));
        }
        Ok(None)
    }
}
