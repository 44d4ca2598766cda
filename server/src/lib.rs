//! coffer's network face: etcd's v3 API over gRPC and HTTP, on top of the replicated log and its store.
//!
//! The rooms, in the order a request walks through them:
//!
//! | room | what it does |
//! |---|---|
//! | [`config`] | flags, variables, file to a checked `Config`; every limit has its number there |
//! | [`member`] | builds log, store, serving threads and listeners; stops them in reverse |
//! | [`accept`] | listeners; deals connections to the serving threads |
//! | [`serving`] | a serving thread: its runtime, its mailbox of answers and events |
//! | [`rpc`] | a file per etcd service: check, propose or read, reply |
//! | [`propose`] | deadline, limits, and the slot where the answer will land |
//! | [`read`] | a linearizable read: ask for an index, wait until it is applied, look |
//! | [`peers`] | connections between the members of a cluster |
//! | [`tls`] | certificates: this member's, and those of others |
//! | [`watch_hub`] | the watchers of one serving thread: caught up, catching up, blocked |
//! | [`catch_up`] | an image of the leader for a member that lacks too much of the log |
//! | `fetching` | takes an image from another member, and goes on with it where a connection broke |
//! | [`repair`] | a whole page file in place of a damaged one |
//! | [`membership`] | changes of the members, with the checks that etcd makes |
//! | [`comparing`] | whether members have the same data |
//! | [`compactor`] | compaction by period and by revision |
//! | `etcd`, `moving` | etcd's files; from them to coffer's, and back |
//! | [`cli`] | sub-commands: backup, restore, check, import, export, migrate |
//! | [`calling`] | a client of other clusters |
//! | `gateway` | the rpcs in JSON |
//! | [`http`] | health, version, metrics |
//! | [`metrics`], [`logging`] | what an operator sees, under etcd's names |

pub mod accept;
pub mod audit;
pub mod calling;
pub mod catch_up;
pub mod cli;
pub mod compactor;
pub mod comparing;
pub mod config;
mod etcd;
mod fetching;
mod files;
mod gateway;
pub mod http;
pub mod jwt;
pub mod logging;
mod logins;
pub mod member;
pub mod membership;
pub mod metrics;
mod moving;
pub mod oidc;
mod owners_door;
pub mod passwords;
pub mod peers;
pub mod portions;
mod progress;
pub mod propose;
pub mod proto;
pub mod read;
pub mod repair;
pub mod rpc;
pub mod serving;
pub mod tls;
pub mod watch_hub;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
