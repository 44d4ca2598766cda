//! A member that seems to start for the first time, and whose cluster knows that it has served: it has lost its data. It takes the
//! state of another one, as one that joins does (`join`). It remembers neither its vote nor what it acknowledged, and goes by that
//! (`raftlog/src/debt.rs`).

use super::first::First;
use crate::peers::ask;
use crate::tls::Caller;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How long the others are waited for: where all start for the first time, nobody answers yet. etcd's time, too.
const PATIENCE: Duration = Duration::from_secs(1);
/// A list of members is no longer than that.
const LIST_BYTES_MAX: u64 = 1 << 20;

/// Where another member is found that knows that this one has served before.
pub(super) fn known_at(first: &First, caller: Option<&Caller>) -> Option<String> {
    let others = first.members.iter().filter(|member| member.id != first.member_id);
    let urls: Vec<String> = others.flat_map(|member| member.peer_urls.clone()).collect();
    let (told, answers) = mpsc::channel();
    for url in urls {
        let (told, caller, id) = (told.clone(), caller.cloned(), first.member_id);
        // whoever is not waited for any more ends by itself
        let asking = move || drop(told.send(has_served(&url, caller.as_ref(), id).then_some(url)));
        let _ = std::thread::Builder::new().name("first-start".into()).spawn(asking);
    }
    drop(told);
    let until = Instant::now() + PATIENCE;
    while let Ok(answer) = answers.recv_timeout(until.saturating_duration_since(Instant::now())) {
        if answer.is_some() {
            return answer;
        }
    }
    None
}

/// Why it does not start if nobody gives it a state.
pub(super) fn refusal(id: u64, url: &str, said: &str) -> String {
    format!(
        "member {id:x} has already been bootstrapped, says {url}, there are no data of it here, and it got none: {said}; put its data \
         directory back, or let a new one take its place (coffer member replace {id:x} NAME --peer-urls=URL)"
    )
}

/// Whether the member at `url` knows one of this id that has told it where clients find it.
fn has_served(url: &str, caller: Option<&Caller>, id: u64) -> bool {
    let listed = ask(url, caller, "/members", "").and_then(|answer| answer.text(LIST_BYTES_MAX));
    let listed: serde_json::Value =
        listed.ok().and_then(|text| serde_json::from_str(text.trim()).ok()).unwrap_or_default();
    let has_served = |member: &serde_json::Value| {
        member["id"].as_u64() == Some(id)
            && member["clientURLs"].as_array().is_some_and(|urls| !urls.is_empty())
    };
    listed.as_array().is_some_and(|members| members.iter().any(has_served))
}
