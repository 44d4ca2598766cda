//! Commands: backup and restore, the check of a data directory, help.
//!
//! ```text
//! coffer snapshot save FILE      asks a running member for an image (as etcdctl does)
//! coffer snapshot status FILE    checks an image and tells what it holds (as etcdutl does)
//! coffer snapshot restore FILE   makes a data directory of it (as etcdutl does)
//! coffer snapshot salvage FILE   makes one of what is left in damaged data directories
//! coffer member COMMAND          shows and changes the members of a running cluster
//! coffer auth recover            gives root a new password, by whoever owns a member's data
//! coffer check DIR               checks a data directory that no member is using
//! coffer import, export DIR      makes coffer's data directory of etcd's, and the reverse
//! coffer migrate                 keeps one running cluster in step with another
//! coffer version, help [COMMAND] prints what is asked for
//! ```
//! Flags, texts, forms of output and exit codes are those of etcd's tools where they have them. Results go to standard
//! output, errors and progress to standard error; a progress bar is drawn only on a terminal.

mod args;
mod calling;
mod check;
mod export;
mod import;
mod member;
mod migrate;
mod part_file;
mod print;
mod recover;
mod restore;
mod salvage;
mod save;
mod staging;
mod status;

use crate::config::{self, LogConfig, LogFormat, LogLevel, LogOutput};
use crate::logging;
use args::{Arguments, Command, Unread};
use std::io::Write as _;
use std::process::ExitCode;

/// Exit code for what failed.
const FAILED: u8 = 1;
/// Exit code for an output format that there is not.
const BAD_FEATURE: u8 = 4;
/// Exit code of a transfer that was cut short.
const INTERRUPTED: u8 = 5;
/// Exit code for too few or too many arguments.
const BAD_ARGUMENTS: u8 = 128;

/// Why a command failed, and the exit code that says so.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    code: u8,
    text: String,
}

impl Failure {
    fn new(code: u8, text: impl Into<String>) -> Failure {
        Failure { code, text: text.into() }
    }

    fn of(error: impl std::fmt::Display) -> Failure {
        Failure::new(FAILED, error.to_string())
    }
}

type Outcome = Result<ExitCode, Failure>;

/// A sub-command: its words, what it takes, what it does.
struct Sub {
    name: &'static str,
    command: &'static Command,
    run: fn(&Arguments) -> Outcome,
    /// Exit code for flags that cannot be read.
    bad_flags: u8,
}

/// Sub-commands that are called by two words.
struct Group {
    name: &'static str,
    about: &'static str,
    subs: &'static [Sub],
}

impl Group {
    fn usage(&self) -> String {
        let Group { name, about, subs } = self;
        let width = subs.iter().map(|sub| sub.name.len()).max().unwrap_or(0);
        let lines: String =
            subs.iter().map(|sub| format!("  {:width$}   {}\n", sub.name, sub.command.about)).collect();
        format!(
            "{about}\n\nUsage:\n  coffer {name} [command]\n\nAvailable Commands:\n{lines}\n\
             Use \"coffer {name} [command] --help\" for more information about a command.\n"
        )
    }
}

const SNAPSHOT: Group = Group {
    name: "snapshot",
    about: "Manages snapshots of a member",
    subs: &[
        Sub { name: "restore", command: &restore::COMMAND, run: restore::run, bad_flags: FAILED },
        Sub { name: "salvage", command: &salvage::COMMAND, run: salvage::run, bad_flags: FAILED },
        Sub { name: "save", command: &save::COMMAND, run: save::run, bad_flags: FAILED },
        Sub { name: "status", command: &status::COMMAND, run: status::run, bad_flags: FAILED },
    ],
};
const GROUPS: [&Group; 3] = [&SNAPSHOT, &member::GROUP, &recover::GROUP];
/// Sub-commands that are called by one word.
static SINGLES: [Sub; 4] = [
    Sub { name: "check", command: &check::COMMAND, run: check::run, bad_flags: check::UNCHECKED },
    Sub { name: "import", command: &import::COMMAND, run: import::run, bad_flags: FAILED },
    Sub { name: "export", command: &export::COMMAND, run: export::run, bad_flags: FAILED },
    Sub { name: "migrate", command: &migrate::COMMAND, run: migrate::run, bad_flags: FAILED },
];

/// Commands of etcd's client that people type here, too.
const ETCDCTL: [&str; 15] = [
    "alarm",
    "auth",
    "compaction",
    "defrag",
    "del",
    "endpoint",
    "get",
    "lease",
    "lock",
    "make-mirror",
    "put",
    "role",
    "txn",
    "user",
    "watch",
];

