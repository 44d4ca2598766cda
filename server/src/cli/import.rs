//! `coffer import`: makes a data directory of one of etcd's, or of a snapshot.

use super::args::{ArgumentKind, Arguments, Command, Flag};
use super::staging::{Places, Staging};
use super::status::open_disk;
use super::{BAD_ARGUMENTS, FAILED, Failure, Outcome, one_word, restore};
use crate::etcd::directory::{self, Directory, MEMBER_NAME};
use crate::member::alone;
use crate::member::directory::{PAGE_FILE_NAME, recovery_options};
use crate::moving::import::Import;
use std::path::Path;
use std::process::ExitCode;

pub(super) static COMMAND: Command = Command {
    usage: "coffer import <etcd's data directory | snapshot> --data-dir {output dir} [flags]",
    about: "Makes a data directory of etcd's data, which stay as they are, and compares the two.\n\
            A directory brings its members and ids along. A snapshot gets those of --name and the --initial flags.",
    flags: &[&FROM_WAL_DIR, &FORCE_NEW_CLUSTER],
    also: &restore::FLAGS,
    variables: None,
};

pub(super) static FROM_WAL_DIR: Flag = Flag::new(
    "from-wal-dir",
    ArgumentKind::Text,
    "",
    "Where the log to be read lies, if not in its data directory",
);
pub(super) static FORCE_NEW_CLUSTER: Flag = Flag::new(
    "force-new-cluster",
    ArgumentKind::Bool,
    "false",
    "Make this member the only one of its cluster",
);

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let from = Path::new(one_word(
        arguments,
        "import requires exactly one argument: etcd's data directory, or a snapshot",
    )?);
    if !from.is_dir() {
        return restore::restore(arguments, from, false);
    }
    let member =
        [from.join(MEMBER_NAME), from.to_owned()].into_iter().find(|member| directory::is_one(member));
    let member = member.filter(|member| !member.join(PAGE_FILE_NAME).exists()).ok_or_else(|| {
        Failure::new(
            FAILED,
            format!("{} is no data directory of etcd: it has no member/snap/db", from.display()),
        )
    })?;
    let (config, bump) = (restore::config_of(arguments)?, restore::bump(arguments)?);
    let places = Places::of(&config.data_dir, config.wal_dir.as_deref())?;
    super::log_to_stderr()?;
    let source = Directory::open(&member, arguments.path("from-wal-dir")).map_err(Failure::of)?;
    let is_alone = arguments.boolean("force-new-cluster") || source.members.len() == 1;
    if bump.is_some() && !is_alone {
        return Err(Failure::new(
            BAD_ARGUMENTS,
            "--bump-revision of one of several members needs --force-new-cluster",
        ));
    }
    let (staging, mut disk) = (Staging::begin(&places)?, open_disk()?);
    let mut import = Import::begin(&staging.data_dir, &source).map_err(Failure::of)?;
    import.fill(disk.as_mut(), &source).map_err(Failure::of)?;
    if is_alone {
        let options = recovery_options(
            &config,
            &staging.data_dir,
            &staging.wal_dir,
            (source.owner.cluster, source.owner.member),
        );
        import.install(disk.as_mut(), &options).and_then(|()| import.remove()).map_err(Failure::of)?;
        alone::leave_the_others(disk.as_mut(), &options, bump).map_err(Failure::of)?;
    }
    staging.finish(&places)?;
    println!(
        "Imported member {:x} of cluster {:x} to {}",
        source.owner.member,
        source.owner.cluster,
        config.data_dir.display()
    );
    if !is_alone {
        let count = source.members.len();
        println!(
            "It is one of {count}, and serves when most of them run coffer. Once it has started, etcd must not run on {} again.",
            from.display()
        );
    }
    Ok(ExitCode::SUCCESS)
}
