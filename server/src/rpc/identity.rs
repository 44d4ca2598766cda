//! Who asks, where users are turned on, and what that lets him do at the door.
//!
//! ```text
//! metadata `token` or `authorization` ─┐
//! name in the client's certificate ────┴─> By ─> user ─┬─ method: nothing, any user, root (`enter`)
//!                                                      ├─ reads:  judged here, before and after the look
//!                                                      └─ writes: judged where they are applied
//! ```
//!
//! A token wins over a certificate, as with etcd. It is `letters.index`, and whoever has applied that entry of the log knows it; or it is
//! signed, here (`jwt`) or by an issuer (`oidc`). A name with a password (`logins`) may stand in its place.

#![deny(clippy::wildcard_enum_match_arm, reason = "whatever is new must say who may have it")]

use super::status::Error;
use crate::jwt::Jwt;
use crate::logins::{Login, Logins};
use crate::metrics::Method;
use crate::oidc::{self, Oidc};
use crate::read;
use crate::serving::{Serving, Shared};
use crate::tls::unix_now;
use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use coffer_engine::auth::{Access, Auth};
use coffer_engine::command::{Asked, Command};
use coffer_engine::error::Fault;
use coffer_engine::mvcc::KeyRange;
use coffer_engine::store::StoreReader;
use http::{Extensions, HeaderMap, HeaderValue};
use std::sync::Arc;
use std::time::Instant;

/// Letters of a token.
pub(super) const TOKEN_LETTERS: usize = 16;

/// What a request shows of who asks for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum By {
    /// Nothing.
    #[default]
    Nobody,
    /// A token: the hash of its letters, and the entry that gave it.
    Token([u8; 32], u64),
    /// A signed token: the user, and the revision of users and roles when he got it.
    Signed(Arc<str>, u64),
    /// A certificate, a password or an issuer says who he is.
    Known(Arc<str>),
    /// A password that is still to be compared.
    Login(Arc<Login>),
    /// An issuer's token, of which the key is still to be fetched.
    Foreign(Arc<str>),
    /// Something that is worth nothing.
    Refused(Error),
    /// The member itself, which has compared a password.
    Myself,
}

/// The hash by which the letters of a token are known.
pub(super) fn hash(letters: &str) -> [u8; SHA256_OUTPUT_LEN] {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, letters.as_bytes()).as_ref());
    hash
}

/// Whoever can read what a request shows, where users are turned on.
#[derive(Clone, Copy, Default)]
struct Readers<'r> {
    jwt: Option<&'r Jwt>,
    oidc: Option<&'r Oidc>,
    /// With the revision of users and roles.
    logins: Option<(&'r Logins, u64)>,
}

impl<'r> Readers<'r> {
    fn of(shared: &'r Shared) -> Readers<'r> {
        if !shared.node.tokens().are_on() {
            return Readers::default();
        }
        let logins = Some((&shared.logins, shared.reader().auth().revision));
        Readers { jwt: shared.papers.jwt.as_ref(), oidc: shared.papers.oidc.as_ref(), logins }
    }
}

/// What a fuzzer feeds: the keys of an issuer, and what a request shows.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn look_at(keys: &[u8], shown: &HeaderValue) -> Result<By, String> {
    let (oidc, logins) = (Oidc::with("https://issuer", keys)?, Logins::new()?);
    Ok(By::shown(shown, Readers { jwt: None, oidc: Some(&oidc), logins: Some((&logins, 1)) }))
}

/// What stands behind a scheme's name.
fn behind<'t>(text: &'t str, scheme: &str) -> Option<&'t str> {
    let (name, rest) = text.split_once(' ')?;
    name.eq_ignore_ascii_case(scheme).then_some(rest)
}

impl By {
    /// Of a request's headers and its connection's certificate.
    pub(super) fn new(shared: &Shared, headers: &HeaderMap, certificate: Option<&Arc<str>>) -> By {
        By::of_headers(headers, certificate, || Readers::of(shared))
    }

