//! Whether two clusters have the same. Their hashes do not tell: etcd's and coffer's are different numbers.

use super::side::{ALL, Side, Stop, soon};
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use futures_util::future::try_join;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// What a page of keys should weigh, and how many it has at first and at most.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_KEYS: (usize, usize) = (100, 5_000);

/// Compares all keys at a revision, with values, versions and leases; how many there are.
pub(super) async fn keys(source: &Side, target: &Side, revision: i64) -> Result<usize, Stop> {
    let (mut key, mut count, mut limit) = (ALL, 0, PAGE_KEYS.0);
    loop {
        let page =
            pb::RangeRequest { key, range_end: ALL, revision, limit: limit as i64, ..Default::default() };
        let (here, there) = try_join(source.range(page.clone()), target.range(page)).await?;
        let mut pairs = (0..limit).map(|at| (here.kvs.get(at), there.kvs.get(at)));
        if let Some((one, other)) = pairs.find(|(one, other)| one != other) {
            let key = one
                .into_iter()
                .chain(other)
                .map(|kv| String::from_utf8_lossy(&kv.key))
                .min()
                .unwrap_or_default();
            return Err(Stop::apart(&format!(
                "source and target differ in key {key:?} at revision {revision}"
            )));
        }
        count += here.kvs.len();
        let Some(last) = here.kvs.last().filter(|_| here.more || there.more) else { return Ok(count) };
        key = [&last.key[..], &[0]].concat().into();
        limit = (limit * PAGE_BYTES / here.encoded_len()).clamp(1, PAGE_KEYS.1);
    }
}

/// Passwords cannot be asked for.
pub(super) async fn have_same_users(source: &Side, target: &Side) -> Result<bool, Stop> {
    let ((here, is_on), (there, is_on_there)) = try_join(users(source), users(target)).await?;
    Ok(here == there && is_on.zip(is_on_there).is_none_or(|(here, there)| here == there))
}

/// The roles of each user, and the permissions of each role.
type Users = (BTreeMap<String, BTreeSet<String>>, BTreeMap<String, BTreeSet<Vec<u8>>>);

/// With whether they are turned on, which etcd 3.4 does not tell.
async fn users(side: &Side) -> Result<(Users, Option<bool>), Stop> {
    let (mut auth, (mut users, mut roles)) = (AuthClient::new(side.channel()), Users::default());
    for name in soon(auth.user_list(pb::AuthUserListRequest {})).await?.users {
        let user = soon(auth.user_get(pb::AuthUserGetRequest { name: name.clone() })).await?;
        users.insert(name, user.roles.into_iter().collect());
    }
    // versions of etcd differ in what they tell of the role root, which may do everything
    for name in soon(auth.role_list(pb::AuthRoleListRequest {}))
        .await?
        .roles
        .into_iter()
        .filter(|name| name != "root")
    {
        let role = soon(auth.role_get(pb::AuthRoleGetRequest { role: name.clone() })).await?;
        roles.insert(name, role.perm.iter().map(Permission::encode_to_vec).collect());
    }
    let is_on = match soon(auth.auth_status(pb::AuthStatusRequest {})).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => None,
        answer => Some(answer?.enabled),
    };
    Ok(((users, roles), is_on))
}
