//! Parses the stack dumps that Python's `faulthandler` prints, to show where a stalled worker is.

use std::fmt::Write;

use super::{MAX_LINE_BYTES, truncated};

/// File paths are shortened to the part after such a folder, so that stacks match across nodes.
const PACKAGE_FOLDERS: [&str; 2] = ["/site-packages/", "/dist-packages/"];

/// The calls of one Python process, without those of Convoy and of the import system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PythonStack {
    /// The main thread's innermost line in the job's own code, or else in any Python code.
    pub location: String,
    /// One line per call, with the main thread first. Identical threads appear once.
    pub frames: String,
    /// Whether `location` is in the job's own code.
    pub is_in_job_code: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) text: String,
    pub(super) is_job_code: bool,
}

/// Parses a dump of all threads. `read_line` supplies source lines: it takes a path relative to
/// `code_folder` and a line number, and returns that line if it can.
pub fn parse_dump(
    dump: &str,
    code_folder: &str,
    read_line: impl Fn(&str, usize) -> Option<String>,
) -> PythonStack {
    let prefix = format!("{}/", escaped(code_folder));
    let parse_thread = |block: &str| {
        let lines = block.lines();
        Vec::from_iter(lines.filter_map(|line| parse_frame(line, &prefix, &read_line)))
    };
    // Blank lines separate the threads. Read them backwards, because the main thread is the oldest,
    // and so is printed last.
    let mut threads = dump.trim_end().rsplit("\n\n").map(parse_thread);
    let main = threads.next().unwrap_or_default();
    let mut frames = format_frames(&main);
    let mut others: Vec<Vec<Frame>> = Vec::new();
    for thread in threads {
        if !thread.is_empty() && !others.contains(&thread) {
            frames += "another thread:\n";
            frames += &format_frames(&thread);
            others.push(thread);
        }
    }
    let own = main.iter().find(|frame| frame.is_job_code);
    let location = own.or(main.first()).map(|frame| frame.text.clone());
    PythonStack {
        location: location.unwrap_or_default(),
        frames,
        is_in_job_code: own.is_some(),
    }
}

/// Parses `  File "/code/train.py", line 7 in loss`.
pub(super) fn parse_frame(
    line: &str,
    code_prefix: &str,
    read_line: impl Fn(&str, usize) -> Option<String>,
) -> Option<Frame> {
    let (path, rest) = line.strip_prefix("  File \"")?.rsplit_once("\", line ")?;
    let (number, function) = rest.split_once(" in ")?;
    // Skip code without a file, such as `<frozen importlib._bootstrap>`.
    if path.starts_with('<') {
        return None;
    }
    // The path relative to a package folder or to the job's code, if it lies in one. A package that
    // is installed inside the code folder does not count as the job's code.
    let mut folders = PACKAGE_FOLDERS.iter();
    let in_package = folders.find_map(|folder| Some(path.rsplit_once(folder)?.1));
    let in_code = path.strip_prefix(code_prefix);
    let in_code = in_code.filter(|_| in_package.is_none());
    let file = in_package.or(in_code).unwrap_or(path);
    let mut text = format!("{file}, line {number}, in {function}");
    if let Some(file) = in_code
        && let Ok(number) = number.parse()
        && let Some(source) = read_line(file, number)
    {
        text = format!("{text}: {}", source.trim());
    }
    Some(Frame {
        text: truncated(&text, MAX_LINE_BYTES / 2),
        is_job_code: in_code.is_some(),
    })
}

fn format_frames(frames: &[Frame]) -> String {
    let mut text = String::new();
    for (index, frame) in frames.iter().enumerate() {
        let relation = if index == 0 { "at" } else { "from" };
        // Writing to a String can't fail.
        let _ = writeln!(text, "{relation} {}", frame.text);
    }
    text
}

/// Escapes `path` as `faulthandler` does, which prints only ASCII.
pub(super) fn escaped(path: &str) -> String {
    let escape = |character: char| match u32::from(character) {
        0x20..0x7f => character.to_string(),
        code @ ..0x100 => format!("\\x{code:02x}"),
        code @ ..0x1_0000 => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    };
    path.chars().map(escape).collect()
}