    fn of_headers<'r>(
        headers: &HeaderMap,
        certificate: Option<&Arc<str>>,
        readers: impl FnOnce() -> Readers<'r>,
    ) -> By {
        match headers.get("token").or_else(|| headers.get("authorization")) {
            Some(shown) => By::shown(shown, readers()),
            None => certificate.map_or(By::Nobody, |user| By::Known(Arc::clone(user))),
        }
    }

    fn shown(shown: &HeaderValue, readers: Readers<'_>) -> By {
        let by = shown.to_str().ok().and_then(|text| match behind(text, "Basic") {
            Some(login) => By::login(login, readers),
            None => By::token(behind(text, "Bearer").unwrap_or(text), readers),
        });
        by.unwrap_or(By::Refused(Error::InvalidAuthToken))
    }

    fn login(text: &str, readers: Readers<'_>) -> Option<By> {
        let (logins, revision) = readers.logins?;
        let login = logins.read(text)?;
        let is_right = logins.is_right(&login, revision, Instant::now());
        Some(if is_right { By::Known(login.user.into()) } else { By::Login(Arc::new(login)) })
    }

    fn token(text: &str, readers: Readers<'_>) -> Option<By> {
        match readers.oidc.and_then(|oidc| oidc.read(text, unix_now())) {
            Some(oidc::Read::User(user)) => return Some(By::Known(user)),
            Some(oidc::Read::KeyUnknown) => return Some(By::Foreign(text.into())),
            Some(oidc::Read::Refused) => return None,
            None => {}
        }
        if let Some(jwt) = readers.jwt {
            return jwt.read(text, unix_now()).map(|(user, revision)| By::Signed(user.into(), revision));
        }
        let (letters, index) = text.split_once('.')?;
        let index = index.parse().ok()?;
        (letters.len() == TOKEN_LETTERS).then(|| By::Token(hash(letters), index))
    }

    /// What the door found.
    pub(crate) fn of(extensions: &Extensions) -> By {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Whether all is there that is needed to know him.
    pub(super) fn is_ready(&self, shared: &Shared) -> bool {
        match self {
            By::Token(_, index) => {
                !shared.node.tokens().are_on() || shared.reader().position().applied >= *index
            }
            By::Login(_) | By::Foreign(_) => false,
            By::Nobody | By::Signed(..) | By::Known(_) | By::Refused(_) | By::Myself => true,
        }
    }

    /// Gets what is missing. For a token that is an entry of the log, if there is such a one at all: one question for all who wait, so
    /// that invented tokens cost no more than reads.
    ///
    /// # Errors
    /// As [`read::linearizable`]. Whoever is still unknown after it is nobody.
    pub(super) async fn ready(self, serving: &Serving) -> Result<By, Error> {
        let shared = &serving.shared;
        match &self {
            By::Login(login) => Ok(match log_in(shared, login).await {
                Ok(()) => By::Known(login.user.as_str().into()),
                Err(error) => By::Refused(error),
            }),
            By::Foreign(token) => {
                if let Some(oidc) = &shared.papers.oidc {
                    oidc.miss_a_key().await;
                }
                let known = By::token(token, Readers::of(shared));
                let known = known.filter(|by| !matches!(by, By::Foreign(_)));
                Ok(known.unwrap_or(By::Refused(Error::InvalidAuthToken)))
            }
            By::Token(..) if !self.is_ready(shared) => read::linearizable(serving).await.map(|()| self),
            By::Nobody | By::Token(..) | By::Signed(..) | By::Known(_) | By::Refused(_) | By::Myself => {
                Ok(self)
            }
        }
    }

    /// The user, if any is named.
    pub(super) fn user(&self, shared: &Shared) -> Result<Option<String>, Error> {
        match self {
            By::Nobody | By::Myself => Ok(None),
            By::Refused(error) => Err(*error),
            By::Login(_) | By::Foreign(_) => Err(Error::InvalidAuthToken),
            By::Token(hash, _) => shared.node.tokens().user(hash).map(Some).ok_or(Error::InvalidAuthToken),
            By::Known(user) | By::Signed(user, _) => Ok(Some(user.as_ref().to_owned())),
        }
    }

    /// The same with the revision of users and roles by which he is judged.
    fn judged_by(&self, shared: &Shared, auth: &Auth) -> Result<Asked, Error> {
        let user = self.user(shared)?.ok_or(Error::UserEmpty)?;
        // what a signed token says is as old as it is
        let revision = if let By::Signed(_, revision) = self { *revision } else { auth.revision };
        Ok(Asked { user, revision })
    }

    /// The user as the entry of a command has him; `None` while users are turned off.
    ///
    /// # Errors
    /// [`Error::UserEmpty`], [`Error::InvalidAuthToken`].
    pub(crate) fn asked(&self, shared: &Shared) -> Result<Option<Asked>, Error> {
        if *self == By::Myself || !shared.node.tokens().are_on() {
            return Ok(None);
        }
        self.judged_by(shared, &shared.reader().auth()).map(Some)
    }

    /// Whether he may do that now. To be asked again when the look is over: users may have been turned on, and what he may may have
    /// changed, before what he was to see.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn may(&self, shared: &Shared, access: &Access<'_>) -> Result<(), Error> {
        if !shared.node.tokens().are_on() {
            return Ok(());
        }
        let auth = shared.reader().auth();
        let asked = self.judged_by(shared, &auth)?;
        auth.may(Some(&asked), access).map_err(Error::from)
    }

    /// The same for all that a command does.
    ///
    /// # Errors
    /// Why not, or what could not be read.
    pub(crate) fn may_command(
        &self,
        shared: &Shared,
        command: &Command,
    ) -> Result<Result<(), Error>, Box<Fault>> {
        let asked = match self.asked(shared) {
            Ok(None) => return Ok(Ok(())),
            Ok(asked) => asked,
            Err(error) => return Ok(Err(error)),
        };
        Ok(shared.reader().may(asked.as_ref(), command)?.map_err(Error::from))
    }

    /// Whether he may read all keys of these leases.
    ///
    /// # Errors
    /// As [`By::may_command`].
    pub(crate) fn may_read_leases(
        &self,
        shared: &Shared,
        reader: &StoreReader,
        ids: impl Iterator<Item = i64>,
    ) -> Result<Result<(), Error>, Box<Fault>> {
        if !shared.node.tokens().are_on() || self.may(shared, &Access::Root).is_ok() {
            return Ok(Ok(()));
        }
        for id in ids {
            let keys = reader.lease(id, true)?.map(|lease| lease.keys).unwrap_or_default();
            for key in keys {
                let key = KeyRange::single(key);
                if let Err(error) = self.may(shared, &Access::Read(&key)) {
                    return Ok(Err(error));
                }
            }
        }
        Ok(self.may(shared, &Access::User))
    }
}

