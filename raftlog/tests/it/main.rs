//! The agreement's tests. One binary; each module is a room or a promise.

mod adopt;
mod changes;
mod damage;
mod driver;
mod judges;
mod leaders;
mod lease;
mod members;
mod members_change;
mod node;
mod pages;
mod recovery;
mod released;
mod solo;
mod support;
mod unbegun;
