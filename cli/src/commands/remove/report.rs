//! The output of `convoy rm` and `convoy prune`: a line for each group of files as it is reported,
//! then the totals.

use std::collections::BTreeSet;

use anyhow::ensure;
use convoy_cli::formatting::{count, one_line, size};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};

use super::KeptOutputs;

/// Shown instead of a job id for uploaded files that belong to no job.
const UPLOADS: &str = "uploads without a job";

#[derive(Default)]
pub(super) struct RemovalReport {
    dry_run: bool,
    freed_bytes: u64,
    retained_bytes: u64,
    pub(super) kept_outputs: KeptOutputs,
    /// Jobs that had files freed.
    jobs: BTreeSet<String>,
    /// The groups of undeleted files that were already counted. Nodes that share a folder all
    /// report the same files, which must be counted once. The key is (job, kind, `is_kept`, folder,
    /// folder id).
    seen: BTreeSet<(String, i32, bool, String, u64)>,
    failures: u64,
}

impl RemovalReport {
    pub(super) fn new(dry_run: bool) -> Self {
        Self {
            dry_run,
            ..Self::default()
        }
    }

    /// Prints and counts the result for a job's files on `node`, or locally if `None`.
    pub(super) fn add(&mut self, node: Option<&str>, files: &JobFiles) {
        let job = one_line(&files.job_id);
        let location = node.map_or_else(String::new, |node| format!(" on node {node}"));
        for group in &files.groups {
            if self.is_duplicate(&job, group) {
                continue;
            }
            let is_kept_output = group.is_kept && group.kind() == FileKind::Outputs;
            if is_kept_output {
                self.kept_outputs.add(&job, &location, group);
                continue;
            }
            let (verb, sum) = match (group.is_kept, self.dry_run) {
                (true, _) => ("keeps", &mut self.retained_bytes),
                (false, true) => ("would free", &mut self.freed_bytes),
                (false, false) => ("freed", &mut self.freed_bytes),
            };
            *sum = sum.saturating_add(group.bytes);
            if !group.is_kept {
                self.jobs.insert(job.clone());
            }
            let (bytes, kind, folder) = (
                size(group.bytes),
                kind_name(group.kind()),
                one_line(&group.folder),
            );
            print_line(format_args!(
                "{job}: {verb} {bytes} of {kind} in {folder}{location}"
            ));
            print_paths(group);
        }
        for note in &files.notes {
            eprint_line(format_args!("{job}{location}: {}", one_line(note)));
        }
        for error in &files.errors {
            self.fail(&format!("{job}{location}: {error}"));
        }
    }

    pub(super) fn add_uploads(&mut self, node: &str, files: JobFiles) {
        let job_id = UPLOADS.to_owned();
        self.add(Some(node), &JobFiles { job_id, ..files });
    }

    /// Records `group`, and returns whether another node has already reported the same folder.
    /// Deleted files are never duplicates, since only one node can delete them. A `folder_id` of 0
    /// means that the folder could not be identified.
    fn is_duplicate(&mut self, job: &str, group: &FileGroup) -> bool {
        let still_exists = self.dry_run || group.is_kept;
        let folder = group.folder.clone();
        let key = (
            job.to_owned(),
            group.kind,
            group.is_kept,
            folder,
            group.folder_id,
        );
        still_exists && group.folder_id != 0 && !self.seen.insert(key)
    }

    /// Records and prints a failure to remove files.
    pub(super) fn fail(&mut self, reason: &str) {
        self.failures += 1;
        eprint_line(one_line(reason));
    }

    /// Prints the totals. Returns an error if any failure was recorded.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        let verb = if self.dry_run { "would free" } else { "freed" };
        let (has_uploads, bytes) = (self.jobs.remove(UPLOADS), size(self.freed_bytes));
        let jobs = count(self.jobs.len() as u64, "job");
        match (self.jobs.is_empty(), has_uploads) {
            (true, false) => print_line(format_args!("{verb} nothing")),
            (true, true) => print_line(format_args!("{verb} {bytes} of {UPLOADS}")),
            (false, false) => print_line(format_args!("{verb} {bytes} of {jobs}")),
            (false, true) => print_line(format_args!("{verb} {bytes} of {jobs} and of {UPLOADS}")),
        }
        if self.retained_bytes > 0 {
            let retained_size = size(self.retained_bytes);
            print_line(format_args!(
                "{retained_size} of final models kept; --models deletes them"
            ));
        }
        self.kept_outputs.print_summary();
        ensure!(
            self.failures == 0,
            Diagnostic::error(
                Code::FILE_ACCESS,
                format!(
                    "{} (see above) prevented some files from being {}",
                    count(self.failures, "problem"),
                    if self.dry_run { "listed" } else { "deleted" }
                )
            )
            .hint("fix the cause and run the same command again")
        );
        Ok(())
    }
}

/// Prints the file paths that a dry run returned, and how many more there are.
fn print_paths(group: &FileGroup) {
    for path in &group.paths {
        print_line(format_args!("  {}", one_line(path)));
    }
    let unnamed = group.file_count.saturating_sub(group.paths.len() as u64);
    if !group.paths.is_empty() && unnamed > 0 {
        print_line(format_args!("  and {}", count(unnamed, "more file")));
    }
}

fn kind_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Logs => "logs",
        FileKind::Curves => "TensorBoard curves",
        FileKind::Checkpoints => "checkpoints",
        FileKind::Model => "the final model",
        FileKind::Inputs => "inputs",
        FileKind::Records => "records",
        FileKind::Outputs => "the script's files",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_counts_shared_folder_once_and_local_folders_separately() {
        let files = |folder_id| JobFiles {
            job_id: "a-1".to_owned(),
            groups: vec![FileGroup {
                folder: "/c/a-1".to_owned(),
                bytes: 10,
                folder_id,
                ..FileGroup::default()
            }],
            ..JobFiles::default()
        };
        let mut report = RemovalReport::new(true);
        for (node, folder_id) in [("n1", 7), ("n2", 7), ("n3", 8)] {
            report.add(Some(node), &files(folder_id));
        }
        assert_eq!(report.freed_bytes, 20);
    }
}
