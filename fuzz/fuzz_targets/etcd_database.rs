//! Any bytes as a database of etcd: reading it never panics and ends, and what is taken in breaks no rule of the store.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let versions = coffer_server::fuzz::etcd_database(bytes);
    // a panic behind pages, buckets and history: a whole database that lacks a version of the seeds'
    #[cfg(planted)]
    assert_ne!(versions, Some(6), "planted panic");
    #[cfg(not(planted))]
    let _ = versions;
});
