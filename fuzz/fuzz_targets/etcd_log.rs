//! Any bytes as a file of etcd's log: reading it never panics and ends, and its entries break no rule of the store.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let revision = coffer_server::fuzz::etcd_log(bytes);
    // a panic behind frames, entries and requests: a log with fewer writes than the seed's
    #[cfg(planted)]
    assert_ne!(revision, Some(3), "planted panic");
    #[cfg(not(planted))]
    let _ = revision;
});
