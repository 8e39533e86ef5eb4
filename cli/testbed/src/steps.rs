//! Steps as processes write them down, read while they run.
//!
//! A worker of ours logs each step at the level trace, which costs it nothing where nobody asks for it; the others write
//! lines of their own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use convoy_process::Spawner;
use tokio::time::sleep;

use crate::timeline::{Completion, Timeline, UnixMicros};

/// The filter under which a worker logs its steps.
pub(crate) const LOG_FILTER: &str = "info,convoy::step=trace";
/// What it says then, before the fields; see `worker/src/replica/training.rs`.
const LOG_MESSAGE: &str = "step completed ";
/// A year's days up to each month, from March.
const DAYS_BEFORE: [u64; 12] = [0, 31, 61, 92, 122, 153, 184, 214, 245, 275, 306, 337];
/// From March of the year 0 to 1970.
const DAYS_BEFORE_1970: u64 = 719_468;

/// Between two looks at the steps.
const LOOK: Duration = Duration::from_millis(50);
/// A look at the processes and the job costs more.
const LOOKS_OF_A_CHECK: u32 = 20;

/// What trains meanwhile.
pub(crate) trait Watched {
    fn steps(&mut self) -> &mut Steps;

    /// # Errors
    /// If what should run does not.
    async fn tend(&mut self, spawner: &Spawner) -> anyhow::Result<()>;
}

/// Looks at the steps until there is something.
pub(crate) async fn until<T>(
    watched: &mut impl Watched,
    spawner: &Spawner,
    (what, limit): (&str, Duration),
    mut look: impl FnMut(&Timeline) -> Option<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;
    let mut looks = 0_u32;
    loop {
        let timeline = Timeline::of(watched.steps().look()?);
        if let Some(found) = look(&timeline) {
            return Ok(found);
        }
        looks += 1;
        if looks.is_multiple_of(LOOKS_OF_A_CHECK) {
            watched.tend(spawner).await?;
        }
        if Instant::now() >= deadline {
            bail!("waited {limit:?} in vain for {what}");
        }
        sleep(LOOK).await;
    }
}

/// Waits until so many train together and have completed so many steps.
pub(crate) async fn until_whole(
    watched: &mut impl Watched,
    spawner: &Spawner,
    (members, steps): (usize, usize),
    limit: Duration,
) -> anyhow::Result<()> {
    let what = ("all to train together", limit);
    until(watched, spawner, what, |timeline| {
        let (last, done) = timeline.newest()?;
        (last.members == members && done >= steps).then_some(())
    })
    .await
}

/// How a process writes its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// `FOLDER/*.steps`: microseconds since 1970, group, step.
    Lines,
    /// `FOLDER/worker-*.log`: log lines.
    Log,
}

impl Format {
    fn is_of(self, name: &str) -> bool {
        match self {
            Self::Lines => name.ends_with(".steps"),
            Self::Log => name.starts_with("worker-") && name.ends_with(".log"),
        }
    }

    /// Time, group and step of a line that tells of one.
    fn parse(self, line: &str) -> Option<(UnixMicros, u64, u64)> {
        match self {
            Self::Lines => {
                let mut numbers = line.split(' ').map(str::parse);
                let mut next = || numbers.next()?.ok();
                Some((UnixMicros(next()?), next()?, next()?))
            }
            Self::Log => {
                let (before, fields) = line.split_once(LOG_MESSAGE)?;
                let at = before.split(' ').find_map(timestamp)?;
                let field = |name: &str| {
                    let mut fields = fields.split_whitespace();
                    fields.find_map(|field| field.strip_prefix(name)?.parse().ok())
                };
                Some((at, field("generation=")?, field("step=")?))
            }
        }
    }
}

/// All steps that were written so far.
pub(crate) struct Steps {
    folders: Vec<PathBuf>,
    format: Format,
    files: BTreeMap<PathBuf, Followed>,
    completions: Vec<Completion>,
}

/// How far a file was read.
struct Followed {
    process: usize,
    read: u64,
    /// The beginning of a line whose end was not there yet.
    rest: String,
}

impl Steps {
    /// Of files in these folders, whether they are there yet or not.
    pub(crate) fn new(folders: Vec<PathBuf>, format: Format) -> Self {
        Self {
            folders,
            format,
            files: BTreeMap::new(),
            completions: Vec::new(),
        }
    }

    /// Also of files in these folders, those that are known already among them.
    pub(crate) fn cover(&mut self, folders: impl Iterator<Item = PathBuf>) {
        for folder in folders {
            if !self.folders.contains(&folder) {
                self.folders.push(folder);
            }
        }
    }

