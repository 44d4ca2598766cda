//! What a request touches, from its bytes: keys, leases, members, users and roles. No value and no password.

use crate::metrics::Method;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::{v3electionpb, v3lockpb};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::read::GzDecoder;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::{Serialize, Serializer};
use std::io::Read as _;

/// So much of a compressed message is looked at.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// One thing that is touched.
#[derive(Debug, Default, Serialize)]
pub(super) struct Touched {
    op: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    urls: Vec<String>,
}

/// A key as text. One that is none is written as base64, and says so.
#[derive(Debug)]
struct Text(Bytes);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("base64", STANDARD.encode(&self.0))]),
        }
    }
}

fn range(op: &'static str, key: Bytes, range_end: Bytes) -> Touched {
    let range_end = Some(range_end).filter(|end| !end.is_empty()).map(Text);
    Touched { op, key: Some(Text(key)), range_end, ..Touched::default() }
}

fn key(op: &'static str, key: Bytes) -> Touched {
    range(op, key, Bytes::new())
}

fn put(put: pb::PutRequest) -> Touched {
    Touched { lease: Some(put.lease).filter(|lease| *lease != 0), ..key("put", put.key) }
}

fn txn(request: pb::TxnRequest, touched: &mut Vec<Touched>) {
    touched
        .extend(request.compare.into_iter().map(|compare| range("compare", compare.key, compare.range_end)));
    for op in request.success.into_iter().chain(request.failure) {
        match op.request {
            Some(Request::RequestRange(read)) => touched.push(range("range", read.key, read.range_end)),
            Some(Request::RequestPut(request)) => touched.push(put(request)),
            Some(Request::RequestDeleteRange(delete)) => {
                touched.push(range("delete", delete.key, delete.range_end));
            }
            Some(Request::RequestTxn(inner)) => txn(inner, touched),
            None => {}
        }
    }
}

fn member(op: &'static str, id: u64) -> Touched {
    Touched { op, member: Some(format!("{id:x}")), ..Touched::default() }
}

fn lease(op: &'static str, id: i64) -> Touched {
    Touched { op, lease: Some(id), ..Touched::default() }
}

fn user(op: &'static str, name: String) -> Touched {
    Touched { op, user: Some(name), ..Touched::default() }
}

fn role(op: &'static str, name: String) -> Touched {
    Touched { op, role: Some(name), ..Touched::default() }
}

/// Whether a method is there to change something.
pub(super) fn changes(method: Method) -> bool {
    match method {
        Method::Range
        | Method::RangeStream
        | Method::Watch
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Hash
        | Method::HashKv
        | Method::Snapshot
        | Method::AuthStatus
        | Method::UserGet
        | Method::UserList
        | Method::RoleGet
        | Method::RoleList
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch
        | Method::Leader
        | Method::Observe => false,
        Method::Put
        | Method::DeleteRange
        | Method::Txn
        | Method::Compact
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::Alarm
        | Method::Defragment
        | Method::MoveLeader
        | Method::Downgrade
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::Authenticate
        | Method::UserAdd
        | Method::UserDelete
        | Method::UserChangePassword
        | Method::UserGrantRole
        | Method::UserRevokeRole
        | Method::RoleAdd
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission
        | Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Resign => true,
    }
}

/// What a message of a method touches; nothing where it cannot be read.
pub(super) fn of(method: Method, message: Bytes) -> Vec<Touched> {
    read(method, message).unwrap_or_default()
}

