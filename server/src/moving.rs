//! From etcd's data directory to coffer's, and back.
//!
//! | room | what it does |
//! |---|---|
//! | [`taking`] | etcd's database, and the log behind it, become a page file |
//! | [`import`] | an import in a data directory: how far it is, and what makes it the member's data |
//! | [`choosing`] | several members choose the one whose import all go on with |
//! | [`starting`] | a start that finds etcd's data, or an import |
//! | [`export`] | coffer's data become a directory of etcd |
//!
//! What the bytes of etcd's files are, [`crate::etcd`] knows.

pub(crate) mod choosing;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod starting;
pub(crate) mod taking;

/// Whatever goes wrong here ends the move, and is told in words.
pub(crate) type Moved<T> = Result<T, Box<dyn std::error::Error>>;
