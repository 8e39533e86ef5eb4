//! Prints worker logs directly from the work folder of a local run. This is used after the run has
//! ended, when there is no agent to serve the logs.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek};
use std::path::Path;

use anyhow::Context;
use convoy_proto::v1;

use super::printer::{LineBuffer, Printer};

/// Prints the logs of `workers` from `folder`. Only the file name of each recorded log path is
/// used, since the folder may have been moved.
pub(super) fn print(
    folder: &Path,
    workers: &[&v1::WorkerView],
    tail: Option<u32>,
) -> anyhow::Result<()> {
    let mut printer = Printer::for_stdout(workers.len() > 1);
    for worker in workers {
        // A worker that never started has no log.
        if let Some(name) = Path::new(&worker.log_path).file_name() {
            let path = folder.join(name);
            print_file(&path, worker.worker_id, tail, &mut printer)
                .with_context(|| format!("cannot show {}", path.display()))?;
        }
    }
    Ok(())
}

pub(super) fn print_file(
    path: &Path,
    worker: u32,
    tail: Option<u32>,
    printer: &mut Printer,
) -> io::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    if let Some(tail) = tail {
        // Count the lines in a first pass, then skip all but the last `tail` of them.
        let mut lines = 0_u64;
        while file.skip_until(b'\n')? > 0 {
            lines += 1;
        }
        file.rewind()?;
        for _ in tail.into()..lines {
            file.skip_until(b'\n')?;
        }
    }
    let mut line = LineBuffer::default();
    while let chunk @ [_, ..] = file.fill_buf()? {
        let length = chunk.len();
        printer.print(worker, &mut line, chunk)?;
        file.consume(length);
    }
    printer.finish(worker, &mut line)
}
