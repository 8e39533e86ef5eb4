//! Chooses the line that a sample of a script's stacks counts for in a profile. A sample is a dump
//! by Python's `faulthandler`.

use super::python::{escaped, parse_frame};

/// How the frames of Convoy's embedded modules begin.
const OWN_FRAME: &str = "  File \"<convoy_worker.";
/// The module in which the main thread waits for a rank, and a rank for its turn.
const RANK_THREADS: &str = "  File \"<convoy_worker.distributed.rank_threads>";
/// The modules in which a step waits for its batch.
const BATCH_WAITS: [&str; 2] = [
    "  File \"<convoy_worker.data.loading>",
    "  File \"<convoy_worker.data.read_ahead>",
];

/// What a process was executing when it was sampled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SampledLine {
    /// A frame of the job's code or of a library, as the dump has it.
    Frame(String),
    /// Convoy's code that receives or passes on a batch.
    BatchTransfer,
    /// Any other code of Convoy.
    Convoy,
}

/// Finds the innermost line of the job's code in the thread that computes. Without one, the line is
/// that of the library which calls PyTorch, or else of PyTorch itself.
#[must_use]
pub fn find_line(dump: &str, code_folder: &str) -> SampledLine {
    let prefix = format!("{}/", escaped(code_folder));
    let frames = computing_thread(dump);
    let parse = |line: &str| parse_frame(line, &prefix, |_, _| None);
    let is_job_code = |line: &&str| parse(line).is_some_and(|frame| frame.is_job_code);
    if let Some(line) = frames.iter().copied().find(is_job_code) {
        return SampledLine::Frame(line.to_owned());
    }
    let is_in_package = |line: &&str| line.contains("-packages/");
    let is_torch = |line: &&str| line.contains("/torch/");
    let libraries = || frames.iter().copied().filter(is_in_package);
    let caller = libraries().find(|line| !is_torch(line));
    if let Some(line) = caller.or_else(|| frames.iter().copied().find(is_torch)) {
        return SampledLine::Frame(line.to_owned());
    }
    let own = frames.iter().find(|line| line.starts_with(OWN_FRAME));
    if own.is_some_and(|line| BATCH_WAITS.iter().any(|module| line.starts_with(module))) {
        SampledLine::BatchTransfer
    } else {
        SampledLine::Convoy
    }
}

/// Formats a [`SampledLine::Frame`] as stack traces do. See [`super::python::parse_dump`] for
/// `read_line`.
pub fn describe_frame(
    frame: &str,
    code_folder: &str,
    read_line: impl Fn(&str, usize) -> Option<String>,
) -> Option<String> {
    let prefix = format!("{}/", escaped(code_folder));
    Some(parse_frame(frame, &prefix, read_line)?.text)
}

/// The frames of the running rank, or else of the main thread, innermost first.
fn computing_thread(dump: &str) -> Vec<&str> {
    // The main thread is printed last.
    let mut threads = dump.trim_end().rsplit("\n\n").map(frames_of);
    let main = threads.next().unwrap_or_default();
    let is_rank_frame = |line: &&str| line.starts_with(RANK_THREADS);
    let waits_for_rank = |frames: &[&str]| frames.first().is_some_and(is_rank_frame);
    if !waits_for_rank(&main) {
        return main;
    }
    let running =
        threads.find(|frames| frames.iter().any(is_rank_frame) && !waits_for_rank(frames));
    running.unwrap_or(main)
}

fn frames_of(thread: &str) -> Vec<&str> {
    let frames = thread.lines().filter(|line| line.starts_with("  File "));
    frames.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TORCH: &str = "/lib/site-packages/torch/nn/linear.py";
    const RANKS: &str = "<convoy_worker.distributed.rank_threads>";

    /// Samples threads, each given as its files from the innermost on. The main thread is last.
    fn sample(threads: &[&[&str]]) -> String {
        let mut dump = String::new();
        for files in threads {
            dump += "Thread 0x01 (most recent call first):\n";
            for file in *files {
                dump += &format!("  File \"{file}\", line 7 in f\n");
            }
            dump += "\n";
        }
        match find_line(&dump, "/code") {
            SampledLine::Frame(frame) => describe_frame(&frame, "/code", |_, _| None).unwrap(),
            other @ (SampledLine::BatchTransfer | SampledLine::Convoy) => format!("{other:?}"),
        }
    }

    #[test]
    fn job_code_comes_before_a_library_and_that_before_torch() {
        let bert = "/lib/site-packages/transformers/bert.py";
        let all = [TORCH, bert, "/code/model.py", "/code/train.py"];
        assert_eq!(sample(&[&all]), "model.py, line 7, in f");
        assert_eq!(sample(&[&all[..2]]), "transformers/bert.py, line 7, in f");
        assert_eq!(sample(&[&all[..1]]), "torch/nn/linear.py, line 7, in f");
    }

    #[test]
    fn only_the_running_rank_counts() {
        let paused: &[&str] = &[RANKS, "/code/paused.py", RANKS];
        let running: &[&str] = &[TORCH, "/code/running.py", RANKS];
        let background: &[&str] = &["/code/background.py"];
        let threads = [running, paused, background, &[RANKS]];
        assert_eq!(sample(&threads), "running.py, line 7, in f");
    }

    #[test]
    fn wait_for_a_batch_is_told_apart_from_other_code_of_convoy() {
        let waiting = ["/lib/python3/socket.py", "<convoy_worker.data.loading>"];
        assert_eq!(sample(&[&waiting]), "BatchTransfer");
        assert_eq!(sample(&[&["/code/background.py"], &[]]), "Convoy");
    }
}
