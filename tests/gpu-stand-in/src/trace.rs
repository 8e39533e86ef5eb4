//! Summarises the trace of GPU operations that the stand-in's `driver/report.cpp` writes. Each line
//! is `KIND NAME COUNT BYTES`.

use std::collections::BTreeMap;

/// Counts of the operations that the host issued to a GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuCounts {
    /// Operators and copies, excluding views and allocations. Each is one or more kernel launches.
    pub calls: u64,
    /// How often libtorch made the host wait for the compute stream.
    pub synchronisations: u64,
    /// How often the host waited for calls that no earlier wait had covered, in a synchronisation
    /// or for a collective that was queued behind them. `driver/waits.h` says how that is known.
    pub waits: u64,
    /// The sizes of the tensors that calls read, plus those that they wrote. An operand that is
    /// changed in place counts twice.
    pub bytes_moved: u64,
    /// Uploads on another stream, from memory that was not pinned by the training thread.
    pub background_uploads: u64,
    /// All-reduces, broadcasts and all-gathers.
    pub collectives: u64,
    /// The total size of the collectives' buffers.
    pub collective_bytes: u64,
    /// The most memory that was allocated at once during a step.
    pub peak_bytes: u64,
    /// The calls by name, without overloads. Copies are `upload`, `download` and `copy_`.
    pub by_operator: BTreeMap<String, u64>,
}

impl GpuCounts {
    pub(crate) fn from_lines<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut counts = Self::default();
        for line in lines {
            counts.add(line);
        }
        counts
    }

    fn add(&mut self, line: &str) {
        let fields: Vec<&str> = line.split(' ').collect();
        let [kind, name, count, bytes] = fields[..] else {
            panic!("{line:?} is no line of a trace");
        };
        let [count, bytes] = [count, bytes].map(|text| text.parse::<u64>().expect("a number"));
        match kind {
            "call" => {
                self.calls += count;
                self.bytes_moved += bytes;
                *self.by_operator.entry(name.to_owned()).or_default() += count;
            }
            "background" => self.background_uploads += count,
            "sync" => self.synchronisations += count,
            "wait" => self.waits += count,
            "clock" => self.peak_bytes = self.peak_bytes.max(bytes),
            "collective" => {
                self.collectives += count;
                self.collective_bytes += bytes;
            }
            _ => panic!("{line:?} is of an unknown kind"),
        }
    }
}

/// Splits a trace into steps at its clock reads, dropping everything before the first and after the
/// last.
pub(crate) fn steps(trace: &str) -> Vec<GpuCounts> {
    let lines: Vec<&str> = trace.lines().collect();
    let is_step = |part: &&[&str]| matches!(part, [_, .., last] if is_clock_read(last));
    lines
        .split_inclusive(|line| is_clock_read(line))
        .skip(1)
        .filter(is_step)
        .map(|part| GpuCounts::from_lines(part.iter().copied()))
        .collect()
}

fn is_clock_read(line: &str) -> bool {
    line.starts_with("clock ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_reads_delimit_steps() {
        let trace = "call loading 1 9\nclock read 1 0\nclock read 1 0\n\
                     call add 1 12\ncall _foreach_mul_ 3 8\ncollective all_reduce 1 64\n\
                     sync stream 1 0\nwait stream 1 0\nclock read 1 80\ncall evaluating 1 9\n";
        let expected = GpuCounts {
            calls: 4,
            synchronisations: 1,
            waits: 1,
            bytes_moved: 20,
            background_uploads: 0,
            collectives: 1,
            collective_bytes: 64,
            peak_bytes: 80,
            by_operator: [("add".to_owned(), 1), ("_foreach_mul_".to_owned(), 3)].into(),
        };
        assert_eq!(steps(trace), [expected]);
    }
}
