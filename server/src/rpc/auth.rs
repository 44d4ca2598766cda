//! Auth: users, roles, tokens. Who may what is [`coffer_engine::auth`]'s; the door lets in whom each rpc is for.

use super::header::header_now;
use super::identity::{By, TOKEN_LETTERS, hash};
use super::status::Error;
use super::wire::{permission, permission_kind};
use crate::propose::change_auth;
use crate::proto::authpb;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::auth_server::Auth;
use crate::read;
use crate::serving::Serving;
use crate::tls::unix_now;
use coffer_engine::auth::{Access, AuthChange, Kind, ROOT, is_fit};
use http::Extensions;
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// How often a token is asked for anew because users or roles have changed while the password was compared.
const TOKEN_TRIES: usize = 16;

/// The service on one serving thread.
pub(crate) struct AuthService {
    pub(crate) serving: Arc<Serving>,
}

type Answer<T> = Result<Response<T>, Status>;

fn given(name: &str, otherwise: Error) -> Result<String, Error> {
    if name.is_empty() { Err(otherwise) } else { Ok(name.to_owned()) }
}

/// Letters that nobody can guess.
fn draw_letters() -> Result<String, Error> {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    let mut letters = String::with_capacity(TOKEN_LETTERS);
    let mut bytes = [0; 2 * TOKEN_LETTERS];
    while letters.len() < TOKEN_LETTERS {
        random.fill(&mut bytes).map_err(|_| Error::Stopped)?;
        // all letters are as likely: 4 * 52 = 208
        let drawn = bytes.iter().filter(|byte| **byte < 208);
        let drawn =
            drawn.filter_map(|byte| LETTERS.get(usize::from(byte % 52))).map(|letter| char::from(*letter));
        letters.extend(drawn.take(TOKEN_LETTERS - letters.len()));
    }
    Ok(letters)
}

impl AuthService {
    async fn change(
        &self,
        extensions: &Extensions,
        change: AuthChange,
        wire_bytes: usize,
    ) -> Result<(), Error> {
        let what = changed(&change);
        change_auth(&self.serving, &By::of(extensions), change, wire_bytes).await?;
        tracing::info!(what, "users or roles have changed");
        Ok(())
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        header_now(&self.serving.shared)
    }

    /// A password as it is kept: hashed, or none for users who have none.
    async fn hashed(&self, password: String, none: bool) -> Result<Option<String>, Status> {
        if none { Ok(None) } else { self.serving.shared.passwords.hash(password).await.map(Some) }
    }