fn read(method: Method, message: Bytes) -> Option<Vec<Touched>> {
    macro_rules! request {
        ($request:ident) => {
            pb::$request::decode(message).ok()?
        };
    }
    Some(vec![match method {
        Method::Range | Method::RangeStream => {
            let request = request!(RangeRequest);
            range("range", request.key, request.range_end)
        }
        Method::Put => put(request!(PutRequest)),
        Method::DeleteRange => {
            let request = request!(DeleteRangeRequest);
            range("delete", request.key, request.range_end)
        }
        Method::Txn => {
            let mut touched = Vec::new();
            txn(request!(TxnRequest), &mut touched);
            return Some(touched);
        }
        Method::Compact => {
            let revision = Some(request!(CompactionRequest).revision);
            Touched { op: "compact", revision, ..Touched::default() }
        }
        Method::Watch => {
            let request = request!(WatchCreateRequest);
            range("watch", request.key, request.range_end)
        }
        Method::LeaseGrant => lease("grant", request!(LeaseGrantRequest).id),
        Method::LeaseRevoke => lease("revoke", request!(LeaseRevokeRequest).id),
        Method::LeaseKeepAlive => lease("renew", request!(LeaseKeepAliveRequest).id),
        Method::LeaseTimeToLive => lease("read", request!(LeaseTimeToLiveRequest).id),
        Method::MemberAdd => {
            Touched { op: "add", urls: request!(MemberAddRequest).peer_ur_ls, ..Touched::default() }
        }
        Method::MemberRemove => member("remove", request!(MemberRemoveRequest).id),
        Method::MemberUpdate => {
            let request = request!(MemberUpdateRequest);
            Touched { urls: request.peer_ur_ls, ..member("update", request.id) }
        }
        Method::MemberPromote => {
            let pb::MemberPromoteRequest { id, and_promote, and_remove } = request!(MemberPromoteRequest);
            let promoted = [id].into_iter().chain(and_promote).map(|id| member("promote", id));
            return Some(promoted.chain(and_remove.into_iter().map(|id| member("remove", id))).collect());
        }
        Method::MoveLeader => member("lead", request!(MoveLeaderRequest).target_id),
        Method::Alarm => {
            let request = request!(AlarmRequest);
            member(request.action().as_str_name(), request.member_id)
        }
        Method::Authenticate => user("authenticate", request!(AuthenticateRequest).name),
        Method::UserAdd => user("add", request!(AuthUserAddRequest).name),
        Method::UserGet => user("read", request!(AuthUserGetRequest).name),
        Method::UserDelete => user("delete", request!(AuthUserDeleteRequest).name),
        Method::UserChangePassword => user("password", request!(AuthUserChangePasswordRequest).name),
        Method::UserGrantRole => {
            let request = request!(AuthUserGrantRoleRequest);
            Touched { role: Some(request.role), ..user("grant", request.user) }
        }
        Method::UserRevokeRole => {
            let request = request!(AuthUserRevokeRoleRequest);
            Touched { role: Some(request.role), ..user("revoke", request.name) }
        }
        Method::RoleAdd => role("add", request!(AuthRoleAddRequest).name),
        Method::RoleGet => role("read", request!(AuthRoleGetRequest).role),
        Method::RoleDelete => role("delete", request!(AuthRoleDeleteRequest).role),
        Method::RoleGrantPermission => {
            let request = request!(AuthRoleGrantPermissionRequest);
            let (key, end) = request.perm.map(|perm| (perm.key, perm.range_end)).unwrap_or_default();
            Touched { role: Some(request.name), ..range("grant", key, end) }
        }
        Method::RoleRevokePermission => {
            let request = request!(AuthRoleRevokePermissionRequest);
            Touched { role: Some(request.role), ..range("revoke", request.key, request.range_end) }
        }
        Method::Lock => key("lock", v3lockpb::LockRequest::decode(message).ok()?.name),
        Method::Unlock => key("delete", v3lockpb::UnlockRequest::decode(message).ok()?.key),
        Method::Campaign => key("campaign", v3electionpb::CampaignRequest::decode(message).ok()?.name),
        Method::Proclaim => key("put", v3electionpb::ProclaimRequest::decode(message).ok()?.leader?.key),
        Method::Resign => key("delete", v3electionpb::ResignRequest::decode(message).ok()?.leader?.key),
        Method::Leader | Method::Observe => {
            key("leader", v3electionpb::LeaderRequest::decode(message).ok()?.name)
        }
        Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Defragment
        | Method::Hash
        | Method::HashKv
        | Method::Snapshot
        | Method::Downgrade
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::AuthStatus
        | Method::UserList
        | Method::RoleList
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch => return None,
    }])
}

/// A message without what stands before it, and as it was before it was compressed.
pub(super) fn message(framed: &[u8]) -> Bytes {
    match framed.split_first_chunk::<{ super::PREFIX_BYTES }>() {
        Some(([0, ..], message)) => Bytes::copy_from_slice(message),
        Some((_, message)) => {
            let mut plain = Vec::new();
            // of one that ends too early what there is
            let _ = GzDecoder::new(message).take(MESSAGE_BYTES_MAX).read_to_end(&mut plain);
            plain.into()
        }
        None => Bytes::new(),
    }
}

/// The store's revision that an answer tells: all of them begin with a header.
pub(super) fn revision(mut answer: &[u8]) -> Option<i64> {
    let (1, WireType::LengthDelimited) = decode_key(&mut answer).ok()? else { return None };
    let length = usize::try_from(decode_varint(&mut answer).ok()?).ok()?;
    let header = pb::ResponseHeader::decode(answer.get(..length)?).ok()?;
    Some(header.revision).filter(|revision| *revision != 0)
}
