//! `convoy setup`: fetches libtorch.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_cli::worker_program::{WorkerProgram, fetch_libtorch};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::print_line;
use convoy_setup::libtorch::{self, VERSION};
use convoy_setup::{SYSTEM_FOLDER, commands, data_folder};
use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

use crate::arguments::SetupArguments;

/// Downloads libtorch unless workers already have a working copy. Repairs a damaged download.
pub(crate) fn setup(arguments: &SetupArguments) -> anyhow::Result<ExitCode> {
    let try_worker = || {
        commands::capture(
            WorkerProgram::find()?.command().arg("--check"),
            "a test worker",
        )
    };
    let folder = if arguments.system {
        ensure!(
            geteuid().is_root(),
            Diagnostic::error(
                Code::FILE_ACCESS,
                format!("only root may write to {SYSTEM_FOLDER}")
            )
            .hint("use sudo, or omit --system")
        );
        // The services must be able to read the files.
        umask(Mode::from_raw_mode(0o022));
        fetch_libtorch(SYSTEM_FOLDER.as_ref())?
    } else if let Some(installation) = libtorch::find()?.filter(|_| try_worker().is_ok()) {
        installation.folder
    } else {
        fetch_libtorch(&data_folder()?)?
    };
    try_worker().context(
        "libtorch is installed, but workers can't start; run `convoy doctor` for details",
    )?;
    print_line(format_args!(
        "libtorch {VERSION} is in {}",
        folder.display()
    ));
    Ok(ExitCode::SUCCESS)
}
