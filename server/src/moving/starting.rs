//! A start that finds etcd's data in its directory, or an import that is not over.
//!
//! ```text
//! member/ > importing/ > most voters answer > member/ is shut > the base:    its import is its page file
//!    └─────── or the others run coffer already ──────┘          the others:  they take the state of one that runs
//! ```
//! Until `member/` is shut nothing of etcd's is changed, and etcd can be started again. Then it is `member.etcd/`, and a plain file
//! stands in its place, on which etcd refuses to start.

use super::Moved;
use super::choosing::{Offer, TARGET};
use super::import::{IMPORT_NAME, Import};
use crate::accept;
use crate::config::Config;
use crate::etcd::directory::{self, Directory, MEMBER_NAME};
use crate::etcd::members::json_of;
use crate::fetching::{self, Pace};
use crate::files::{self, failed};
use crate::member::alone;
use crate::member::directory::{DataDirectory, PAGE_FILE_NAME, Refusal, recovery_options, wal_of};
use crate::peers::{self, HttpAnswer, Inbox, PeerOptions, Request, ask};
use crate::tls::{Caller, Papers};
use bytes::Bytes;
use coffer_engine::command::Member;
use coffer_engine::disk::{Disk, DiskIo, open_disk};
use coffer_raftlog::adopt::adopt;
use coffer_raftlog::offline::clock;
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What etcd's directory is called afterwards.
pub(crate) const KEPT_NAME: &str = "member.etcd";
const PAUSE: Duration = Duration::from_millis(100);
/// How long the others have to answer: before an import that may be in vain, and before a choice without them.
const PATIENCE: Duration = Duration::from_secs(1);
const TELL_EVERY: Duration = Duration::from_secs(10);
const OFFER_BYTES_MAX: u64 = 4 << 10;

/// Returns when the directory holds coffer's data, or none at all.
///
/// # Errors
/// Why it cannot, in words.
pub(crate) fn before_start(config: &Config) -> Result<(), String> {
    let (dir, member) = (&config.data_dir, config.data_dir.join(MEMBER_NAME));
    if !directory::is_one(&member) && !dir.join(IMPORT_NAME).exists() {
        return Ok(());
    }
    move_in(config).map_err(|error| match directory::is_one(&member) {
        true => format!(
            "{} holds the data of an etcd member, which were not imported and were left untouched: {error}",
            dir.display()
        ),
        false => format!(
            "the import of etcd's data in {} is not over, and goes on with the next start: {error}",
            dir.display()
        ),
    })
}

fn move_in(config: &Config) -> Moved<()> {
    let dir = &config.data_dir;
    // the directory itself: what is refused leaves no file
    let lock = File::open(dir).map_err(failed("open", dir))?;
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        return Err(Refusal::InUse(dir.clone()).into());
    }
    let source = source(config)?;
    let papers = Papers::open(config)?;
    // a start that is going to fail does so while etcd can have its directory back
    drop(accept::bind(config, papers.clients.as_ref())?);
    let import = match &source {
        Some(source) => Some(Import::begin(dir, source)?),
        None => Import::find(dir)?,
    };
    let Some(import) = import else { return Ok(files::remove(&dir.join(IMPORT_NAME))?) };
    let mut moving = Move { config, papers, disk: open_disk(DiskIo::Sync)?, source, import };
    let Offer { member, follows, .. } = *moving.import.offer();
    let is_forced = config.force_new_cluster || moving.import.is_forced();
    if is_forced || follows == Some(member) || moving.voters() == [member] {
        moving.fill()?;
        moving.be_the_base()?;
    } else {
        moving.with_the_others()?;
    }
    moving.import.remove()?;
    if dir.join(KEPT_NAME).is_dir() {
        tracing::info!("next-step" = %how_to_remove(config), "etcd's data are coffer's now; its files are kept, and not used");
    }
    Ok(())
}

