//! Small files, and names of files, that last through a power cut.

use coffer_engine::error::Fault;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Names what failed, and on which file.
pub(crate) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Fault {
    move |source| Fault::Io { operation, path: path.to_owned(), offset: 0, source }
}

/// An empty file that only this user may read.
pub(crate) fn create(path: &Path) -> Result<File, Fault> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .map_err(failed("create", path))
}

/// Writes a file, whole or not at all.
pub(crate) fn write(path: &Path, bytes: impl AsRef<[u8]>) -> Result<(), Fault> {
    let part = path.with_added_extension("part");
    let mut file = create(&part)?;
    file.write_all(bytes.as_ref()).and_then(|()| file.sync_all()).map_err(failed("write", &part))?;
    rename(&part, path)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), Fault> {
    std::fs::rename(from, to).map_err(failed("name", to))?;
    sync_name(to)
}

/// Removes a file, or a directory with all that is in it, if it is there.
pub(crate) fn remove(path: &Path) -> Result<(), Fault> {
    match if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) } {
        Ok(()) => sync_name(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("remove", path)(error)),
    }
}

/// Syncs the directory in which a name stands.
pub(crate) fn sync_name(path: &Path) -> Result<(), Fault> {
    let above = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(above).and_then(|above| above.sync_all()).map_err(failed("sync", above))
}
