//! Maintenance.Snapshot: an image of the store, framed as etcd frames its database. A client gets such a database, unless it asks for
//! coffer's own form.
//!
//! ```text
//! checkpoint of what was applied when the request came > durable root pinned > 32 KiB, 32 KiB, ... > SHA-256 of them all
//! ```
//! Each message says how many bytes of the image are still to come; the checksum is a message of its own, the last one. The
//! image is a multiple of 4,096 bytes long, so that what a client stores is one of 512 and 32 more: what etcd's clients check.
//!
//! Pages are read on a thread for blocking work, a piece at a time and only when the client takes more: a slow client holds
//! no thread, and no more than a piece in memory. What it does hold is the pinned root, whose pages are not reused meanwhile;
//! so a stream has a deadline and a bound on what the file may grow by because of it, looked after by a task of its own, and
//! a client that goes away lets the root go at once.

mod held;
mod source;

use super::status::Error;
use crate::config::ETCD_CLUSTER_VERSION;
use crate::metrics::Histogram;
use crate::proto::etcdserverpb as pb;
use crate::serving::Shared;
use aws_lc_rs::digest::Context;
use coffer_engine::error::{Fault, ReadError};
use futures_util::{Stream, stream};
pub(crate) use held::Places;
use held::{Held, Root};
use source::Source;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// Header of a client: `coffer` or `etcd`.
pub(crate) const FORMAT: &str = "coffer-snapshot-format";
/// Header of a member that fetches: the name of the image that it has a part of, or anything else. The answer names the image that is
/// sent.
pub(crate) const IMAGE: &str = "coffer-image";
/// How many bytes of it the member has; and in the answer, where the stream begins.
pub(crate) const IMAGE_OFFSET: &str = "coffer-image-offset";
/// [`NO_SUM`]: the member has no use for a checksum at the end, which costs more than all the rest.
pub(crate) const IMAGE_SUM: &str = "coffer-image-sum";
pub(crate) const NO_SUM: &str = "none";
/// [`GENTLY`]: the member serves without the image, too, and leaves the sender time for its work.
pub(crate) const IMAGE_PACE: &str = "coffer-image-pace";
pub(crate) const GENTLY: &str = "gently";

/// Bytes of the image in one message, as etcd sends them.
const CHUNK_BYTES: usize = 32 * 1024;
/// Bytes of the checksum.
const SUM_BYTES: u64 = 32;
/// Bytes read at once.
const PIECE_BYTES: usize = 32 * CHUNK_BYTES;
/// How often it is looked whether the checkpoint is there.
const CHECKPOINT_POLL: Duration = Duration::from_millis(5);

/// What a member has of an image, and how it wants the rest.
pub(crate) struct Part {
    /// What the image is called.
    pub(crate) name: String,
    /// How many bytes the member has.
    pub(crate) offset: u64,
    /// Whether a checksum is its end.
    pub(crate) is_summed: bool,
}

/// Which image, and for whom.
pub(crate) enum Wanted {
    /// A database of etcd.
    Etcds,
    /// coffer's pages.
    Own,
    /// The same for a member.
    ByMember(Part),
}

/// An image on its way.
pub(crate) struct Sent<S> {
    /// What it is called.
    pub(crate) name: String,
    /// Where the stream begins.
    pub(crate) offset: u64,
    /// Bytes to come, with the checksum if there is one.
    pub(crate) bytes: u64,
    /// The messages.
    pub(crate) stream: S,
}

/// Begins a stream of the newest state: what was applied when this was called is in it. A member names the image that it has a part of,
/// and how much, and goes on with it if that is still held.
pub(crate) async fn stream(
    shared: Arc<Shared>,
    wanted: Wanted,
) -> Result<Sent<impl Stream<Item = Result<pb::SnapshotResponse, Status>> + Send + use<>>, Status> {
    let held = match &wanted {
        Wanted::ByMember(part) => shared.snapshots.resumable(&part.name).map(|held| (held, part.offset)),
        Wanted::Etcds | Wanted::Own => None,
    };
    let resumed = match held {
        Some((held, offset)) => Sending::resume(Arc::clone(&shared), held, offset).await,
        None => None,
    };
    let sending = match resumed {
        Some(sending) => sending,
        None => Sending::begin(shared, wanted).await?,
    };
    Ok(Sent {
        name: sending.held.name.clone(),
        offset: sending.total - sending.left,
        bytes: sending.left + if sending.hash.is_some() { SUM_BYTES } else { 0 },
        stream: stream::unfold(sending, |mut sending| async move {
            let message = sending.next().await?;
            Some((message, sending))
        }),
    })
}

/// Waits until everything applied by now is in a durable root.
async fn make_durable(shared: &Arc<Shared>) -> Result<(), Status> {
    let wanted = shared.reader().position().applied;
    let until = Instant::now() + shared.config.snapshot_timeout;
    if shared.reader().durable_applied() < wanted {
        // one request is enough: a checkpoint that is under way is followed by another
        shared.node.request_checkpoint();
    }
    while shared.reader().durable_applied() < wanted {
        if shared.is_stopping() {
            return Err(Error::Stopped.into());
        }
        if Instant::now() >= until {
            return Err(Error::Timeout.into());
        }
        tokio::time::sleep(CHECKPOINT_POLL).await;
    }
    Ok(())
}

