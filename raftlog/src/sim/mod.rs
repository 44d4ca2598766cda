//! Many members in one thread from one seed: simulated disks, a simulated network, a clock that is handed in.
//!
//! ```text
//!   clients, changes ── requests ──> cluster ── per member: Core + SimDisk
//!      ^                              │  ^
//!      │ answers, events              v  │ delivered: dropped, delayed, doubled, overtaken, cut off
//!   checker, watchers <── posts ──────┴──┴──── network
//! ```
//!
//! | room | what it does |
//! |---|---|
//! | [`cluster`] | members, their disks and crashes; one event after the other in the order of simulated time |
//! | `damage` | files that are lost or damaged, disks that err |
//! | [`network`] | what becomes of a message |
//! | [`checker`] | what must hold at every moment, seen from outside the members |
//! | [`history`] | all changes that were ever made |
//! | [`workload`] | a whole run from a seed, with its report |
//! | [`runs`] | many of them; what is left of one that failed |
//! | [`fuzz`] | one from any bytes |
//! | `clients` | what is asked, and what was told |
//! | [`judge`] | whether the history agrees with that |
//! | `holders` | whoever counts on a lease |
//! | `watchers` | whoever wants every event once and in order |
//! | `changes` | members that come and go, and those that need an image |
//! | `images` | the shipped way of images over simulated disks |
//! | [`faults`] | what befalls machines, disks and the network |
//! | [`tally`] | how often each thing happened |
//! | `story` | a run told line by line |
//!
//! The members are the shipped ones: the same [`crate::core::Core`] that the core thread runs, opened by the same
//! [`crate::recovery`]. Nothing here draws a number but from the seed, so a run repeats byte for byte; a failure names
//! the seed.

mod changes;
pub mod checker;
mod clients;
pub mod cluster;
mod damage;
pub mod faults;
pub mod fuzz;
pub mod history;
mod holders;
mod images;
pub mod judge;
pub mod network;
pub mod runs;
mod story;
pub mod tally;
mod watchers;
pub mod workload;
