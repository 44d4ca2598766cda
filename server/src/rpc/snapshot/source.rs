//! The newest durable root as an image, in either form.

use super::Wanted;
use crate::config::ETCD_CLUSTER_VERSION;
use crate::etcd::image::EtcdImage;
use coffer_engine::error::Fault;
use coffer_engine::mvcc::view::sizes;
use coffer_engine::pager::Paged;
use coffer_engine::snapshot::SnapshotReader;
use coffer_engine::store::StoreReader;
use std::collections::BTreeSet;

pub(super) enum Source {
    Own(Box<SnapshotReader>),
    Etcds(Box<EtcdImage>, StoreReader),
}

impl Source {
    pub(super) fn begin(reader: StoreReader, wanted: &Wanted) -> Result<Source, Fault> {
        let Wanted::Etcds = wanted else {
            return Ok(Source::Own(reader.snapshot(ETCD_CLUSTER_VERSION)?.into()));
        };
        let image = EtcdImage::begin(reader.pin_durable(), Some(ETCD_CLUSTER_VERSION), &BTreeSet::new());
        Ok(Source::Etcds(image.map_err(|fault| *fault)?.into(), reader))
    }

    pub(super) fn image_bytes(&self) -> u64 {
        match self {
            Source::Own(image) => image.image_bytes(),
            Source::Etcds(image, _) => image.bytes(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        match self {
            Source::Own(image) => image.head().standing.revision,
            Source::Etcds(image, _) => image.pinned().root().standing.revision,
        }
    }

    /// By how much the store has grown since it was begun.
    pub(super) fn growth_bytes(&self) -> u64 {
        match self {
            Source::Own(image) => image.growth_bytes(),
            Source::Etcds(image, now) => {
                now.sizes().total_bytes.saturating_sub(sizes(image.pinned().root()).total_bytes)
            }
        }
    }

    pub(super) fn read(&mut self, bytes_max: usize) -> Paged<Vec<u8>> {
        match self {
            Source::Own(image) => {
                let mut bytes = Vec::with_capacity(bytes_max);
                image.read(&mut bytes, bytes_max).map(|()| bytes)
            }
            Source::Etcds(image, _) => image.read(bytes_max),
        }
    }
}