fn cut_short() -> Status {
    Status::internal("coffer: reading the snapshot was cut short")
}

fn fault_status(shared: &Shared, fault: Fault) -> Status {
    match fault {
        Fault::Unusable { reason, .. } => Status::failed_precondition(format!("coffer: {reason}")),
        fault => shared.read_error(ReadError::Fault(Box::new(fault))),
    }
}

/// A stream under way.
struct Sending {
    shared: Arc<Shared>,
    held: Arc<Held>,
    /// Which of the streams that had the root, one after the other.
    stream: u64,
    is_resumable: bool,
    /// Of all that was read, if it is wanted.
    hash: Option<Context>,
    chunks: VecDeque<bytes::Bytes>,
    /// Bytes to be passed over before the first chunk.
    skip: u64,
    /// Bytes of the image that were not sent.
    left: u64,
    total: u64,
    began: Instant,
    over: bool,
}

impl Sending {
    async fn begin(shared: Arc<Shared>, wanted: Wanted) -> Result<Sending, Status> {
        let (is_resumable, is_summed) = match &wanted {
            Wanted::ByMember(part) => (true, part.is_summed),
            Wanted::Etcds | Wanted::Own => (false, true),
        };
        let place = shared.snapshots.take()?;
        make_durable(&shared).await?;
        let reader = shared.reader().clone();
        let begun = tokio::task::spawn_blocking(move || {
            Source::begin(reader, &wanted).map(|reader| Root::new(reader, place, is_summed))
        });
        let root = begun.await.map_err(|_| cut_short())?.map_err(|fault| fault_status(&shared, fault))?;
        let total = root.reader.image_bytes();
        tracing::info!(
            "total-bytes" = total,
            revision = root.reader.revision(),
            "storage-version" = ETCD_CLUSTER_VERSION,
            "sending database snapshot to client"
        );
        let hash = root.hash();
        let held = Held::new(root);
        if is_resumable {
            shared.snapshots.let_resume(&held);
        }
        tokio::spawn(held::look_after(Arc::downgrade(&held), Arc::clone(&shared)));
        Ok(Sending {
            shared,
            held,
            stream: 0,
            is_resumable,
            hash,
            chunks: VecDeque::new(),
            skip: 0,
            left: total,
            total,
            began: Instant::now(),
            over: false,
        })
    }

    async fn resume(shared: Arc<Shared>, held: Arc<Held>, offset: u64) -> Option<Sending> {
        let resumed = held.resume(offset).await?;
        let total = resumed.image_bytes;
        tracing::info!(
            "total-bytes" = total,
            offset,
            "a member goes on with the snapshot that it has a part of"
        );
        Some(Sending {
            shared,
            held,
            stream: resumed.stream,
            is_resumable: true,
            hash: resumed.hash,
            chunks: VecDeque::new(),
            skip: resumed.skip,
            left: total.checked_sub(offset)?,
            total,
            began: Instant::now(),
            over: false,
        })
    }

    async fn next(&mut self) -> Option<Result<pb::SnapshotResponse, Status>> {
        if self.over {
            return None;
        }
        if self.left == 0 {
            self.over = true;
            return self.end().map(Ok);
        }
        if self.chunks.is_empty()
            && let Err(status) = self.read_piece().await
        {
            self.over = true;
            return Some(Err(status));
        }
        let Some(blob) = self.chunks.pop_front() else {
            self.over = true;
            return Some(Err(cut_short()));
        };
        self.left = self.left.saturating_sub(blob.len() as u64);
        Some(Ok(response(self.left, blob)))
    }

    async fn read_piece(&mut self) -> Result<(), Status> {
        let read = self.held.read(self.stream, PIECE_BYTES).await?;
        let piece = read.map_err(|fault| fault_status(&self.shared, *fault))?;
        self.hash = piece.hash;
        let mut bytes = bytes::Bytes::from(piece.bytes);
        let skip = usize::try_from(std::mem::take(&mut self.skip)).unwrap_or(usize::MAX);
        drop(bytes.split_to(skip.min(bytes.len())));
        while !bytes.is_empty() {
            self.chunks.push_back(bytes.split_to(CHUNK_BYTES.min(bytes.len())));
        }
        Ok(())
    }

    /// All is sent but the checksum.
    fn end(&mut self) -> Option<pb::SnapshotResponse> {
        // the root is needed no more, however long the client takes for the last message
        self.held.end(cut_short());
        let took = self.began.elapsed();
        self.shared.metrics.observe(Histogram::SnapshotSeconds, took.as_secs_f64());
        tracing::info!(
            "total-bytes" = self.total,
            ?took,
            "storage-version" = ETCD_CLUSTER_VERSION,
            "successfully sent database snapshot to client"
        );
        let sum = self.hash.take()?.finish();
        Some(response(0, bytes::Bytes::copy_from_slice(sum.as_ref())))
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if self.is_resumable && self.held.leave(self.stream) && !self.shared.is_stopping() {
            tracing::info!(
                left = self.left,
                "the snapshot that a member fetches was cut short; it waits for the member"
            );
        }
    }
}

fn response(remaining_bytes: u64, blob: bytes::Bytes) -> pb::SnapshotResponse {
    pb::SnapshotResponse { header: None, remaining_bytes, blob, version: ETCD_CLUSTER_VERSION.to_owned() }
}