    /// Reads what is new.
    pub(crate) fn look(&mut self) -> anyhow::Result<&[Completion]> {
        for folder in &self.folders {
            let entries = match fs::read_dir(folder) {
                Ok(entries) => entries,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => {
                    return Err(error).context(format!("can't look into {}", folder.display()));
                }
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name();
                if name.to_str().is_some_and(|name| self.format.is_of(name)) {
                    let process = self.files.len();
                    let followed = self.files.entry(entry.path());
                    followed.or_insert_with(|| Followed::from_start(process));
                }
            }
        }
        for (path, followed) in &mut self.files {
            followed
                .read_on(path, self.format, &mut self.completions)
                .with_context(|| format!("can't read {}", path.display()))?;
        }
        Ok(&self.completions)
    }
}

impl Followed {
    fn from_start(process: usize) -> Self {
        Self {
            process,
            read: 0,
            rest: String::new(),
        }
    }

    fn read_on(
        &mut self,
        path: &Path,
        format: Format,
        completions: &mut Vec<Completion>,
    ) -> anyhow::Result<()> {
        let mut file = match File::open(path) {
            // The node's disk was replaced.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                *self = Self::from_start(self.process);
                return Ok(());
            }
            opened => opened?,
        };
        file.seek(SeekFrom::Start(self.read))?;
        let mut bytes = Vec::new();
        self.read += file.read_to_end(&mut bytes)? as u64;
        self.rest.push_str(&String::from_utf8_lossy(&bytes));
        let whole = self.rest.rfind('\n').map_or(0, |end| end + 1);
        for line in self.rest[..whole].lines() {
            if let Some((at, group, step)) = format.parse(line) {
                completions.push(Completion {
                    at,
                    process: self.process,
                    group,
                    step,
                });
            }
        }
        self.rest.drain(..whole);
        Ok(())
    }
}

/// `2026-11-24T05:09:00.123456Z`. Dates to days as in Howard Hinnant, "chrono-Compatible Low-Level Date Algorithms".
fn timestamp(text: &str) -> Option<UnixMicros> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let (clock, fraction) = time.split_once('.')?;
    let numbers = |text: &str, separator| {
        let numbers: Vec<u64> = text
            .split(separator)
            .map_while(|n| n.parse().ok())
            .collect();
        <[u64; 3]>::try_from(numbers).ok()
    };
    let ([year, month, day], [hour, minute, second]) = (numbers(date, '-')?, numbers(clock, ':')?);
    if fraction.len() != 6 || !(1..=12).contains(&month) || year == 0 {
        return None;
    }
    // Years that begin with March end with the leap day.
    let (year, since_march) = (year - u64::from(month <= 2), (month + 9) % 12);
    let days_of_years = 365 * year + year / 4 - year / 100 + year / 400;
    let days = days_of_years + DAYS_BEFORE[since_march as usize] + day.checked_sub(1)?;
    let days = days.checked_sub(DAYS_BEFORE_1970)?;
    let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
    Some(UnixMicros(
        seconds * 1_000_000 + fraction.parse::<u64>().ok()?,
    ))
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
        assert_eq!(texts.map(|text| timestamp(text).unwrap().0), expected);
        for none in [
            "",
            "rank",
            "2026-11-24T05:09:00Z",
            "2026-13-24T05:09:00.000000Z",
        ] {
            assert_eq!(timestamp(none), None, "{none}");
        }
    }

    #[test]
    fn step_is_found_in_a_line_of_a_worker_log() {
        let line = "[worker 2 rank 1] 2026-11-24T05:09:00.250000Z TRACE train{generation=9}: step completed generation=3 step=41";
        let expected = (UnixMicros(1_795_496_940_250_000), 3, 41);
        assert_eq!(Format::Log.parse(line), Some(expected));
        let other = "[worker 2 rank 1] 2026-11-24T05:09:00.250000Z  INFO told to train generation=3 step=41";
        assert_eq!(Format::Log.parse(other), None);
    }

    #[test]
    fn what_is_written_meanwhile_is_read_once_and_by_whole_lines() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("0-1.steps");
        let missing = folder.path().join("later");
        let folders = vec![folder.path().to_owned(), missing];
        let mut steps = Steps::new(folders, Format::Lines);
        assert_eq!(steps.look().unwrap(), []);
        fs::write(&file, "10 1 0\n20 1 1\n30 1").unwrap();
        fs::write(folder.path().join("other"), "10 1 0\n").unwrap();
        assert_eq!(steps.look().unwrap().len(), 2);
        fs::write(&file, "10 1 0\n20 1 1\n30 1 2\n").unwrap();
        let found = steps.look().unwrap();
        assert_eq!(found.len(), 3);
        let expected = Completion {
            at: UnixMicros(30),
            process: 0,
            group: 1,
            step: 2,
        };
        assert_eq!(found[2], expected);
    }
}
