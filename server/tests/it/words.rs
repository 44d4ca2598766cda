//! What the real binary says when it cannot start: what is wrong, where, and what to do next, in words for whoever is woken by
//! it.

use crate::binary::{Process, SIGTERM, refused_start};
use crate::check_cli::told;
use crate::damage::metric;
use crate::support::{Client, run, soon};
use coffer_server::proto::etcdserverpb as pb;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const DATA: &str = "default.coffer";
/// The log's first file.
const FIRST_SEGMENT: &str = "wal/0000000000000001.wal";

/// Starts a member in a directory of its own, with keys in page file and log, and leaves it.
fn filled(flags: &[&str]) -> tempfile::TempDir {
    let temporary = tempfile::tempdir().unwrap();
    let process = Process::start(temporary.path(), flags);
    run(async {
        let mut client = Client::connect(&process.endpoint).await;
        client.put("in", "the page file").await;
        // it begins with a checkpoint
        let image = client.maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
        assert!(soon(image.into_inner().message()).await.unwrap().is_some());
        client.put("in", "the log").await;
    });
    assert_eq!(process.end(SIGTERM), Some(SIGTERM));
    temporary
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn overwrite(path: PathBuf, offset: u64) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"xxxx", offset).unwrap();
}

/// That it is a sentence for people: no form in which Rust shows what it has inside.
fn assert_plain(text: &str) {
    for form in ["Some(", "None", "Ok(", "Err(", "{ ", "Custom", "[0, ", "[1", "\\n"] {
        assert!(!text.contains(form), "{form:?} in {text:?}");
    }
    // a list of bytes, in whatever form: "63, 6f, 66"
    let short = |word: &str| word.len() <= 3 && !word.is_empty() && u8::from_str_radix(word, 16).is_ok();
    let words: Vec<&str> = text.split(", ").collect();
    assert!(!words.windows(3).any(|three| three.iter().all(|word| short(word))), "bytes in {text:?}");
}

