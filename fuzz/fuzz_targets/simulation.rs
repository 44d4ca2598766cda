//! Any bytes as what befalls a simulated cluster and its clients.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let report = coffer_raftlog::sim::fuzz::fuzz(bytes);
    // no seed has so much done
    if cfg!(planted) && report.acknowledged > 600 {
        panic!("planted panic");
    }
});
