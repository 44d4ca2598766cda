//! Takes another member's state: an image, as a backup is taken, beside all that goes on.
//!
//! ```text
//! peer URL > GET /image > pages, each checked and put where a page file has it, synced piece by piece > image
//! ```
//! The sender names the image. Where the connection breaks, the receiver comes back with that name and the bytes it has, and the
//! sender goes on there if it still holds the image (`rpc/snapshot/held.rs`). If not, all begins anew with another one. Nothing but a
//! whole image ever gets the name under which it is looked for, so that the old state is whole until then.
//!
//! Files are written and synced on the thread that runs this: it is to be one of its own.

use crate::peers::{Answer, ask};
use crate::rpc::{GENTLY, IMAGE, IMAGE_OFFSET, IMAGE_PACE, IMAGE_SUM, NO_SUM};
use crate::tls::Caller;
use coffer_engine::error::Fault;
use coffer_engine::snapshot::Arriving;
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// Where the state is found on a member's peer port.
pub(crate) const TARGET: &str = "/image";
/// Bytes a second at which a member takes another one's state.
const BYTES_PER_SECOND_MAX: u64 = 192 << 20;
/// Bytes read at once.
const PIECE_BYTES: usize = 256 << 10;
/// How long a sender is looked for that was there, before another member is asked for all of it.
const LOOKED_FOR: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(500);
/// How often one sender may begin anew.
const BEGINNINGS_MAX: u32 = 3;

/// How a member takes another one's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// It serves nobody until it has it.
    Quickly,
    /// Whoever sends it goes on with other work first.
    Gently,
}

/// A part of an image.
struct Part {
    /// What its sender calls it; nothing, if the sender cannot go on with it.
    name: Option<String>,
    image: Arriving,
}

/// Fetches the state of the member at a peer URL to `path`, as long as `is_wanted`; how many bytes it has.
///
/// # Errors
/// What was wrong last, in words. No file is left.
pub(crate) fn fetch(
    url: &str,
    caller: Option<&Caller>,
    path: &Path,
    pace: Pace,
    is_wanted: &dyn Fn() -> bool,
) -> Result<u64, String> {
    let (mut part, mut beginnings) = (None, 0);
    let (mut bytes, mut came) = (0, Instant::now());
    loop {
        let error = match receive((url, caller), path, (&mut part, &mut beginnings), pace, is_wanted) {
            Ok(()) => return part.take().map_or(Ok(0), finish),
            Err(End::Unusable(error)) => return Err(error),
            Err(End::Cut(error)) => error,
        };
        let Some(Part { image, .. }) = &part else { return Err(error) };
        if image.bytes() != bytes {
            (bytes, came) = (image.bytes(), Instant::now());
            tracing::warn!(
                from = url,
                bytes,
                error,
                "fetching the state of another member was cut short; it is to go on"
            );
        }
        if came.elapsed() >= LOOKED_FOR {
            return Err(error);
        }
        std::thread::sleep(PAUSE);
    }
}

fn finish(part: Part) -> Result<u64, String> {
    let bytes = part.image.bytes();
    part.image.finish().map(|()| bytes).map_err(|fault| fault.to_string())
}

/// Why an image is not whole.
enum End {
    /// The connection; there may be another one.
    Cut(String),
    /// The file, this one or the sender's, or nobody wants it any more.
    Unusable(String),
}

/// Receives an image to its end, or goes on with the part that is there.
fn receive(
    (url, caller): (&str, Option<&Caller>),
    path: &Path,
    (part, beginnings): (&mut Option<Part>, &mut u32),
    pace: Pace,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(), End> {
    let name = part.as_ref().and_then(|part| part.name.as_deref()).unwrap_or("new");
    let offset = part.as_ref().map_or(0, |part| part.image.bytes());
    // every page has its own
    let mut headers = format!("{IMAGE}: {name}\r\n{IMAGE_OFFSET}: {offset}\r\n{IMAGE_SUM}: {NO_SUM}\r\n");
    if pace == Pace::Gently {
        headers += &format!("{IMAGE_PACE}: {GENTLY}\r\n");
    }
    let mut answer = ask(url, caller, TARGET, &headers).map_err(End::Cut)?;
    match answer.status {
        200 => {}
        410 => return Err(End::Unusable(refusal(answer))),
        _ => return Err(End::Cut(refusal(answer))),
    }
    let name = answer.header(IMAGE).map(str::to_owned);
    let offset = answer.header(IMAGE_OFFSET).and_then(|offset| offset.parse().ok());
    let goes_on =
        |part: &Part| part.name.is_some() && part.name == name && offset == Some(part.image.bytes());
    if part.take_if(|part| !goes_on(part)).is_some() {
        tracing::info!("the image is not held any more: fetching the state begins anew");
    }
    let image = match part {
        Some(part) => &mut part.image,
        None if *beginnings == BEGINNINGS_MAX => {
            let text = format!("it was cut short {BEGINNINGS_MAX} times, and could not go on");
            return Err(End::Unusable(text));
        }
        None => {
            *beginnings += 1;
            &mut part.insert(Part { name, image: Arriving::new(path) }).image
        }
    };
    let unusable = |fault: Fault| End::Unusable(fault.to_string());
    let (begun, first) = (Instant::now(), image.bytes());
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let read = answer.read(&mut piece).map_err(|error| End::Cut(error.to_string()))?;
        if read == 0 {
            return Ok(());
        }
        if !is_wanted() {
            return Err(End::Unusable("the member stops".to_owned()));
        }
        image.write(&piece[..read]).map_err(unusable)?;
        let came = image.bytes() - first;
        let due = begun + Duration::from_millis(came.saturating_mul(1_000) / BYTES_PER_SECOND_MAX);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
}

/// What another member said instead.
pub(crate) fn refusal(answer: Answer) -> String {
    let status = answer.status;
    let text = answer.text(4 << 10).unwrap_or_default();
    if text.trim().is_empty() { format!("it answered {status}") } else { text.trim().to_owned() }
}
