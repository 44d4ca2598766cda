//! The log in etcd's shape: one JSON object a line, or columns for people.
//!
//! ```text
//! {"level":"info","ts":"2026-01-02T03:04:05.000006Z","caller":"rpc/kv.rs:12","msg":"...","field":"value"}
//! ```
//!
//! Rules kept here:
//! - Every line has `level`, `ts`, `caller` and `msg`, and nothing but lines goes to the outputs: panics become lines too.
//! - A level that is off costs one comparison: its call sites are told once that nobody listens.
//! - What the network libraries say is heard at debug only, where it belongs to looking for a fault.
//! - A line has a bound: a field's text is cut at [`FIELD_BYTES_MAX`].
//! - A line that cannot be written is lost; the server goes on.
//! - Unless `--log-format` says otherwise, a terminal gets columns, and there the reason for which the process ends is a plain
//!   sentence, the last thing said; files and pipes get etcd's JSON. So does a terminal without a size: no window shows it, a
//!   program that made it reads the lines (etcd's own tests do).
//!
//! Code logs by way of `tracing`'s macros. A field that is a list or an object goes through [`json`].

mod line;
mod rotation;
mod subscriber;

pub(crate) use line::timestamp;
pub use line::{FIELD_BYTES_MAX, json};
pub use rotation::Rotation;

use crate::config::{Failure, LogConfig, LogFormat, LogLevel, LogOutput, Note, NoteLevel};
use line::Line;
use parking_lot::Mutex;
use rotation::Rotating;
use serde_json::Value;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::panic::Location;
use std::sync::OnceLock;

/// Where lines go, opened.
#[derive(Debug)]
enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotating(Rotating),
}

impl Output {
    /// Whether a person reads along.
    fn is_window(&self) -> bool {
        match self {
            Output::Stderr => is_window(std::io::stderr()),
            Output::Stdout => is_window(std::io::stdout()),
            Output::File(file) => is_window(file),
            Output::Rotating(_) => false,
        }
    }

    fn write(&mut self, bytes: &[u8]) {
        // There is nobody to tell that the log cannot be written.
        let _ = match self {
            Output::Stderr => std::io::stderr().lock().write_all(bytes),
            Output::Stdout => {
                let mut stdout = std::io::stdout().lock();
                stdout.write_all(bytes).and_then(|()| stdout.flush())
            }
            Output::File(file) => file.write_all(bytes),
            Output::Rotating(file) => file.write(bytes),
        };
    }
}

/// Whether it is a terminal that shows something somewhere: one with a size.
fn is_window(output: impl AsFd) -> bool {
    rustix::termios::tcgetwinsize(output).is_ok_and(|size| size.ws_col > 0)
}

/// A log that is set up.
#[derive(Debug)]
struct Log {
    level: LogLevel,
    format: LogFormat,
    /// With whether each gets columns; behind one lock, so that all have the same order.
    outputs: Mutex<Vec<(Output, bool)>>,
}

static LOG: OnceLock<Log> = OnceLock::new();

impl Log {
    fn open(config: &LogConfig) -> Result<Log, String> {
        let open = |output: &LogOutput| match output {
            LogOutput::Stderr => Ok(Output::Stderr),
            LogOutput::Stdout => Ok(Output::Stdout),
            LogOutput::File(path) => match config.rotation {
                Some(rule) => Rotating::open(path, rule).map(Output::Rotating),
                None => OpenOptions::new().create(true).append(true).open(path).map(Output::File),
            }
            .map_err(|error| format!("open sink {:?}: {error}", path.display().to_string())),
        };
        let with_form = |output: Output| {
            let columns = match config.format {
                LogFormat::Json => false,
                LogFormat::Console => true,
                LogFormat::ByReader => output.is_window(),
            };
            (output, columns)
        };
        let outputs =
            config.outputs.iter().map(|output| open(output).map(with_form)).collect::<Result<_, String>>()?;
        Ok(Log { level: config.level, format: config.format, outputs: Mutex::new(outputs) })
    }

    fn write(&self, line: &Line) {
        self.write_where(line, |_| true);
    }

    fn write_where(&self, line: &Line, wanted: impl Fn(&Output) -> bool) {
        for (output, columns) in self.outputs.lock().iter_mut().filter(|(output, _)| wanted(output)) {
            output.write(&line.text(*columns));
        }
    }
}

