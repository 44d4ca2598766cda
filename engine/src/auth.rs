//! Users, roles, and what they may do.
//!
//! | room | what it does |
//! |---|---|
//! | `change` | what changes them, and its bytes in the log |
//! | `rights` | the ranges that a user may read and write, as one list each |
//! | `template` | permissions that are each user's own |
//! | `access` | what a command needs |
//!
//! The rules are etcd's. They hold where a command is applied, on all members alike; whoever answers a read asks [`Auth::may`].

mod access;
mod change;
mod rights;
mod template;

pub use access::{Access, may_command};
pub use change::{AuthChange, AuthRefusal};
pub use rights::Rights;
pub use template::is_fit;

use crate::command::encoding::{DecodeError, Reader, put_bytes, put_list};
use crate::types::record::put_varint;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The user, and the role, that may do everything.
pub const ROOT: &str = "root";

/// What a permission is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// To read.
    Read,
    /// To write.
    Write,
    /// Both.
    ReadWrite,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The hash of the password; nobody can come in by one if there is none.
    pub password: Option<String>,
    /// The roles, also such as are gone.
    pub roles: BTreeSet<String>,
}

/// A role: what is allowed, by key and range end.
pub type Role = BTreeMap<(Bytes, Bytes), Kind>;

/// All users and roles.
#[derive(Clone, Debug)]
pub struct Auth {
    /// Whether requests need a user.
    pub enabled: bool,
    /// Rises with each change.
    pub revision: u64,
    /// By name.
    pub users: BTreeMap<String, User>,
    /// By name.
    pub roles: BTreeMap<String, Role>,
    /// Of each user; it follows from the others.
    rights: BTreeMap<String, Arc<Rights>>,
}

impl Default for Auth {
    fn default() -> Auth {
        Auth {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            rights: BTreeMap::new(),
        }
    }
}

impl PartialEq for Auth {
    fn eq(&self, other: &Auth) -> bool {
        (self.enabled, self.revision, &self.users, &self.roles)
            == (other.enabled, other.revision, &other.users, &other.roles)
    }
}

impl Eq for Auth {}

impl Auth {
    /// Users and roles as somebody tells them; what each user may do follows from that.
    pub fn new(
        enabled: bool,
        revision: u64,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Role>,
    ) -> Auth {
        let mut auth = Auth { enabled, revision, users, roles, rights: BTreeMap::new() };
        auth.gather(auth.users.keys().cloned().collect::<Vec<_>>());
        auth
    }

    /// Whether a user may do everything.
    pub fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    /// The rights of a user that is there.
    pub fn rights(&self, user: &str) -> Option<&Arc<Rights>> {
        self.rights.get(user)
    }

    /// Gathers the rights of these users anew.
    fn gather(&mut self, users: impl IntoIterator<Item = String>) {
        for name in users {
            let Some(user) = self.users.get(&name) else {
                self.rights.remove(&name);
                continue;
            };
            let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
            let rights = Arc::new(Rights::of(&name, roles));
            self.rights.insert(name, rights);
        }
    }

    fn users_with(&self, role: &str) -> Vec<String> {
        let with = self.users.iter().filter(|(_, user)| user.roles.contains(role));
        with.map(|(name, _)| name.clone()).collect()
    }

    /// Its bytes in the page file.
    ///
    /// ```text
    /// version:u8 = 1 | enabled:u8 | revision | users: name, 0 or (1 and the password's hash), roles | roles: name, permissions
    /// permission: kind:u8 (0 read, 1 write, 2 both) | key | range end
    /// ```
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION, u8::from(self.enabled)];
        put_varint(&mut out, self.revision);
        let users: Vec<_> = self.users.iter().collect();
        put_list(&mut out, &users, |out, (name, user)| {
            put_bytes(out, name.as_bytes());
            put_option(out, user.password.as_deref());
            let roles: Vec<_> = user.roles.iter().collect();
            put_list(out, &roles, |out, role| put_bytes(out, role.as_bytes()));
        });
        let roles: Vec<_> = self.roles.iter().collect();
        put_list(&mut out, &roles, |out, (name, role)| {
            put_bytes(out, name.as_bytes());
            let all: Vec<_> = role.iter().collect();
            put_list(out, &all, |out, ((key, end), kind)| {
                out.push(**kind as u8);
                put_bytes(out, key);
                put_bytes(out, end);
            });
        });
        out
    }

    /// Reads them.
    ///
    /// # Errors
    /// Where the bytes stop being users and roles.
    pub fn decode(bytes: &[u8]) -> Result<Auth, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.byte("version 1")? != VERSION {
            return Err(reader.refuse_last("version 1"));
        }
        let enabled = truth(&mut reader)?;
        let revision = reader.varint()?;
        let users = reader.list(|reader| {
            let name = reader.string()?;
            let password = option(reader)?;
            let roles = reader.list(Reader::string)?.into_iter().collect();
            Ok((name, User { password, roles }))
        })?;
        let roles = reader.list(|reader| {
            let name = reader.string()?;
            let all = reader.list(|reader| {
                let kind = kind(reader)?;
                Ok(((reader.bytes()?, reader.bytes()?), kind))
            })?;
            Ok((name, all.into_iter().collect()))
        })?;
        reader.end()?;
        Ok(Auth::new(enabled, revision, users.into_iter().collect(), roles.into_iter().collect()))
    }
}

const VERSION: u8 = 1;

fn put_option(out: &mut Vec<u8>, text: Option<&str>) {
    out.push(u8::from(text.is_some()));
    if let Some(text) = text {
        put_bytes(out, text.as_bytes());
    }
}

fn option(reader: &mut Reader<'_>) -> Result<Option<String>, DecodeError> {
    if truth(reader)? { reader.string().map(Some) } else { Ok(None) }
}

fn truth(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
    match reader.byte("0 or 1")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.refuse_last("0 or 1")),
    }
}

fn kind(reader: &mut Reader<'_>) -> Result<Kind, DecodeError> {
    match reader.byte("a kind of permission")? {
        0 => Ok(Kind::Read),
        1 => Ok(Kind::Write),
        2 => Ok(Kind::ReadWrite),
        _ => Err(reader.refuse_last("a kind of permission")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_roles_come_back_as_they_went_and_half_of_them_are_refused() {
        let mut auth = Auth::default();
        let key = |key: &'static str| Bytes::from_static(key.as_bytes());
        for change in [
            AuthChange::UserAdd { name: "root".into(), password: Some("hash".into()) },
            AuthChange::UserAdd { name: "a".into(), password: None },
            AuthChange::RoleAdd { name: "r".into() },
            AuthChange::GrantPermission {
                role: "r".into(),
                kind: Kind::ReadWrite,
                key: key("a"),
                range_end: key("b"),
            },
            AuthChange::GrantRole { user: "a".into(), role: "r".into() },
            AuthChange::GrantRole { user: "root".into(), role: "root".into() },
            AuthChange::Enable,
        ] {
            assert_eq!(change.carry_out(&mut auth), Ok(()), "{change:?}");
        }
        let bytes = auth.encode();
        let read = Auth::decode(&bytes).unwrap();
        assert_eq!(read, auth);
        assert_eq!(read.rights("a"), auth.rights("a"));
        assert!(read.is_root("root") && !read.is_root("a") && read.enabled);
        for end in 0..bytes.len() {
            assert!(Auth::decode(&bytes[..end]).is_err());
        }
    }
}
