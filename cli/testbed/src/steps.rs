//! Tails the files in which training processes record completed steps, for benchmarks and chaos
//! runs.
//!
//! Convoy workers log each step at trace level, which is free when disabled. The PyTorch baselines
//! write `.steps` files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::timeline::{StepCompletion, UnixMicros};

/// The log filter that enables step logging in workers.
pub(crate) const LOG_FILTER: &str = "info,convoy::step=trace";
/// The message before a step's fields; see `worker/runtime/src/training_thread/training.rs`.
const LOG_MESSAGE: &str = "step completed ";

/// How a process writes its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepFormat {
    /// `FOLDER/*.steps`: lines of `UNIX_MICROS GROUP STEP`; see [`StepCompletion`].
    Lines,
    /// `FOLDER/worker-*.log`: log lines.
    Log,
}

impl StepFormat {
    fn matches_file(self, name: &str) -> bool {
        match self {
            Self::Lines => name.ends_with(".steps"),
            Self::Log => name.starts_with("worker-") && name.ends_with(".log"),
        }
    }

    /// Returns (time, group, step) if the line records a step.
    fn parse(self, line: &str) -> Option<(UnixMicros, u64, u64)> {
        match self {
            Self::Lines => {
                let mut numbers = line.split(' ').map(str::parse);
                let mut next = || numbers.next()?.ok();
                Some((UnixMicros(next()?), next()?, next()?))
            }
            Self::Log => {
                let (before, fields) = line.split_once(LOG_MESSAGE)?;
                let at = before.split(' ').find_map(parse_timestamp)?;
                let field = |name: &str| {
                    let mut fields = fields.split_whitespace();
                    fields.find_map(|field| field.strip_prefix(name)?.parse().ok())
                };
                Some((at, field("generation=")?, field("step=")?))
            }
        }
    }
}

/// Accumulates the steps from all matching files in some folders.
pub struct StepReader {
    folders: Vec<PathBuf>,
    format: StepFormat,
    files: BTreeMap<PathBuf, FileCursor>,
    completions: Vec<StepCompletion>,
}

/// The read position in one process's file.
struct FileCursor {
    process: usize,
    offset: u64,
    /// Text after the last newline.
    partial_line: String,
}

impl StepReader {
    /// The folders need not exist yet.
    pub fn new(folders: Vec<PathBuf>, format: StepFormat) -> Self {
        Self {
            folders,
            format,
            files: BTreeMap::new(),
            completions: Vec::new(),
        }
    }

    /// Ignores folders that are already followed.
    pub(crate) fn add_folders(&mut self, folders: impl Iterator<Item = PathBuf>) {
        for folder in folders {
            if !self.folders.contains(&folder) {
                self.folders.push(folder);
            }
        }
    }

    /// Reads new lines and returns all completions so far.
    pub fn poll(&mut self) -> anyhow::Result<&[StepCompletion]> {
        for folder in &self.folders {
            let entries = match fs::read_dir(folder) {
                Ok(entries) => entries,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => {
                    return Err(error).context(format!("can't list {}", folder.display()));
                }
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name();
                if name
                    .to_str()
                    .is_some_and(|name| self.format.matches_file(name))
                {
                    // Each file belongs to one process; number them in the order of discovery.
                    let process = self.files.len();
                    let cursor = self.files.entry(entry.path());
                    cursor.or_insert_with(|| FileCursor::from_start(process));
                }
            }
        }
        for (path, cursor) in &mut self.files {
            cursor
                .read_new_lines(path, self.format, &mut self.completions)
                .with_context(|| format!("can't read {}", path.display()))?;
        }
        Ok(&self.completions)
    }
}

impl FileCursor {
    fn from_start(process: usize) -> Self {
        Self {
            process,
            offset: 0,
            partial_line: String::new(),
        }
    }

    fn read_new_lines(
        &mut self,
        path: &Path,
        format: StepFormat,
        completions: &mut Vec<StepCompletion>,
    ) -> anyhow::Result<()> {
        let mut file = match File::open(path) {
            // The file is gone because the node's disk was replaced, so read any new file from its
            // start.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                *self = Self::from_start(self.process);
                return Ok(());
            }
            opened => opened?,
        };
        file.seek(SeekFrom::Start(self.offset))?;
        let mut bytes = Vec::new();
        self.offset += file.read_to_end(&mut bytes)? as u64;
        self.partial_line.push_str(&String::from_utf8_lossy(&bytes));
        let complete_length = self.partial_line.rfind('\n').map_or(0, |end| end + 1);
        for line in self.partial_line[..complete_length].lines() {
            if let Some((at, group, step)) = format.parse(line) {
                completions.push(StepCompletion {
                    at,
                    process: self.process,
                    group,
                    step,
                });
            }
        }
        self.partial_line.drain(..complete_length);
        Ok(())
    }
}

/// Parses `2026-11-24T05:09:00.123456Z`. Whole seconds would be too coarse to time a step.
fn parse_timestamp(text: &str) -> Option<UnixMicros> {
    let time = humantime::parse_rfc3339(text).ok()?;
    text.contains('.').then(|| time.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_right_around_leap_days() {
        let texts = [
            "1970-01-01T00:00:00.000001Z",
            "2000-02-28T23:59:59.000000Z",
            "2000-02-29T00:00:00.000000Z",
            "2000-03-01T00:00:00.000000Z",
            "2026-11-24T05:09:00.250000Z",
        ];
        let expected = [
            1,
            951_782_399_000_000,
            951_782_400_000_000,
            951_868_800_000_000,
            1_795_496_940_250_000,
        ];
        assert_eq!(texts.map(|text| parse_timestamp(text).unwrap().0), expected);
        for invalid in [
            "",
            "rank",
            "2026-11-24T05:09:00Z",
            "2026-13-24T05:09:00.000000Z",
        ] {
            assert_eq!(parse_timestamp(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn step_is_found_in_a_line_of_a_worker_log() {
        let line = "[worker 2 rank 1] 2026-11-24T05:09:00.250000Z TRACE train{generation=9}: step completed generation=3 step=41";
        let expected = (UnixMicros(1_795_496_940_250_000), 3, 41);
        assert_eq!(StepFormat::Log.parse(line), Some(expected));
        let other = "[worker 2 rank 1] 2026-11-24T05:09:00.250000Z  INFO told to train generation=3 step=41";
        assert_eq!(StepFormat::Log.parse(other), None);
    }

    #[test]
    fn appended_lines_are_read_once_and_only_when_complete() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("0-1.steps");
        let missing = folder.path().join("later");
        let folders = vec![folder.path().to_owned(), missing];
        let mut step_reader = StepReader::new(folders, StepFormat::Lines);
        assert_eq!(step_reader.poll().unwrap(), []);
        fs::write(&file, "10 1 0\n20 1 1\n30 1").unwrap();
        fs::write(folder.path().join("other"), "10 1 0\n").unwrap();
        assert_eq!(step_reader.poll().unwrap().len(), 2);
        fs::write(&file, "10 1 0\n20 1 1\n30 1 2\n").unwrap();
        let completions = step_reader.poll().unwrap();
        assert_eq!(completions.len(), 3);
        let expected = StepCompletion {
            at: UnixMicros(30),
            process: 0,
            group: 1,
            step: 2,
        };
        assert_eq!(completions[2], expected);
    }
}
