//! etcd's members, in the three places where it has them: the database, entries of the log, and a `.snap` file.
//!
//! Up to 3.5 that file counts, which holds the keys of the v2 API as JSON; the database may name members that are long gone.

use super::wal::{Conf, Snapshot};
use bytes::Bytes;
use coffer_engine::command::Member;
use coffer_engine::pager::root::Cluster;
use prost::Message;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    json: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    snap: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Snap {
    #[prost(bytes = "vec", tag = "1")]
    json: Vec<u8>,
    #[prost(message, required, tag = "2")]
    at: SnapAt,
}

#[derive(Clone, PartialEq, Message)]
struct SnapAt {
    #[prost(message, optional, tag = "1")]
    conf: Option<Conf>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

/// Those that are there, and those that never come back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) there: BTreeMap<u64, Member>,
    pub(crate) removed: BTreeSet<u64>,
}

impl Members {
    /// Those of a `.snap` file; `None` if it is not whole.
    pub(crate) fn of_snap(bytes: &[u8]) -> Option<Members> {
        let file = SnapFile::decode(bytes)
            .ok()
            .filter(|file| crc32c::crc32c(&file.snap) == file.crc || cfg!(fuzzing))?;
        let keys: Value = serde_json::from_slice(&Snap::decode(&file.snap[..]).ok()?.json).ok()?;
        let below = |name: &str| keys["Root"]["Children"]["0"]["Children"][name]["Children"].as_object();
        if keys["Root"]["Children"]["1"]["Children"].as_object().is_some_and(|keys| !keys.is_empty()) {
            tracing::warn!("etcd has keys of its v2 API, which coffer does not serve: they stay behind");
        }
        let mut members = Members::default();
        for (id, node) in below("members")? {
            let id = u64::from_str_radix(id, 16).ok()?;
            let part = |name: &str| {
                serde_json::from_str::<Map<_, _>>(node["Children"][name]["Value"].as_str()?).ok()
            };
            let mut fields = part("raftAttributes")?;
            fields.extend(part("attributes").unwrap_or_default());
            fields.insert("id".to_owned(), id.into());
            members.there.insert(id, of_json(&fields.into())?);
        }
        let removed = below("removed_members").into_iter().flat_map(Map::keys);
        members.removed = removed.filter_map(|id| u64::from_str_radix(id, 16).ok()).collect();
        Some(members)
    }

    /// Carries out an entry of the log, unless etcd refuses it; `None` if it cannot be read. How many learners etcd took in depended
    /// on its flags: `may_learn` knows.
    pub(crate) fn change(&mut self, data: &[u8], may_learn: &dyn Fn(u64) -> bool) -> Option<()> {
        let Change { kind, id, json } = Change::decode(data).ok()?;
        if kind == REMOVE {
            self.removed.extend(self.there.remove(&id).map(|member| member.id));
            return Some(());
        }
        let json: Value = serde_json::from_slice(&json).ok()?;
        let told = of_json(&json).filter(|told| told.id == id)?;
        let mut others =
            self.there.values().filter(|other| other.id != id).flat_map(|other| &other.peer_urls);
        let is_free = !self.removed.contains(&id) && !others.any(|url| told.peer_urls.contains(url));
        let promotes = json["isPromote"] == true;
        match (kind, self.there.get_mut(&id)) {
            (ADD, Some(member)) if promotes => member.is_learner = false,
            (ADD | ADD_LEARNER, None) if !promotes && is_free && (kind == ADD || may_learn(id)) => {
                self.there.insert(id, told);
            }
            (UPDATE, Some(member)) if is_free => member.peer_urls = told.peer_urls,
            (ADD | ADD_LEARNER | UPDATE, _) => {}
            _ => return None,
        }
        Some(())
    }
}

/// Name of a snapshot's `.snap` file.
pub(crate) fn snap_name(snapshot: &Snapshot) -> String {
    format!("{:016x}-{:016x}.snap", snapshot.term, snapshot.index)
}