fn source(config: &Config) -> Moved<Option<Directory>> {
    let dir = &config.data_dir;
    if !directory::is_one(&dir.join(MEMBER_NAME)) {
        return Ok(None);
    }
    let (pages, wal, kept) = (dir.join(PAGE_FILE_NAME), wal_of(config), dir.join(KEPT_NAME));
    let there = [(pages.exists(), pages), (coffer_engine::wal::is_begun(&wal), wal), (kept.is_dir(), kept)];
    let there: Vec<String> =
        there.iter().filter(|each| each.0).map(|each| each.1.display().to_string()).collect();
    if !there.is_empty() {
        let there = there.join(", ");
        return Err(format!(
            "coffer has data there, too ({there}): move away these or {MEMBER_NAME}/, whichever do not count"
        )
        .into());
    }
    tracing::info!("data-dir" = %dir.display(), "found etcd's data, which are to be imported");
    Ok(Some(Directory::open(&dir.join(MEMBER_NAME), config.wal_dir.as_deref())?))
}

fn how_to_remove(config: &Config) -> String {
    let log = config.wal_dir.as_ref().map(|dir| format!(" {}/*-*.wal", dir.display())).unwrap_or_default();
    format!("once you have a backup, remove them: rm -r {}{log}", config.data_dir.join(KEPT_NAME).display())
}

struct Move<'c> {
    config: &'c Config,
    papers: Papers,
    disk: Box<dyn Disk>,
    /// Unless it was shut before this start.
    source: Option<Directory>,
    import: Import,
}

impl Move<'_> {
    fn voters(&self) -> Vec<u64> {
        self.import.members().iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    fn fill(&mut self) -> Moved<()> {
        let Some(source) = &self.source else { return Ok(()) };
        let filled = self.import.fill(self.disk.as_mut(), source);
        filled.inspect_err(|_| drop(self.import.remove()))
    }

    /// From now on etcd does not start here.
    fn shut(&self) -> Moved<()> {
        let (member, kept) = (self.config.data_dir.join(MEMBER_NAME), self.config.data_dir.join(KEPT_NAME));
        let text = format!(
            "coffer has imported the data of etcd. This file keeps etcd from starting here without what was written since.\n\
             The way back is: coffer export THIS-DIRECTORY --data-dir NEW\n\
             If etcd's old files are still here: {}\n",
            how_to_remove(self.config)
        );
        if member.is_dir() {
            files::write(&kept, &text)?;
            // in one step where the file system can: etcd begins empty where it finds neither
            if renameat_with(CWD, &member, CWD, &kept, RenameFlags::EXCHANGE).is_err() {
                files::remove(&kept)?;
                files::rename(&member, &kept)?;
            }
        }
        Ok(if member.exists() { files::sync_name(&member) } else { files::write(&member, text) }?)
    }

    fn be_the_base(&mut self) -> Moved<()> {
        if !self.import.is_whole() {
            return Err(format!(
                "this member has no whole import: put etcd's directory back as {MEMBER_NAME}/"
            )
            .into());
        }
        let Offer { cluster, member, .. } = *self.import.offer();
        self.shut()?;
        if self.config.force_new_cluster {
            self.import.force()?;
        }
        let directory = DataDirectory::open(self.config)?;
        let options =
            recovery_options(self.config, directory.path(), directory.wal_path(), (cluster, member));
        self.import.install(self.disk.as_mut(), &options)?;
        if self.import.is_forced() {
            // nobody has chosen it, so it must be alone before the note goes
            alone::leave_the_others(self.disk.as_mut(), &options, None)?;
        }
        Ok(())
    }

    fn with_the_others(&mut self) -> Moved<()> {
        let Offer { cluster, member, .. } = *self.import.offer();
        let members = self.import.members();
        let listeners = accept::bind_peers(self.config, self.papers.peers.as_ref())?;
        let (_transport, mut peers) = peers::start(PeerOptions::new(cluster, member, 0), listeners)?;
        let desk = Arc::new(Desk { members: members.clone(), offer: Mutex::default() });
        peers.deliver(Arc::clone(&desk) as Arc<dyn Inbox>)?;
        let heard = keep_asking(self.import.offer(), &members, self.papers.caller.as_ref())?;
        let (begun, mut told) = (Instant::now(), None::<Instant>);
        loop {
            std::thread::sleep(PAUSE);
            let offers = heard.lock().clone();
            let own = self.import.offer().clone();
            for (url, _) in offers.iter().filter(|(_, other)| other.replaces(&own)) {
                if self.take_state(url)? {
                    return Ok(());
                }
            }
            if begun.elapsed() < PATIENCE {
                continue;
            }
            if own.votes && own.follows.is_none() {
                self.fill()?;
            }
            let offers: Vec<Offer> = heard.lock().values().cloned().collect();
            if let Some(chosen) = own.choose(&self.voters(), &offers).filter(|_| self.import.is_whole()) {
                self.shut()?;
                self.import.follow(chosen)?;
                tracing::info!(of = %format_args!("{chosen:x}"), "chose the import that goes furthest");
                if chosen == member {
                    return self.be_the_base();
                }
            }
            *desk.offer.lock() = self.import.is_whole().then(|| self.import.offer().clone());
            if told.is_none_or(|told| told.elapsed() >= TELL_EVERY) {
                told = Some(Instant::now());
                let is_missing = |other: &&Member| {
                    other.id != member && offers.iter().all(|offer| offer.member != other.id)
                };
                let missing: Vec<String> =
                    members.iter().filter(is_missing).flat_map(|other| other.peer_urls.clone()).collect();
                tracing::warn!(
                    missing = missing.join(","),
                    "next-step" = "start coffer in etcd's place there, too; if they are gone for good, start this one with --force-new-cluster",
                    "waiting for most members to have imported their data"
                );
            }
        }
    }

    /// Whether it came.
    fn take_state(&mut self, url: &str) -> Moved<bool> {
        let Offer { cluster, member, .. } = *self.import.offer();
        self.shut()?;
        self.source = None;
        self.import.give_up_pages()?;
        let directory = DataDirectory::open(self.config)?;
        let image: &Path = &directory.image();
        if let Err(error) = fetching::fetch(url, self.papers.caller.as_ref(), image, Pace::Quickly, &|| true)
        {
            tracing::warn!(
                from = url,
                error,
                "the state of another member did not come; this is tried again"
            );
            std::thread::sleep(PATIENCE);
            return Ok(false);
        }
        let options =
            recovery_options(self.config, directory.path(), directory.wal_path(), (cluster, member));
        Ok(adopt(self.disk.as_mut(), image, &options, &mut clock())?)
    }
}