    /// A token for whoever shows the password.
    async fn token(&self, user: String, password: String, wire_bytes: usize) -> Result<String, Status> {
        let shared = &self.serving.shared;
        for _ in 0..TOKEN_TRIES {
            let auth = shared.reader().auth();
            if !auth.enabled {
                return Err(Error::AuthNotEnabled.into());
            }
            let hashed = match auth.users.get(&user) {
                Some(user) if user.password.is_none() => return Err(Error::NoPasswordUser.into()),
                user => user.and_then(|user| user.password.clone()),
            };
            if let Err(refused) = shared.passwords.compare(password.clone(), hashed).await {
                // anybody may send any name
                tracing::warn!(user = %format_args!("{user:.64}"), "invalid authentication was requested");
                return Err(refused.into());
            }
            if let Some(jwt) = &shared.papers.jwt {
                return jwt.sign(&user, auth.revision, unix_now()).ok_or_else(|| Error::VerifyOnly.into());
            }
            let letters = draw_letters()?;
            let token =
                AuthChange::Token { user: user.clone(), revision: auth.revision, hash: hash(&letters) };
            match change_auth(&self.serving, &By::Myself, token, wire_bytes).await {
                Ok(index) => return Ok(format!("{letters}.{index}")),
                Err(Error::AuthOldRevision) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Error::AuthOldRevision.into())
    }
}

/// What is told of a change in the log; never a password.
fn changed(change: &AuthChange) -> String {
    match change {
        AuthChange::Enable => "users are turned on".to_owned(),
        AuthChange::Disable => "users are turned off".to_owned(),
        AuthChange::UserAdd { name, .. } => format!("user {name:?} added"),
        AuthChange::UserDelete { name } => format!("user {name:?} deleted"),
        AuthChange::ChangePassword { name, .. } => format!("password of user {name:?} changed"),
        AuthChange::GrantRole { user, role } => format!("role {role:?} granted to user {user:?}"),
        AuthChange::RevokeRole { user, role } => format!("role {role:?} revoked from user {user:?}"),
        AuthChange::RoleAdd { name } => format!("role {name:?} added"),
        AuthChange::RoleDelete { name } => format!("role {name:?} deleted"),
        AuthChange::GrantPermission { role, .. } => format!("permission granted to role {role:?}"),
        AuthChange::RevokePermission { role, .. } => format!("permission revoked from role {role:?}"),
        AuthChange::Token { user, .. } => format!("token for user {user:?}"),
        AuthChange::Recover { .. } => "password of root, by whoever owns the data".to_owned(),
    }
}

/// All keys, which the role root has without being given them.
fn everything() -> authpb::Permission {
    let all = (bytes::Bytes::new(), bytes::Bytes::from_static(&[0]));
    permission((&all, &Kind::ReadWrite))
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> Answer<pb::AuthEnableResponse> {
        self.change(request.extensions(), AuthChange::Enable, 0).await?;
        Ok(Response::new(pb::AuthEnableResponse { header: self.header() }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Answer<pb::AuthDisableResponse> {
        self.change(request.extensions(), AuthChange::Disable, 0).await?;
        Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> Answer<pb::AuthStatusResponse> {
        read::linearizable(&self.serving).await?;
        let auth = self.serving.shared.reader().auth();
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.header(),
            enabled: auth.enabled,
            auth_revision: auth.revision,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Answer<pb::AuthenticateResponse> {
        let request = request.into_inner();
        let bytes = request.encoded_len();
        read::linearizable(&self.serving).await?;
        let token = self.token(request.name, request.password, bytes).await?;
        Ok(Response::new(pb::AuthenticateResponse { header: self.header(), token }))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Answer<pb::AuthUserAddResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let name = given(&request.name, Error::UserEmpty)?;
        let none = request.options.is_some_and(|options| options.no_password);
        let password = self.hashed(request.password, none).await?;
        self.change(&extensions, AuthChange::UserAdd { name, password }, bytes).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header: self.header() }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Answer<pb::AuthUserGetResponse> {
        let by = By::of(request.extensions());
        let name = request.into_inner().name;
        read::linearizable(&self.serving).await?;
        let shared = &self.serving.shared;
        let is_self = by.asked(shared)?.is_some_and(|asked| asked.user == name);
        if !is_self {
            by.may(shared, &Access::Root)?;
        }
        let auth = shared.reader().auth();
        let user = auth.users.get(&name).ok_or(Error::UserNotFound)?;
        let roles = user.roles.iter().cloned().collect();
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> Answer<pb::AuthUserListResponse> {
        read::linearizable(&self.serving).await?;
        let users = self.serving.shared.reader().auth().users.keys().cloned().collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Answer<pb::AuthUserDeleteResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        self.change(&extensions, AuthChange::UserDelete { name: request.name }, bytes).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header: self.header() }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        // with an empty one nobody comes in any more, as with etcd
        let empty = request.password.is_empty();
        let password = self.hashed(request.password, empty).await?.unwrap_or_default();
        let change = AuthChange::ChangePassword { name: request.name, password: Some(password) };
        self.change(&extensions, change, bytes).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header: self.header() }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let change = AuthChange::GrantRole { user: request.user, role: request.role };
        self.change(&extensions, change, bytes).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header: self.header() }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let change = AuthChange::RevokeRole { user: request.name, role: request.role };
        self.change(&extensions, change, bytes).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header: self.header() }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Answer<pb::AuthRoleAddResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let name = given(&request.name, Error::RoleEmpty)?;
        self.change(&extensions, AuthChange::RoleAdd { name }, bytes).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header: self.header() }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Answer<pb::AuthRoleGetResponse> {
        let by = By::of(request.extensions());
        let name = request.into_inner().role;
        read::linearizable(&self.serving).await?;
        let shared = &self.serving.shared;
        let auth = shared.reader().auth();
        let has = |user: &str| auth.users.get(user).is_some_and(|user| user.roles.contains(&name));
        let is_own = by.asked(shared)?.is_some_and(|asked| has(&asked.user));
        if !is_own {
            by.may(shared, &Access::Root)?;
        }
        let role = auth.roles.get(&name).ok_or(Error::RoleNotFound)?;
        let perm = if name == ROOT { vec![everything()] } else { role.iter().map(permission).collect() };
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm }))
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> Answer<pb::AuthRoleListResponse> {
        read::linearizable(&self.serving).await?;
        let roles = self.serving.shared.reader().auth().roles.keys().cloned().collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Answer<pb::AuthRoleDeleteResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        self.change(&extensions, AuthChange::RoleDelete { name: request.role }, bytes).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header: self.header() }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let permission = request.perm.ok_or(Error::PermissionNotGiven)?;
        let kind = permission_kind(&permission);
        let authpb::Permission { key, range_end, .. } = permission;
        if !is_fit(&key, &range_end) {
            return Err(Status::invalid_argument(
                "coffer: a range with ${user} in it must be a prefix that goes on behind the name, as /app/${user}/",
            ));
        }
        let change = AuthChange::GrantPermission { role: request.name, kind, key, range_end };
        self.change(&extensions, change, bytes).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header: self.header() }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        let (_, extensions, request) = request.into_parts();
        let bytes = request.encoded_len();
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request;
        let change = AuthChange::RevokePermission { role, key, range_end };
        self.change(&extensions, change, bytes).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header: self.header() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_sixteen_and_never_the_same() {
        let drawn: std::collections::BTreeSet<String> = (0..100).map(|_| draw_letters().unwrap()).collect();
        assert_eq!(drawn.len(), 100);
        assert!(drawn.iter().all(|letters| letters.len() == TOKEN_LETTERS));
        assert!(drawn.iter().flat_map(|letters| letters.chars()).all(|letter| letter.is_ascii_alphabetic()));
    }
}
