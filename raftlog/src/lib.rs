//! coffer's agreement: raft-rs over the engine's write-ahead log. It knows no gRPC.
//!
//! The rooms, in the order a write walks through them:
//!
//! | room | what it does |
//! |---|---|
//! | [`node`] | a running member as the server sees it |
//! | [`proposal`] | what serving threads hand in, and how answers come back |
//! | `shell` | the core thread: the only place with a thread, a clock and chance |
//! | [`core`] | driver, applier, slots and the engine's store with its log as one stepped state machine |
//! | `round` | all that waited, stamped and encoded, to be proposed in one step |
//! | [`driver`] | owns raft-rs's `RawNode`: tick, step, propose |
//! | [`ready`] | one `Ready` in the order it demands: hold, persist, send, hand on, advance |
//! | [`storage`] | raft-rs's `Storage`: the view of the log in memory |
//! | [`tokens`] | what a member keeps of its users beside the store |
//! | [`transport`] | messages between members: envelope, bytes, validation |
//! | [`frames`] | what members tell one another beside raft's messages |
//! | [`debt`] | what a member must remember whose log has lost entries |
//! | [`digest`] | whether all members come to the same |
//! | [`forwards`] | requests of a member that does not lead, and which of others' were taken |
//! | [`reads`] | linearizable reads where several vote |
//! | `conf_change` | a change of who votes, as raft-rs wants it in the log |
//! | [`applier`] | committed entries, in order, in slices, into the store |
//! | [`meter`] | how long applying takes, for who watches |
//! | [`durations`] | how long checkpoints and compactions took |
//! | [`slots`] | who waits for which entry |
//! | [`lease_clock`] | the engine's lease clock, which the leader runs on |
//! | [`recovery`] | page file, then log: what must hold before `RawNode` exists |
//! | `replay` | the log being read and applied |
//! | `mending` | a damaged log at a start |
//! | [`adopt`] | an image of another member in place of the page file, for one that lacks too much of the log |
//! | `board` | what a member says of itself in numbers (`figures`), read without a lock |
//! | [`unbegun`] | what a first start left that ended too early |
//! | [`offline`] | page file and log of a member that does not run: read, begun, made a cluster of one |
//! | `warm` | the page file into the system's cache after a start |
//! | `sim` (feature) | many members in one thread from one seed |
//! | [`error`] | why a member did not start or could not go on |

pub mod adopt;
pub mod applier;
mod board;
mod conf_change;
pub mod core;
pub mod debt;
pub mod digest;
pub mod driver;
pub mod durations;
pub mod error;
mod figures;
pub mod forwards;
pub mod frames;
mod logging;
mod mending;
pub mod meter;
pub mod node;
mod notices;
pub mod offline;
mod options;
mod promises;
pub mod proposal;
pub mod reads;
pub mod ready;
pub mod recovery;
mod replay;
mod round;
mod shell;
#[cfg(feature = "sim")]
pub mod sim;
pub mod slots;
pub mod storage;
pub mod tokens;
pub mod transport;
pub mod unbegun;
mod warm;

pub use coffer_engine::lease_clock;
