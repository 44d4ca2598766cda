//! What an entry of etcd's log asks for: applied to coffer's store, and made of what one of coffer's entries did.

use super::wal::Entry;
use crate::proto::etcdserverpb as pb;
use crate::rpc::{check, wire};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_engine::auth::{AuthChange, AuthRefusal, ROOT};
use coffer_engine::command::{AlarmAction, AlarmMember, Applied, Asked, Command, Reply, Stamped};
use coffer_engine::mvcc::{Event, EventKind, Mvcc};
use coffer_engine::pager::{Paged, Pager};
use coffer_raftlog::applier::Gave;
use coffer_raftlog::offline::Tried;
use prost::{Message, Oneof};

/// etcd's defaults for what it decides while it applies: the shortest lease, and the cost of a password's hash.
const TTL_SECONDS_MIN: i64 = 2;
const BCRYPT_COST: u32 = 10;

#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, required, tag = "100")]
    by: By,
    /// None of these: it reads, or changes nothing that coffer has.
    #[prost(
        oneof = "What",
        tags = "4, 5, 6, 7, 8, 9, 10, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    what: Option<What>,
}

/// Only a request of the v2 API has this field. Up to 3.5 members tell their names so.
#[derive(Clone, PartialEq, Message)]
struct OfV2 {
    #[prost(bytes = "vec", optional, tag = "2")]
    method: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct By {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    revision: u64,
}

#[derive(Clone, PartialEq, Oneof)]
enum What {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    Delete(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compact(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    Grant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    Revoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "1000")]
    Enable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    Disable(pb::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    Password(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    GrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    RevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    Permit(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    Forbid(pb::AuthRoleRevokePermissionRequest),
}

enum Meant {
    Nothing,
    Command(Command),
    Auth(AuthChange),
}

/// Applies the next entry as etcd does; `false` if it cannot be read.
///
/// A database of 3.4 is not `exact`: it may have changes of users from behind the entry that it names. Done again they raise the
/// revision of users, which must not make the requests behind them too old.
///
/// # Errors
/// The fault met.
pub(crate) fn apply(mvcc: &mut Mvcc<Pager>, entry: &Entry, exact: bool) -> Paged<bool> {
    let is_for_store =
        !entry.is_of_members && !OfV2::decode(&entry.data[..]).is_ok_and(|of| of.method.is_some());
    let request = if is_for_store { Request::decode(entry.data.clone()) } else { Ok(Request::default()) };
    let Ok(Request { by: By { user, revision }, what }) = request else { return Ok(false) };
    let asked =
        (!user.is_empty()).then_some(Asked { user, revision: if exact { revision } else { u64::MAX } });
    match what.map_or(Some(Meant::Nothing), meant) {
        None => return Ok(false),
        Some(Meant::Nothing) => {}
        // what is refused here was refused there
        Some(Meant::Auth(change)) => _ = mvcc.change_auth(asked.as_ref(), &change)?,
        Some(Meant::Command(command)) => match may(mvcc, asked.as_ref(), &command)? {
            Ok(()) => {
                return mvcc.apply(entry.index, entry.term, &Stamped { clock_ms: 0, command }).map(|_| true);
            }
            Err(refusal) => {
                tracing::info!(index = entry.index, %refusal, "a request in etcd's log is refused")
            }
        },
    }
    mvcc.skip(entry.index, entry.term);
    Ok(true)
}

/// Where it applies, etcd judges only what touches keys.
fn may(mvcc: &Mvcc<Pager>, asked: Option<&Asked>, command: &Command) -> Paged<Result<(), AuthRefusal>> {
    let touches_keys = match command {
        Command::LeaseRevoke { id } => {
            mvcc.view().lease(*id, true)?.is_some_and(|lease| !lease.keys.is_empty())
        }
        command => matches!(command, Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)),
    };
    if touches_keys { mvcc.may(asked, command) } else { Ok(Ok(())) }
}

fn meant(what: What) -> Option<Meant> {
    use Meant::{Auth, Command as Do};
    Some(match what {
        // etcd lets none such into its log
        What::Put(put) if check::put(&put).is_err() => return None,
        What::Txn(txn) if has_empty_key(&txn) => return None,
        What::Put(put) => Do(Command::Put(wire::put(put))),
        What::Delete(delete) => Do(Command::DeleteRange(wire::delete_range(delete))),
        What::Txn(txn) => Do(Command::Txn(wire::txn(txn).ok()?)),
        What::Compact(compact) => Do(Command::Compact { revision: compact.revision }),
        What::Grant(lease) => Do(Command::LeaseGrant { id: lease.id, ttl: lease.ttl.max(TTL_SECONDS_MIN) }),
        What::Revoke(lease) => Do(Command::LeaseRevoke { id: lease.id }),
        What::Alarm(alarm) => wire::alarm(alarm).map_or(Meant::Nothing, |alarm| Do(Command::Alarm(alarm))),
        What::Enable(_) => Auth(AuthChange::Enable),
        What::Disable(_) => Auth(AuthChange::Disable),
        What::UserAdd(pb::AuthUserAddRequest { name, .. })
        | What::RoleAdd(pb::AuthRoleAddRequest { name })
            if name.is_empty() =>
        {
            Meant::Nothing
        }
        What::UserAdd(user) if user.options.is_some_and(|options| options.no_password) => {
            Auth(AuthChange::UserAdd { name: user.name, password: None })
        }
        What::UserAdd(user) => hashed(&user.password, &user.hashed_password).map_or(Meant::Nothing, |hash| {
            Auth(AuthChange::UserAdd { name: user.name, password: Some(hash) })
        }),
        What::Password(user) => hashed(&user.password, &user.hashed_password)
            .map_or(Meant::Nothing, |hash| {
                Auth(AuthChange::ChangePassword { name: user.name, password: Some(hash) })
            }),
        What::UserDelete(user) => Auth(AuthChange::UserDelete { name: user.name }),
        What::GrantRole(of) => Auth(AuthChange::GrantRole { user: of.user, role: of.role }),
        What::RevokeRole(of) => Auth(AuthChange::RevokeRole { user: of.name, role: of.role }),
        What::RoleAdd(role) => Auth(AuthChange::RoleAdd { name: role.name }),
        What::RoleDelete(of) => Auth(AuthChange::RoleDelete { name: of.role }),
        What::Permit(of) => of.perm.map_or(Meant::Nothing, |allowed| {
            let kind = wire::permission_kind(&allowed);
            Auth(AuthChange::GrantPermission {
                role: of.name,
                kind,
                key: allowed.key,
                range_end: allowed.range_end,
            })
        }),
        What::Forbid(of) => {
            Auth(AuthChange::RevokePermission { role: of.role, key: of.key, range_end: of.range_end })
        }
    })
}

fn has_empty_key(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(pb::request_op::Request::RequestPut(put)) => put.key.is_empty(),
        Some(pb::request_op::Request::RequestTxn(inner)) => has_empty_key(inner),
        _ => false,
    })
}

/// The log of 3.4 has passwords as they were typed.
fn hashed(typed: &str, hash: &str) -> Option<String> {
    if hash.is_empty() && !typed.is_empty() {
        return bcrypt::hash(typed, if cfg!(fuzzing) { 4 } else { BCRYPT_COST }).ok();
    }
    String::from_utf8(STANDARD.decode(hash).ok()?).ok()
}

/// An entry that does in etcd what this one did in coffer; `None` for a change of members or users.
pub(crate) fn entry_of(tried: &Tried) -> Option<Entry> {
    let what = match &tried.gave {
        Gave::Members(_, Ok(())) => return None,
        Gave::Auth(Ok(())) if !matches!(AuthChange::decode(&tried.command), Ok(AuthChange::Token { .. })) => {
            return None;
        }
        Gave::Applied(Applied { outcome: Ok(reply), .. }) if *reply != Reply::LeaseExpire(false) => {
            done(Stamped::decode(&tried.command).ok()?.command, &tried.events)
        }
        _ => None,
    };
    let by = By { user: ROOT.to_owned(), revision: u64::MAX };
    let data = if what.is_some() { Request { by, what }.encode_to_vec() } else { Vec::new() };
    Some(Entry { is_of_members: false, term: tried.term, index: tried.index, data: data.into() })
}

fn done(command: Command, events: &[Event]) -> Option<What> {
    Some(match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
            let again =
                |event: &Event| wire::change(wire::key_value(&event.kv), event.kind == EventKind::Delete);
            What::Txn(pb::TxnRequest { success: events.iter().map(again).collect(), ..Default::default() })
        }
        Command::Compact { revision } => What::Compact(pb::CompactionRequest { revision, physical: false }),
        Command::LeaseGrant { id, ttl } => What::Grant(pb::LeaseGrantRequest { id, ttl }),
        Command::LeaseRevoke { id } | Command::LeaseExpire { id } => {
            What::Revoke(pb::LeaseRevokeRequest { id })
        }
        Command::Alarm(request) => {
            let action = match request.action {
                AlarmAction::Get => return None,
                AlarmAction::Activate => pb::alarm_request::AlarmAction::Activate,
                AlarmAction::Deactivate => pb::alarm_request::AlarmAction::Deactivate,
            };
            let of = wire::alarm_member(&AlarmMember { member_id: request.member_id, alarm: request.alarm });
            What::Alarm(pb::AlarmRequest { action: action.into(), member_id: of.member_id, alarm: of.alarm })
        }
        Command::LeaseRenew { .. } | Command::Bootstrap { .. } | Command::MemberAttributes { .. } => {
            return None;
        }
    })
}