/// The offers of those that answer, by their URLs, for as long as somebody holds them. One that is silent holds up no other.
fn keep_asking(
    own: &Offer,
    members: &[Member],
    caller: Option<&Caller>,
) -> Moved<Arc<Mutex<BTreeMap<String, Offer>>>> {
    let heard = Arc::new(Mutex::new(BTreeMap::new()));
    for url in members.iter().filter(|other| other.id != own.member).flat_map(|other| other.peer_urls.clone())
    {
        let (heard, caller, own) = (Arc::downgrade(&heard), caller.cloned(), own.clone());
        std::thread::Builder::new().name("import-ask".into()).spawn(move || {
            let mut said = None;
            loop {
                let text =
                    ask(&url, caller.as_ref(), TARGET, "").and_then(|answer| answer.text(OFFER_BYTES_MAX));
                let Some(heard) = heard.upgrade() else { return };
                if let Err(why) = &text
                    && said.replace(why.clone()).as_ref() != Some(why)
                {
                    tracing::info!(url, why, "another member does not tell of its import");
                }
                let offer = text.ok().and_then(|text| serde_json::from_str::<Offer>(&text).ok());
                match offer.filter(|offer| offer.cluster == own.cluster && offer.member != own.member) {
                    Some(offer) => heard.lock().insert(url.clone(), offer),
                    None => heard.lock().remove(&url),
                };
                drop(heard);
                std::thread::sleep(2 * PAUSE);
            }
        })?;
    }
    Ok(heard)
}

/// Answers on the peer port meanwhile.
struct Desk {
    members: Vec<Member>,
    offer: Mutex<Option<Offer>>,
}

impl Inbox for Desk {
    fn frame(&self, _: Bytes) {}

    fn unreachable(&self, _: u64) {}

    fn request(&self, request: &Request) -> HttpAnswer {
        let body = match request.target.as_str() {
            TARGET => serde_json::json!(*self.offer.lock()),
            // one that has lost its directory must not take itself for new
            "/members" => self.members.iter().map(json_of).collect(),
            _ => {
                return crate::member::unavailable(
                    "coffer has taken this member's place, and imports its data",
                );
            }
        };
        HttpAnswer::text("200 OK", "application/json", body.to_string())
    }
}
