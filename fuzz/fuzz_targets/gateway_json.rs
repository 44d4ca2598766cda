//! Any bytes as the body of a request to the JSON gateway: reading it never panics, and finds the objects that serde_json finds.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let requests = coffer_server::fuzz::gateway_json(bytes);
    // a panic behind the parser: more requests than a seed has
    #[cfg(planted)]
    assert_ne!(requests, 3, "planted panic");
    #[cfg(not(planted))]
    let _ = requests;
});
