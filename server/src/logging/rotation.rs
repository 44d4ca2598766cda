//! A log file that is full gets the time into its name, as with etcd: `etcd.log` becomes `etcd-2026-01-02T03-04-05.006.log`. A thread
//! of its own compresses and removes such files.

use super::timestamp;
use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use serde::Deserialize;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const MEGABYTES_DEFAULT: u32 = 100;

/// `--log-rotation-config-json`; 0 is no bound, but for the size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Megabytes of a file.
    maxsize: u32,
    /// Days for which a full one is kept.
    maxage: u32,
    /// How many are.
    maxbackups: usize,
    compress: bool,
}

#[derive(Debug)]
pub(super) struct Rotating {
    path: PathBuf,
    rule: Rotation,
    file: File,
    bytes: u64,
}

fn stamp(time: SystemTime) -> String {
    let text = timestamp(time);
    text[..text.len() - "000Z".len()].replace(':', "-")
}

/// What stands before the time in a name, and behind it.
fn parts(path: &Path) -> (String, String) {
    let behind = path.extension().map(|extension| format!(".{}", extension.display()));
    (format!("{}-", path.file_stem().unwrap_or_default().display()), behind.unwrap_or_default())
}

impl Rotating {
    pub(super) fn open(path: &Path, rule: Rotation) -> io::Result<Rotating> {
        let path = std::path::absolute(path)?;
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        let file = File::options().create(true).append(true).mode(0o600).open(&path)?;
        let own = path.clone();
        // what is left is met again with the next file
        let _ = std::thread::Builder::new().name("log-rotation".into()).spawn(move || tidy(&own, rule));
        Ok(Rotating { bytes: file.metadata()?.len(), path, rule, file })
    }

    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let megabytes = if self.rule.maxsize == 0 { MEGABYTES_DEFAULT } else { self.rule.maxsize };
        if self.bytes + line.len() as u64 > u64::from(megabytes) << 20 {
            // a file that is too long is better than none
            self.bytes = 0;
            let _ = self.rotate();
        }
        self.bytes += line.len() as u64;
        self.file.write_all(line)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let ((before, behind), old) = (parts(&self.path), self.file.metadata()?);
        let kept = self.path.with_file_name(format!("{before}{}{behind}", stamp(SystemTime::now())));
        if !old.is_file() || self.path.is_symlink() || kept.exists() {
            return Ok(());
        }
        if self.path.exists() {
            fs::rename(&self.path, kept)?;
        }
        *self = Rotating::open(&self.path, self.rule)?;
        self.file.set_permissions(old.permissions())
    }
}

fn tidy(path: &Path, rule: Rotation) -> io::Result<()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let (before, behind) = parts(path);
    let form = |stamp: &str| stamp.replace(|letter: char| letter.is_ascii_digit(), "0");
    let stamp_of = |name: &str| {
        let found = name.strip_suffix(".gz").unwrap_or(name).strip_prefix(&before)?.strip_suffix(&behind)?;
        (form(found) == form(&stamp(UNIX_EPOCH))).then(|| found.to_owned())
    };
    let names = path.parent().unwrap_or(path).read_dir()?.flatten();
    let mut stamps: Vec<String> = names.filter_map(|name| stamp_of(name.file_name().to_str()?)).collect();
    stamps.sort_unstable();
    stamps.dedup();
    let oldest = stamp(SystemTime::now() - Duration::from_secs(86_400) * rule.maxage);
    // the oldest first: they make room
    for (number, stamp) in stamps.iter().enumerate() {
        let plain = path.with_file_name(format!("{before}{stamp}{behind}"));
        let packed = plain.with_added_extension("gz");
        if rule.maxbackups > 0 && stamps.len() - number > rule.maxbackups
            || rule.maxage > 0 && *stamp < oldest
        {
            [plain, packed].iter().filter(|file| file.exists()).try_for_each(fs::remove_file)?;
        } else if rule.compress && plain.exists() {
            let mut out =
                GzEncoder::new(crate::files::create(&packed).map_err(io::Error::other)?, Compression::fast());
            io::copy(&mut File::open(&plain)?, &mut out)?;
            out.finish()?.sync_all()?;
            fs::set_permissions(packed, plain.metadata()?.permissions())?;
            fs::remove_file(plain)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;

    #[test]
    fn full_files_are_kept_by_number_and_age_and_no_others_are_touched() {
        for (maxbackups, maxage, kept) in [(2, 0, 2), (0, 30, 3)] {
            let directory = tempfile::tempdir().unwrap();
            let at = |name: &str| directory.path().join(name);
            ["a-2001-01-02T03-04-05.006.log", "a-notes.log"]
                .iter()
                .for_each(|name| fs::write(at(name), "old").unwrap());
            let rule = Rotation { maxsize: 1, maxage, maxbackups, compress: true };
            let mut file = Rotating::open(&at("a.log"), rule).unwrap();
            for letter in *b"abcd" {
                file.write(&vec![letter; 600_000]).unwrap();
                std::thread::sleep(Duration::from_millis(2));
            }
            tidy(&at("a.log"), rule).unwrap();
            let mut names: Vec<PathBuf> =
                directory.path().read_dir().unwrap().map(|name| name.unwrap().path()).collect();
            names.sort();
            assert_eq!(names[kept..], [at("a-notes.log"), at("a.log")]);
            let newest = io::read_to_string(GzDecoder::new(File::open(&names[kept - 1]).unwrap())).unwrap();
            assert!(newest == "c".repeat(600_000) && fs::read(at("a.log")).unwrap() == vec![b'd'; 600_000]);
        }
    }
}
