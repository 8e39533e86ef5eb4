//! `convoy cluster backup`: saves the replicated state to a file from which the cluster can be
//! recovered.

use std::path::Path;

use anyhow::{Context, ensure};
use convoy_cli::formatting::grouped;
use convoy_cli::result_file;
use convoy_client::Caller;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_coordinator::backup::{Backup, summarize_state};
use convoy_launch::archive::download_backup;
use convoy_output::{eprint_line, print_line};

/// Downloads and verifies a backup, and only then replaces `file`.
pub(super) async fn backup(caller: &Caller, file: &Path, stale: bool) -> anyhow::Result<()> {
    result_file::check("FILE", file)?;
    ensure!(
        !file.exists() || file.is_file(),
        Diagnostic::error(
            Code::FILE_ACCESS,
            format!("{} is not a regular file", file.display())
        )
        .hint("specify a file for the backup")
    );
    let bytes = download_backup(caller, stale).await?;
    let backup = Backup::decode(&bytes).context("the coordinator sent an invalid backup")?;
    // Specs may have secrets in `[env]`.
    convoy_files::replace_private(file, |output| output.write_all(&bytes))?;
    if backup.authority.is_some() {
        eprint_line(
            "the backup contains the key of the certificate authority: anyone who can read it controls the cluster",
        );
    }
    print_line(format_args!(
        "saved {} to {} ({} bytes)",
        summarize_state(&backup.cluster),
        file.display(),
        grouped(bytes.len() as u64)
    ));
    Ok(())
}
