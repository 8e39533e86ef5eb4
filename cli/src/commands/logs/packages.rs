//! `convoy logs --packages`: prints what uv wrote while it installed a job's packages. Each node
//! has one such log, which is read through one of its workers.

use std::collections::BTreeSet;

use anyhow::Context;
use convoy_cleanup::names::{LOGS_FOLDER, PACKAGES_LOG};
use convoy_client::LogFrom;
use convoy_common::ids::{Incarnation, WorkerId, WorkerRef};

use super::files;
use super::printer::{LineBuffer, Printer};
use super::selector::WorkerSelector;
use crate::arguments::LogsArguments;
use crate::job_locator::LocatedJob;

pub(super) async fn print(located: &LocatedJob, arguments: &LogsArguments) -> anyhow::Result<()> {
    if let Some(work_dir) = located.work_dir.as_ref().filter(|_| located.has_stopped()) {
        let folder = work_dir.join(located.id.as_str()).join(LOGS_FOLDER);
        let (path, mut printer) = (folder.join(PACKAGES_LOG), Printer::for_stdout(false));
        return files::print_file(&path, 0, arguments.tail, &mut printer)
            .with_context(|| format!("cannot show {}", path.display()));
    }
    let selector = WorkerSelector::from_flags(arguments.rank, arguments.worker);
    let mut workers = selector.select(&located.view).map_err(anyhow::Error::msg)?;
    let mut nodes = BTreeSet::new();
    workers.retain(|worker| nodes.insert(worker.node_id.clone()));
    let mut printer = Printer::for_stdout(workers.len() > 1);
    let start = arguments
        .tail
        .map_or(LogFrom::Offset(0), LogFrom::LastLines);
    for worker in workers {
        let worker = WorkerRef {
            job: located.id.clone(),
            worker: WorkerId(worker.worker_id),
            incarnation: Incarnation(worker.incarnation),
        };
        print_log(located, &worker, start, &mut printer).await?;
    }
    Ok(())
}

/// Reads only up to the length that the log has at first.
async fn print_log(
    located: &LocatedJob,
    worker: &WorkerRef,
    mut from: LogFrom,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let mut line = LineBuffer::default();
    let mut end = None;
    loop {
        let chunk = located.jobs.read_packages_log(worker, from).await?;
        printer.print(worker.worker.0, &mut line, &chunk.bytes)?;
        let next_offset = chunk.offset.saturating_add(chunk.bytes.len() as u64);
        if chunk.bytes.is_empty() || next_offset >= *end.get_or_insert(chunk.length) {
            return Ok(printer.finish(worker.worker.0, &mut line)?);
        }
        from = LogFrom::Offset(next_offset);
    }
}