/// Its bytes.
pub(crate) fn snap_file(snapshot: &Snapshot, members: &[Member], removed: &BTreeSet<u64>) -> Vec<u8> {
    let directory = |path: &str, children: Value| json!({ "Path": path, "Children": children });
    let member = |member: &Member| {
        let path = format!("/0/members/{:x}", member.id);
        // each of the two takes the fields that it knows
        let part =
            |name| (name, json!({ "Path": format!("{path}/{name}"), "Value": json_of(member).to_string() }));
        (
            format!("{:x}", member.id),
            directory(&path, ["attributes", "raftAttributes"].into_iter().map(part).collect()),
        )
    };
    let gone = |id| (format!("{id:x}"), json!({ "Path": format!("/0/removed_members/{id:x}") }));
    let there = directory("/0/members", members.iter().map(member).collect());
    let gone = directory("/0/removed_members", removed.iter().map(gone).collect());
    let own = directory("/0", json!({ "members": there, "removed_members": gone }));
    let root = directory("/", json!({ "0": own, "1": directory("/1", json!({})) }));
    let json = json!({ "Root": root, "CurrentVersion": 2 }).to_string().into_bytes();
    let Snapshot { index, term, conf } = snapshot.clone();
    let snap = Snap { json, at: SnapAt { conf, index, term } }.encode_to_vec();
    SnapFile { crc: crc32c::crc32c(&snap), snap }.encode_to_vec()
}

/// coffer's members as raft counts them: etcd has no voter that is a learner until it has caught up.
pub(crate) fn as_counted(cluster: &Cluster) -> Vec<Member> {
    let counted =
        |member: &Member| Member { is_learner: cluster.conf.learners.contains(&member.id), ..member.clone() };
    cluster.members.values().map(counted).collect()
}

/// A member as etcd writes it.
pub(crate) fn json_of(member: &Member) -> Value {
    let mut told = json!({ "id": member.id, "peerURLs": member.peer_urls });
    if member.is_learner {
        told["isLearner"] = json!(true);
    }
    if !member.name.is_empty() {
        told["name"] = json!(member.name);
    }
    if !member.client_urls.is_empty() {
        told["clientURLs"] = json!(member.client_urls);
    }
    told
}

/// The reverse.
pub(crate) fn of_json(json: &Value) -> Option<Member> {
    let urls = |name: &str| serde_json::from_value::<Option<Vec<String>>>(json[name].clone()).ok();
    Some(Member {
        id: json["id"].as_u64().filter(|id| *id != 0)?,
        name: json["name"].as_str().unwrap_or_default().to_owned(),
        peer_urls: urls("peerURLs")?.unwrap_or_default(),
        client_urls: urls("clientURLs")?.unwrap_or_default(),
        is_learner: json["isLearner"] == true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_etcd_refuses_change_nothing() {
        let mut members = Members::default();
        for (kind, id, url, promotes, expected) in [
            (ADD, 1, "a", false, "1a"),
            (ADD, 2, "a", false, "1a"),
            (ADD, 2, "b", true, "1a"),
            (ADD_LEARNER, 9, "b", false, "1a"),
            (ADD_LEARNER, 2, "b", false, "1a 2b?"),
            (UPDATE, 2, "a", false, "1a 2b?"),
            (UPDATE, 2, "c", false, "1a 2c?"),
            (ADD, 2, "", true, "1a 2c"),
            (REMOVE, 1, "", false, "2c"),
            (ADD, 1, "a", false, "2c"),
        ] {
            let json = json!({ "id": id, "peerURLs": [url], "isLearner": kind == ADD_LEARNER, "isPromote": promotes });
            members
                .change(&Change { kind, id, json: json.to_string().into() }.encode_to_vec(), &|id| id != 9)
                .unwrap();
            let there: Vec<Member> = members.there.values().cloned().collect();
            let told = |each: &Member| {
                format!("{}{}{}", each.id, each.peer_urls[0], if each.is_learner { "?" } else { "" })
            };
            assert_eq!(there.iter().map(told).collect::<Vec<_>>().join(" "), expected);
            assert_eq!(
                Members::of_snap(&snap_file(&Snapshot::default(), &there, &members.removed)).unwrap(),
                members
            );
        }
    }
}
