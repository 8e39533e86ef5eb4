//! Keeps the exits of commands on disk until a leader has confirmed them.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use convoy_client::inputs::run_on_thread;
use convoy_proto::v1;
use convoy_session::agent::CommandExits;
use prost::Message;

/// The most that is read of the file. It has at most one short entry for each slot.
const MAX_FILE_BYTES: u64 = 2 << 20;

/// The file `exits-NODE.bin` in the work folder, which several agents may share.
#[derive(Debug, Default)]
pub(crate) struct ExitsFile {
    pub(crate) exits: CommandExits,
    /// `None` inside `convoy run`, which creates a new cluster each time.
    path: Option<PathBuf>,
    stored: CommandExits,
}

impl ExitsFile {
    /// Loads what an earlier agent has left. A damaged file only causes a warning.
    pub(crate) fn load(work_dir: &Path, node: &str) -> Self {
        let path = work_dir.join(format!("exits-{node}.bin"));
        let exits = read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, file = %path.display(), "cannot read how commands ended under the previous agent; they count as interrupted");
            CommandExits::default()
        });
        Self {
            stored: exits.clone(),
            exits,
            path: Some(path),
        }
    }

    /// Writes the exits if they have changed. After a failure, the next call tries again.
    pub(crate) async fn save(&mut self) {
        let Some(path) = self.path.clone().filter(|_| self.exits != self.stored) else {
            return;
        };
        let bytes = self.exits.0.encode_to_vec();
        let write = move || convoy_files::replace(&path, |file| file.write_all(&bytes));
        match run_on_thread(write).await {
            Ok(()) => self.stored = self.exits.clone(),
            Err(error) => {
                tracing::warn!(%error, "cannot save how commands ended, so the agent would forget that if it restarted");
            }
        }
    }
}

fn read(path: &Path) -> anyhow::Result<CommandExits> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(CommandExits::default()),
        file => file?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(CommandExits(v1::CommandExits::decode(bytes.as_slice())?))
}
