//! Appends records to TensorBoard event files on the background thread. If a write fails, its
//! scalars are dropped and later writes are still tried.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use convoy_files::FileError;

use crate::event::Event;
use crate::record::append_record;
use crate::writer::{Entry, SessionStart};

pub(crate) struct FileWriter {
    folder: PathBuf,
    file_name: String,
    /// `None` until the file has been created.
    file: Option<EventFile>,
    /// The records that start a file or a session. Unlike scalars, they are retried until written.
    pending_header: Vec<u8>,
    has_warned: bool,
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Folder(#[from] FileError),
    #[error("cannot write {path}: {source}")]
    File { path: PathBuf, source: io::Error },
}

impl FileWriter {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            file_name: String::new(),
            file: None,
            pending_header: Vec::new(),
            has_warned: false,
        }
    }

    pub(crate) fn write(&mut self, entries: Vec<Entry>) {
        let mut records = Vec::new();
        for entry in entries {
            match entry {
                Entry::Scalars(scalars) => append_record(&mut records, &Event::scalars(&scalars)),
                Entry::SessionStart(session) => {
                    // Write the earlier scalars first, since the new session may switch to another
                    // file.
                    self.append(&records);
                    records.clear();
                    self.start_session(session);
                }
            }
        }
        self.append(&records);
    }

    fn start_session(&mut self, session: SessionStart) {
        let events = Event::session_start(&session);
        if self.file_name != session.file {
            self.file_name = session.file;
            self.file = None;
            self.pending_header.clear();
            append_record(&mut self.pending_header, &Event::file_version(session.time));
        }
        for event in &events {
            append_record(&mut self.pending_header, event);
        }
    }

    fn append(&mut self, records: &[u8]) {
        let records = [&self.pending_header, records].concat();
        if records.is_empty() {
            return;
        }
        match self.try_append(&records) {
            Ok(()) => self.pending_header.clear(),
            Err(error) => self.warn_once(&error),
        }
    }

    fn try_append(&mut self, records: &[u8]) -> Result<(), WriteError> {
        let path = self.folder.join(&self.file_name);
        let file = match &mut self.file {
            Some(file) => Ok(file),
            None => {
                convoy_files::ensure_folder(&self.folder)?;
                EventFile::create(&path).map(|file| self.file.insert(file))
            }
        };
        file.and_then(|file| file.append(records))
            .map_err(|source| WriteError::File { path, source })
    }

    /// Warns that values were dropped. Only once, since a full disk tends to stay full.
    pub(crate) fn warn_once(&mut self, why: &dyn Display) {
        if !self.has_warned {
            tracing::warn!(%why, "dropped some TensorBoard values");
        }
        self.has_warned = true;
    }
}

/// A file of complete records, possibly followed by a partial one from a failed write.
struct EventFile {
    file: File,
    /// Total length of the complete records.
    valid_len: u64,
    has_partial_write: bool,
}

impl EventFile {
    fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new()
            .append(true)
            .create_new(true)
            .open(path)?;
        Ok(Self {
            file,
            valid_len: 0,
            has_partial_write: false,
        })
    }

    /// Truncates any partial write first, since TensorBoard stops reading at a broken record.
    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        if self.has_partial_write {
            self.file.set_len(self.valid_len)?;
        }
        // The flag stays set if `write_all` fails.
        self.has_partial_write = true;
        self.file.write_all(records)?;
        self.has_partial_write = false;
        self.valid_len += records.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_write_is_truncated_before_the_next_append() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        let mut events = EventFile::create(&path).unwrap();
        events.append(b"first,").unwrap();
        let writable = std::mem::replace(&mut events.file, File::open(&path).unwrap());
        events.append(b"second,").unwrap_err();
        // Simulate a partial write on a full disk.
        (&writable).write_all(b"sec").unwrap();
        events.file = writable;
        events.append(b"third").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"first,third");
    }
}
