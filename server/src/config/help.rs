//! What `--help`, `--help-all` and `--version` print.

use super::flags::{Effect, FLAGS, Group, ValueKind};
use super::{COFFER_VERSION, ETCD_VERSION};

const GROUPS: [(Group, &str); 9] = [
    (Group::Member, "Member"),
    (Group::Clustering, "Clustering"),
    (Group::Security, "Security"),
    (Group::Auth, "Authentication"),
    (Group::Monitoring, "Monitoring"),
    (Group::Logging, "Logging"),
    (Group::Features, "Behaviour"),
    (Group::Unsafe, "Unsafe"),
    (Group::Coffer, "coffer's own"),
];

/// The commands, with a line each.
pub(crate) const COMMANDS: &str = "\
Commands:
  coffer [flags]            Start a member; it serves until it is told to stop
  coffer snapshot save      Store a backup of a running member in a file
  coffer snapshot status    Check a backup and say what is in it
  coffer snapshot restore   Make a data directory of a backup
  coffer snapshot salvage   Make a backup of what is left in damaged data
  coffer member [command]   Show and change the members of a running cluster
  coffer auth recover       Give root a new password, as the owner of a member's data
  coffer check              Check a data directory that no member is using
  coffer import, export     Make coffer's data directory of etcd's, and the reverse
  coffer migrate            Keep one running cluster in step with another
  coffer version            Print the version
  coffer help [command]     Print this, or what a command takes
";

/// The flags that are set most, in few words, with their defaults.
pub(super) const COMMON: [(&str, &str); 20] = [
    ("name", "Name of this member [default]"),
    ("data-dir", "Where the data lie [<name>.coffer]"),
    ("wal-dir", "Where the log lies [in the data directory]"),
    ("config-file", "A file that stands in for all other flags and variables"),
    ("listen-client-urls", "Where clients are listened to [http://localhost:2379]"),
    ("advertise-client-urls", "What clients are told to connect to [http://localhost:2379]"),
    ("listen-metrics-urls", "Where metrics and health are served besides"),
    ("initial-advertise-peer-urls", "What other members connect to [http://localhost:2380]"),
    ("initial-cluster", "The first members: name=url,name=url [this member]"),
    ("initial-cluster-token", "Tells clusters of equal members apart [etcd-cluster]"),
    ("quota-backend-bytes", "Size from which on writes are refused [2 GiB]"),
    ("auto-compaction-retention", "History to keep: hours, a duration, or revisions [0: all]"),
    ("auto-compaction-mode", "What the retention is: periodic or revision [periodic]"),
    ("max-request-bytes", "Largest request [1572864]"),
    ("max-txn-ops", "Most operations in a txn [128]"),
    ("snapshot-count", "Entries from one checkpoint to the next [10000: time and bytes decide]"),
    ("log-level", "debug, info, warn, error, panic or fatal [info]"),
    ("log-format", "json or console"),
    ("log-outputs", "stderr, stdout or files, separated by commas [stderr]"),
    ("metrics", "basic, or extensive: with histograms of rpcs [basic]"),
];

/// How flags may be given.
const PLACES: &str = "\
Each flag may be given as a variable instead: --max-txn-ops as ETCD_MAX_TXN_OPS. A configuration file (--config-file)
stands in for all of them.
";

/// The text of `--help`: commands, and the flags that are set most.
pub(super) fn help() -> String {
    let mut text = format!("{COMMANDS}\nFlags that are set most (all of them: coffer --help-all):\n");
    for (name, what) in COMMON {
        text.push_str(&format!("  --{name:28} {what}\n"));
    }
    text.push_str(&format!("\n{PLACES}"));
    text
}

/// The text of `--help-all`: commands, and all flags.
pub(super) fn help_all() -> String {
    let mut text = format!("{COMMANDS}\n{PLACES}");
    for (group, title) in GROUPS {
        text.push_str(&format!("\n{title}:\n"));
        for flag in FLAGS.iter().filter(|flag| flag.group == group) {
            text.push_str(&match flag.kind {
                ValueKind::Signed | ValueKind::Unsigned(_) => format!("  --{} {}\n", flag.name, flag.default),
                _ => format!("  --{} '{}'\n", flag.name, flag.default),
            });
            text.push_str(&format!("    {}\n", flag.help));
            match flag.effect {
                Effect::Effective => {}
                Effect::Warned(reason) => text.push_str(&format!("    No effect: {reason}.\n")),
                Effect::Refused(reason) => {
                    text.push_str(&format!("    Refused unless left at its default: {reason}.\n"))
                }
            }
        }
    }
    text
}

/// The text of `--version`: etcd's lines first, because programs read them.
pub(super) fn version() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\n\
         Git SHA: Not provided (coffer matches this version of etcd)\n\
         Go Version: none (coffer is written in Rust)\n\
         Go OS/Arch: {}/{arch}\n\
         coffer Version: {COFFER_VERSION}\n",
        std::env::consts::OS
    )
}
