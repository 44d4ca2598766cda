//! A data directory in the making.
//!
//! Everything is made in `<data-dir>.restoring`, or in `restoring` inside an empty directory that is there, and gets its name
//! last: what has its name is whole.

use super::{FAILED, Failure};
use crate::member::directory::WAL_DIR_NAME;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

/// What is not finished has this name, or ends with it.
const UNFINISHED: &str = "restoring";

/// Where the data come to lie, as absolute paths.
pub(super) struct Places {
    pub(super) data_dir: PathBuf,
    pub(super) wal_dir: PathBuf,
    /// Whether the log lies in the data directory.
    wal_inside: bool,
}

impl Places {
    pub(super) fn of(given_data: &Path, given_wal: Option<&Path>) -> Result<Places, Failure> {
        let refused = |text: String| Err(Failure::new(FAILED, text));
        let quoted = |path: &Path| format!("{:?}", path.display().to_string());
        let data_dir = resolved(given_data)?;
        let wal_dir = given_wal.map(resolved).transpose()?;
        if let Some(wal_dir) = &wal_dir {
            // either is made and named as a whole, which takes that neither is a part of the other
            if wal_dir.starts_with(&data_dir) {
                let text = "--wal-dir inside --data-dir: leave it out, the log has a place of its own there";
                return refused(text.to_owned());
            }
            if data_dir.starts_with(wal_dir) {
                return refused("--data-dir inside --wal-dir: give each a directory of its own".to_owned());
            }
        }
        if !is_free(&data_dir) {
            return refused(format!("data-dir {} not empty or could not be read", quoted(given_data)));
        }
        match (wal_dir, given_wal) {
            (Some(wal_dir), Some(given)) if wal_dir.exists() => {
                refused(format!("wal-dir {} exists", quoted(given)))
            }
            (Some(wal_dir), _) => Ok(Places { data_dir, wal_dir, wal_inside: false }),
            (None, _) => Ok(Places { wal_dir: data_dir.join(WAL_DIR_NAME), data_dir, wal_inside: true }),
        }
    }
}

/// The one absolute path of a directory that may not be there yet: without slashes at its end, `..` and links.
fn resolved(path: &Path) -> Result<PathBuf, Failure> {
    let failed = |error| io_failure("find", path, &error);
    let absolute: PathBuf = std::path::absolute(path).map_err(failed)?.components().collect();
    let there = absolute.ancestors().find(|above| above.exists()).unwrap_or(Path::new("/"));
    let missing = absolute.strip_prefix(there).unwrap_or(Path::new(""));
    if missing.components().any(|part| part == Component::ParentDir) {
        return Err(failed(std::io::ErrorKind::NotFound.into()));
    }
    let there = there.canonicalize().map_err(failed)?;
    // joining nothing would put a slash there
    Ok(there.components().chain(missing.components()).collect())
}

/// Whether nothing is there, or an empty directory.
fn is_free(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut names) => names.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

fn io_failure(operation: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(FAILED, format!("{operation} {}: {error}", path.display()))
}

/// What is in the making; removed unless it gets its name.
pub(super) struct Staging {
    pub(super) data_dir: PathBuf,
    pub(super) wal_dir: PathBuf,
}

impl Staging {
    pub(super) fn begin(places: &Places) -> Result<Staging, Failure> {
        // what is there may be a file system of its own: nothing can be renamed into its place, only within it
        let data_dir = if places.data_dir.exists() {
            places.data_dir.join(UNFINISHED)
        } else {
            unfinished(&places.data_dir)
        };
        make(&data_dir)?;
        let mut staging = Staging { wal_dir: data_dir.join(WAL_DIR_NAME), data_dir };
        if !places.wal_inside {
            let wal_dir = unfinished(&places.wal_dir);
            make(&wal_dir)?;
            staging.wal_dir = wal_dir;
        }
        Ok(staging)
    }

    /// Gives everything its name, the page file before the log: with it alone a member starts as it should, beginning the
    /// log that it finds missing.
    pub(super) fn finish(self, places: &Places) -> Result<(), Failure> {
        sync(&self.data_dir)?;
        if places.data_dir.exists() {
            let names = std::fs::read_dir(&self.data_dir)
                .and_then(|names| names.map(|name| Ok(name?.file_name())).collect());
            let names: Vec<_> = names.map_err(|error| io_failure("list", &self.data_dir, &error))?;
            for name in names.iter().filter(|name| *name != WAL_DIR_NAME) {
                rename(&self.data_dir.join(name), &places.data_dir.join(name))?;
            }
        } else {
            rename(&self.data_dir, &places.data_dir)?;
        }
        if self.wal_dir.exists() {
            rename(&self.wal_dir, &places.wal_dir)?;
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // What has its name is not here any more.
        let _ = std::fs::remove_dir_all(&self.data_dir);
        let _ = std::fs::remove_dir_all(&self.wal_dir);
    }
}

fn sync(directory: &Path) -> Result<(), Failure> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|error| io_failure("sync", directory, &error))
}

fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    std::fs::rename(from, to).map_err(|error| io_failure("name", to, &error))?;
    sync(parent(to))
}

fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(UNFINISHED);
    PathBuf::from(name)
}

/// The directory in which a path's name stands.
fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Makes a directory that must not be there, and those above it, whose names are made durable; its own is not its last.
fn make(path: &Path) -> Result<(), Failure> {
    let above = parent(path);
    let missing = above.ancestors().position(Path::is_dir).unwrap_or(0);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(above)
        .map_err(|error| io_failure("make", above, &error))?;
    above.ancestors().skip(1).take(missing).try_for_each(sync)?;
    DirBuilder::new().mode(0o700).create(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failure::new(
            FAILED,
            format!(
                "{} exists: another restore is at work, or one was killed; then remove it",
                path.display()
            ),
        ),
        _ => io_failure("make", path, &error),
    })
}
