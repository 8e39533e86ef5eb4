//! Questions and answers of hidden commands: one line of JSON each.

use std::io::{BufRead, Read, Write, stdin, stdout};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

/// Far more than any question of a benchmark has.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// The next line, `None` at the end of the input. Blocks, so that a member that waits costs nothing.
pub(crate) fn next<T: for<'a> Deserialize<'a>>() -> anyhow::Result<Option<T>> {
    let mut line = String::new();
    let read = stdin()
        .lock()
        .take(MAX_LINE_BYTES)
        .read_line(&mut line)
        .context("cannot read the next question")?;
    if read == 0 {
        return Ok(None);
    }
    if !line.ends_with('\n') {
        bail!("a line of more than {MAX_LINE_BYTES} bytes, or one cut short");
    }
    let question = serde_json::from_str(&line)
        .with_context(|| format!("not understood: {}", line.trim_end()))?;
    Ok(Some(question))
}

/// One line.
pub(crate) fn tell(answer: &impl Serialize) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(answer)?;
    line.push(b'\n');
    let mut out = stdout().lock();
    out.write_all(&line)
        .and_then(|()| out.flush())
        .context("nobody listens to the answer")
}