/// What is done to the data, the flags of the start, and what the reason must name.
type Case = (&'static str, fn(&Path, &Path), &'static [&'static str], &'static [&'static str]);

const CASES: &[Case] = &[
    (
        "the log is gone",
        |data, _| fs::remove_dir_all(data.join("wal")).unwrap(),
        &[],
        &["the log is missing", "default.coffer/wal", "--wal-dir", "coffer snapshot restore"],
    ),
    (
        "the log is gone, and the flags name another member",
        |data, _| fs::remove_dir_all(data.join("wal")).unwrap(),
        &["--initial-cluster-token=changed"],
        &["the log is missing", "default.coffer/wal", "--wal-dir", "coffer snapshot restore"],
    ),
    (
        "the log lies elsewhere",
        |data, _| fs::rename(data.join("wal"), data.join("moved")).unwrap(),
        &["--wal-dir=elsewhere"],
        &["the log is missing", "elsewhere holds none", "--wal-dir"],
    ),
    (
        "the page file is gone",
        |data, _| fs::remove_file(data.join("pages")).unwrap(),
        &[],
        &["default.coffer/pages", "no such file", "put the right one back", "coffer snapshot restore"],
    ),
    (
        "the page file is another member's",
        |data, other| {
            fs::copy(other.join("pages"), data.join("pages")).unwrap();
        },
        &[],
        &[
            "default.coffer/pages",
            "belongs to member db294881cbfac5de of cluster 3243524c66c93892",
            "not to member 8e9e05c52164694d of cluster cdf818194e3a8c32",
            "put back what belongs here",
        ],
    ),
    (
        "every meta is damaged",
        |data, _| (0..4).for_each(|page| overwrite(data.join("pages"), page * 4096 + 100)),
        &[],
        &["default.coffer/pages", "offset 0", "'coffer check default.coffer'", "coffer snapshot restore"],
    ),
    (
        "the page file is cut",
        |data, _| fs::File::options().write(true).open(data.join("pages")).unwrap().set_len(20_000).unwrap(),
        &[],
        &["default.coffer/pages", "offset 20000", "the end of the file", "'coffer check default.coffer'"],
    ),
    (
        "a batch of the log is damaged",
        |data, _| {
            let log = fs::read(data.join(FIRST_SEGMENT)).unwrap();
            let last = log.windows(7).position(|window| window == b"the log").unwrap();
            overwrite(data.join(FIRST_SEGMENT), last as u64);
        },
        &[],
        &[FIRST_SEGMENT, "offset ", "'coffer check default.coffer'", "coffer snapshot restore"],
    ),
    (
        "the log's beginning is gone",
        |data, _| fs::remove_file(data.join(FIRST_SEGMENT)).unwrap(),
        &[],
        &[FIRST_SEGMENT, "no such file", "put the right one back"],
    ),
    (
        "a directory stands where the page file should be",
        |data, _| {
            fs::remove_file(data.join("pages")).unwrap();
            fs::create_dir(data.join("pages")).unwrap();
        },
        &[],
        &[
            "default.coffer/pages",
            "a directory stands where the page file should be",
            "data directory of its own",
        ],
    ),
    (
        "a file stands where the data directory should be",
        |data, _| {
            fs::remove_dir_all(data).unwrap();
            fs::write(data, "").unwrap();
        },
        &[],
        &["default.coffer", "something else stands there", "--data-dir"],
    ),
    (
        "there is no such address",
        |_, _| {},
        &["--listen-metrics-urls=http://192.0.2.1:0"],
        &["http://192.0.2.1:0", "this machine has no such address", "--listen-metrics-urls"],
    ),
    (
        "etcd has data there, too",
        |data, _| fs::create_dir_all(data.join("member/wal")).unwrap(),
        &[],
        &[
            "default.coffer holds the data of an etcd member",
            "left untouched",
            "default.coffer/pages",
            "move away",
        ],
    ),
];

#[test]
fn a_refused_start_names_what_is_wrong_where_and_what_to_do_next() {
    let (own, other) = (filled(&[]), filled(&["--initial-cluster-token=other"]));
    for (what, spoil, flags, named) in CASES {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path().join(DATA);
        copy(&own.path().join(DATA), &data);
        spoil(&data, &other.path().join(DATA));
        let (code, said) = refused_start(temporary.path(), flags);
        let last: serde_json::Value = serde_json::from_str(said.lines().last().unwrap()).unwrap();
        assert_eq!((code, &last["msg"]), (Some(1), &"failed to start coffer".into()), "{what}: {said}");
        let reason = last["error"].as_str().unwrap();
        for name in *named {
            assert!(reason.contains(name), "{what}: no {name:?} in {reason:?}");
        }
        assert_plain(reason);
    }
}

#[test]
fn a_log_that_is_damaged_where_the_page_file_has_all_is_mended() {
    let own = filled(&[]);
    overwrite(own.path().join(DATA).join(FIRST_SEGMENT), 4096 + 200);
    let process = Process::start(own.path(), &[]);
    assert_eq!(metric(&process.endpoint, "coffer_repairs_total"), 1);
    run(async {
        let mut client = Client::connect(&process.endpoint).await;
        assert_eq!(client.get("in").await.as_deref(), Some("the log"));
    });
}

#[test]
fn a_check_tells_damage_in_words_and_how_long_the_file_is() {
    let own = filled(&[]);
    let data = own.path().join(DATA);
    let pages = fs::metadata(data.join("pages")).unwrap().len();
    (0..4).for_each(|page| overwrite(data.join("pages"), page * 4096 + 100));
    let (code, out, err) = told(own.path(), &["check", DATA]);
    assert_eq!(code, 1, "{out}{err}");
    let file = out.lines().find(|line| line.starts_with("page file")).unwrap();
    assert!(pages > 2_000_000 && file.ends_with("(2.1 MB)"), "{file}, of {pages} bytes");
    let damage: Vec<&str> = out.lines().filter(|line| line.starts_with("damage: ")).collect();
    assert!(!damage.is_empty(), "{out}");
    damage.iter().for_each(|line| assert_plain(line));
}