/// Compares a password that came with a request.
async fn log_in(shared: &Shared, login: &Login) -> Result<(), Error> {
    let auth = shared.reader().auth();
    let hashed = auth.users.get(&login.user).and_then(|user| user.password.clone());
    shared.passwords.compare(login.password.clone(), hashed).await?;
    shared.logins.remember(login, auth.revision, Instant::now());
    Ok(())
}

/// Whether a user may do that, by what is known now.
pub(super) fn user_may(auth: &Auth, user: String, access: &Access<'_>) -> Result<(), Error> {
    let asked = Asked { user, revision: auth.revision };
    auth.may(Some(&asked), access).map_err(Error::from)
}

/// Whom a method is for.
enum For {
    /// Everybody.
    All,
    /// Everybody whose token, if he shows any, is one.
    AllButStrangers,
    /// Users; what they may is decided by what they ask for.
    Users,
    /// The role root.
    Root,
}

/// A method that does not say it does not compile.
fn whom(method: Method) -> For {
    match method {
        // a watch is judged by each range
        Method::Watch
        | Method::Authenticate
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch => For::All,
        // judged by the keys that they read and write, and refused with a code of their own
        Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Observe
        | Method::Resign => For::All,
        Method::AuthStatus => For::AllButStrangers,
        Method::Range
        | Method::RangeStream
        | Method::Put
        | Method::DeleteRange
        | Method::Txn
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Alarm
        | Method::Status
        | Method::UserGet
        | Method::RoleGet => For::Users,
        Method::Compact
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::Defragment
        | Method::Hash
        | Method::HashKv
        | Method::Snapshot
        | Method::MoveLeader
        | Method::Downgrade
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::UserAdd
        | Method::UserList
        | Method::UserDelete
        | Method::UserChangePassword
        | Method::UserGrantRole
        | Method::UserRevokeRole
        | Method::RoleAdd
        | Method::RoleList
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission => For::Root,
    }
}

/// Whether a request may come in at all.
///
/// # Errors
/// Why not.
pub(super) fn enter(shared: &Shared, method: Method, by: &By) -> Result<(), Error> {
    match whom(method) {
        For::All => Ok(()),
        For::AllButStrangers if shared.node.tokens().are_on() => by.user(shared).map(drop),
        For::AllButStrangers => Ok(()),
        For::Users => by.asked(shared).map(drop),
        For::Root => by.may(shared, &Access::Root),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_wins_over_a_certificate() {
        let cn: Arc<str> = "cn".into();
        let by = |pairs: &[(&'static str, &'static str)]| {
            let headers =
                pairs.iter().map(|(name, value)| ((*name).parse().unwrap(), HeaderValue::from_static(value)));
            By::of_headers(&headers.collect(), Some(&cn), Readers::default)
        };
        let token = By::Token(hash("abcdefghijklmnop"), 7);
        assert_eq!(by(&[]), By::Known(Arc::clone(&cn)));
        assert_eq!(by(&[("token", "abcdefghijklmnop.7")]), token);
        assert_eq!(by(&[("authorization", "x"), ("token", "abcdefghijklmnop.7")]), token);
        assert_eq!(By::of_headers(&HeaderMap::new(), None, Readers::default), By::Nobody);
    }

    #[test]
    fn what_is_shown_must_look_like_a_token() {
        let by = |text: &'static str| By::shown(&HeaderValue::from_static(text), Readers::default());
        let letters = "abcdefghijklmnop";
        for text in ["abcdefghijklmnop.7", "Bearer abcdefghijklmnop.7", "bearer abcdefghijklmnop.7"] {
            assert_eq!(by(text), By::Token(hash(letters), 7));
        }
        for other in
            ["", "x", "abcdefghijklmnop", "abcdefghijklmnop.x", "abcdefghijklmnop.1.2", ".1", "Basic YTpi"]
        {
            assert_eq!(by(other), By::Refused(Error::InvalidAuthToken), "{other}");
        }
    }
}
