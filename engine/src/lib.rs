//! coffer's storage engine: what is true, and what is on disk. Keys have revisions, transactions, leases and watches, as in
//! etcd. It knows neither raft nor gRPC, only an entry's index.
//!
//! | who | begins at |
//! |---|---|
//! | **a program that wants a database inside** | [`embedded`]: `use coffer_engine::embedded::*`, then `Db::open` |
//! | a program whose members agree in a way of their own, as coffer's server does | [`store`], whose head has the loop around [`store::Store`] and [`wal::Wal`] |
//!
//! Both doors, and the types that they take and give, go on working in later versions.
//!
//! Nothing in here starts a thread, asks for the time or draws a random number, except the real disks in [`disk`] and the
//! shell in [`embedded`].

// The rooms, in the order a write walks through them. Those that are hidden from the docs are public for coffer's own crates
// alone, and change without notice.
//
//   command       the replicated commands, one answer type for each, their encoding
//   wal           the write-ahead log: batches, marks, segments; opening tells torn from rotten
//   store         the front door: apply a command, publish, read
//   mvcc          the multi-version store: its state in trees
//   btree         copy-on-write trees over pages
//   pager         the page file: copy-on-write pages, published roots, checkpoints
//   snapshot      a whole store as one stream of bytes, out and in
//   check         the check of a store at rest
//   lease_clock   the clock by which leases end, and when they are looked at
//   logged_store  store, log and lease clock together: what a member and an embedded database share
//   watch         the events of one published batch, shared by all watchers
//   quota         what a command costs at the door
//   disk          the world below: submit an operation, poll its completion
//   embedded      the shell for Rust programs that have the engine inside: a thread, a directory, blocking calls
//   auth          users, roles, and what they may do
//   types         plain data that the rooms hand to each other: revision, key-value, where the state stands
//   model         the whole store in memory, slow and obvious: what the store's answers are judged by
//   error         refusals (part of the answer) and faults (the member stops)
//   words         how what is inside reads to people

#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod btree;
#[doc(hidden)]
pub mod check;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod checksums;
#[cfg(not(feature = "sim"))]
mod checksums;
pub mod command;
pub mod disk;
pub mod embedded;
pub mod error;
pub mod lease_clock;
#[doc(hidden)]
pub mod logged_store;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod mvcc;
mod pace;
#[doc(hidden)]
pub mod pager;
#[doc(hidden)]
pub mod quota;
#[doc(hidden)]
pub mod snapshot;
pub mod store;
pub mod types;
pub mod wal;
pub mod watch;
#[doc(hidden)]
pub mod words;

/// Monotonic time in microseconds since an arbitrary start, handed in by whoever runs the state machines.
pub type Micros = u64;