/// Sets the process's log up, and makes panics lines of it. To be called once, before anything is logged.
///
/// # Errors
/// An output that cannot be opened (its name and what the system said), or a log that was set up before.
pub fn init(config: &LogConfig) -> Result<(), String> {
    let log = Log::open(config)?;
    LOG.set(log).map_err(|_| "the log is set up already".to_owned())?;
    subscriber::install(config.level)?;
    std::panic::set_hook(Box::new(|info| {
        let payload = info.payload();
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "without a text".to_owned());
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        let place = info.location();
        let mut line = Line::new(LogLevel::Panic, place.map(Location::file), place.map(Location::line));
        line.message(&format!("panic: {text}"));
        line.field("thread", &Value::String(thread));
        write(line);
    }));
    Ok(())
}

/// Writes a line to the log, or to standard error while there is none yet.
fn write(line: Line) {
    match LOG.get() {
        Some(log) => log.write(&line),
        None => {
            let _ = std::io::stderr().lock().write_all(&line.text(false));
        }
    }
}

/// Whether standard error is read by a person who asked for no form of lines.
fn is_read_by_a_person() -> bool {
    let asked = match LOG.get() {
        Some(log) => log.format != LogFormat::ByReader,
        // the configuration was not read to its end
        None => asks_for_a_form(std::env::args_os().skip(1), std::env::vars_os()),
    };
    !asked && is_window(std::io::stderr())
}

/// Whether arguments or variables hold `--log-format`.
fn asks_for_a_form(
    arguments: impl IntoIterator<Item = OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> bool {
    let is_flag = |argument: OsString| {
        let argument = argument.to_string_lossy().into_owned();
        argument.starts_with('-') && argument.trim_start_matches('-').split('=').next() == Some("log-format")
    };
    arguments.into_iter().any(is_flag) || variables.into_iter().any(|(name, _)| name == "ETCD_LOG_FORMAT")
}

/// Says why the process ends: an error line `message` whose field `error` is `reason`. A person at a terminal gets a plain
/// sentence instead, `outcome` and the reason, with nothing after it.
#[track_caller]
pub fn say_end(outcome: &str, message: &str, reason: &dyn Display) {
    let reason = reason.to_string();
    if !is_read_by_a_person() {
        return say(LogLevel::Error, message, [("error", Value::String(reason))]);
    }
    if let Some(log) = LOG.get().filter(|log| LogLevel::Error >= log.level) {
        let place = Location::caller();
        let mut line = Line::new(LogLevel::Error, Some(place.file()), Some(place.line()));
        line.message(message);
        line.field("error", &Value::String(reason.clone()));
        // whoever reads a file has it there; the terminal has it once
        log.write_where(&line, |output| !output.is_window());
    }
    let _ = writeln!(std::io::stderr().lock(), "{outcome}: {reason}");
}

fn is_on(level: LogLevel) -> bool {
    LOG.get().is_none_or(|log| level >= log.level)
}

/// Logs a line whose level or fields are not known when the program is compiled; for all else there are `tracing`'s
/// macros. The caller's place is that of the call.
#[track_caller]
pub fn say<'a>(level: LogLevel, message: &str, fields: impl IntoIterator<Item = (&'a str, Value)>) {
    if !is_on(level) {
        return;
    }
    let place = Location::caller();
    let mut line = Line::new(level, Some(place.file()), Some(place.line()));
    line.message(message);
    for (name, value) in fields {
        line.field(name, &value);
    }
    write(line);
}

/// Logs what there is to say about a configuration.
pub fn say_notes(notes: &[Note]) {
    for note in notes {
        let level = match note.level {
            NoteLevel::Info => LogLevel::Info,
            NoteLevel::Warn => LogLevel::Warn,
        };
        say(
            level,
            &note.message,
            note.fields.iter().map(|(name, text)| (*name, Value::String(text.clone()))),
        );
    }
}

/// Says why the process will not run: plainly on standard error where arguments could not be read or a person reads along, else
/// as a line.
pub fn say_failure(failure: &Failure) {
    let line = failure.line.filter(|_| !is_read_by_a_person());
    let Some((level, message)) = line else {
        let outcome = if failure.line.is_some() { "coffer did not start: " } else { "" };
        let _ = writeln!(std::io::stderr().lock(), "{outcome}{}", failure.text);
        return;
    };
    let fields = failure.fields.iter().map(|(name, text)| (*name, Value::String(text.clone())));
    // etcd's own message says it all where it has one; else the reason is the error.
    let error = failure.fields.is_empty().then(|| ("error", Value::String(failure.text.clone())));
    say(level, message, fields.chain(error));
}

#[cfg(test)]
mod tests;