/// Runs the command that the process's arguments name; `None` where they name none, and a member is to be started.
pub fn run() -> Option<ExitCode> {
    // A name that is not UTF-8 would be one of a file; the words before it are not.
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    let (first, rest) = arguments.split_first()?;
    Some(match first.as_str() {
        "help" => help(rest),
        "version" => show(&config::version()),
        flag if flag.is_empty() || flag.starts_with('-') => return None,
        word => match GROUPS.iter().find(|group| group.name == word) {
            Some(of) => group(of, rest),
            None => single(word, rest),
        },
    })
}

/// `coffer help`, with or without a command.
fn help(words: &[String]) -> ExitCode {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if let [first, rest @ ..] = &words[..]
        && let Some(of) = GROUPS.iter().find(|group| group.name == *first)
    {
        return match rest {
            [name, ..] => group(of, &[(*name).to_owned(), "--help".to_owned()]),
            [] => show(&of.usage()),
        };
    }
    match words[..] {
        [] | ["help" | "version", ..] => show(&config::help()),
        [word, ..] if word.starts_with('-') => show(&config::help()),
        [word, ..] => single(word, &["--help".to_owned()]),
    }
}

/// Prints a text that was asked for.
fn show(text: &str) -> ExitCode {
    print(text);
    ExitCode::SUCCESS
}

/// Prints a result; whoever reads it may have had enough before its end.
fn print(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// Says that there is no such command, and which there are.
fn unknown(word: &str) -> ExitCode {
    let hint = if ETCDCTL.contains(&word) {
        format!(": it is one of etcdctl, which works with coffer (etcdctl {word} ...)")
    } else {
        let meant = config::nearest(
            word,
            ["snapshot", "member", "auth", "check", "import", "export", "migrate", "help", "version"],
        );
        meant.map(|meant| format!("; did you mean {meant:?}?")).unwrap_or_default()
    };
    eprint!("Error: unknown command {word:?}{hint}\n\n{}", config::COMMANDS);
    ExitCode::from(FAILED)
}

fn single(word: &str, arguments: &[String]) -> ExitCode {
    SINGLES.iter().find(|sub| sub.name == word).map_or_else(|| unknown(word), |sub| execute(sub, arguments))
}

/// For commands that tell what they do as a member does.
fn log_to_stderr() -> Result<(), Failure> {
    logging::init(&LogConfig {
        level: LogLevel::Info,
        format: LogFormat::Console,
        outputs: vec![LogOutput::Stderr],
        rotation: None,
    })
    .map_err(|text| Failure::new(FAILED, text))
}

fn group(group: &Group, arguments: &[String]) -> ExitCode {
    let Some((name, rest)) = arguments.split_first() else { return show(&group.usage()) };
    match group.subs.iter().find(|sub| sub.name == name) {
        Some(sub) => execute(sub, rest),
        None if name == "help" => match rest.first() {
            Some(of) => self::group(group, &[of.clone(), "--help".to_owned()]),
            None => show(&group.usage()),
        },
        None if matches!(name.as_str(), "-h" | "--help") => show(&group.usage()),
        None => {
            let meant = config::nearest(name, group.subs.iter().map(|sub| sub.name));
            let meant = match meant {
                Some(meant) => format!("; did you mean {meant:?}?"),
                None if ETCDCTL.contains(&group.name) => {
                    format!(": etcdctl, which works with coffer, may have it (etcdctl {} {name})", group.name)
                }
                None => String::new(),
            };
            eprint!(
                "Error: unknown command {name:?} for \"coffer {}\"{meant}\n{}",
                group.name,
                group.usage()
            );
            ExitCode::from(FAILED)
        }
    }
}

fn execute(sub: &Sub, arguments: &[String]) -> ExitCode {
    let text = |(key, value): (std::ffi::OsString, std::ffi::OsString)| {
        key.into_string().ok().zip(value.into_string().ok())
    };
    let variables: Vec<(String, String)> = std::env::vars_os().filter_map(text).collect();
    let outcome = match sub.command.read(arguments, &variables) {
        Ok(arguments) => (sub.run)(&arguments),
        Err(Unread::Help) => {
            return show(&sub.command.help());
        }
        Err(Unread::Wrong(text)) => {
            eprintln!("Error: {text}\n{}", sub.command.help());
            return ExitCode::from(sub.bad_flags);
        }
    };
    outcome.unwrap_or_else(|failure| {
        eprintln!("Error: {}", failure.text);
        ExitCode::from(failure.code)
    })
}

/// The one word that a command takes.
fn one_word<'a>(arguments: &'a Arguments, or_else: &str) -> Result<&'a str, Failure> {
    match &arguments.words[..] {
        [word] => Ok(word),
        _ => Err(Failure::new(BAD_ARGUMENTS, or_else)),
    }
}
