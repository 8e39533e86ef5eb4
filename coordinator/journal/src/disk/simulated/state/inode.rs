//! A file of the simulated disk: its visible contents and an undo log of its unsynced changes.

/// A file's contents.
#[derive(Default)]
pub(super) struct Inode {
    pub(super) bytes: Vec<u8>,
    /// Ordered from oldest to newest.
    pub(super) unsynced: Vec<Change>,
    pub(super) handles: u32,
}

/// One change that a crash may lose.
pub(super) struct Change {
    pub(super) order: u64,
    pub(super) kind: ChangeKind,
    /// The sync of this change failed, so no later sync makes it durable.
    pub(super) sync_failed: bool,
}

pub(super) enum ChangeKind {
    /// An overwrite that doesn't extend the file.
    Write {
        offset: usize,
        before: Vec<u8>,
        after: Vec<u8>,
    },
    /// A change of length. `truncated` holds the bytes that it removed.
    Resize {
        before: usize,
        after: usize,
        truncated: Vec<u8>,
    },
}

impl Inode {
    pub(super) fn resize(&mut self, order: u64, after: usize) {
        let before = self.bytes.len();
        if after == before {
            return;
        }
        let truncated = self.bytes.get(after..).unwrap_or_default().to_vec();
        self.bytes.resize(after, 0);
        self.push(
            order,
            ChangeKind::Resize {
                before,
                after,
                truncated,
            },
        );
    }

    /// Overwrites a range, which must be within the file's current length.
    pub(super) fn write(&mut self, order: u64, offset: usize, after: &[u8]) {
        let target = &mut self.bytes[offset..offset + after.len()];
        let before = target.to_vec();
        target.copy_from_slice(after);
        let after = after.to_vec();
        self.push(
            order,
            ChangeKind::Write {
                offset,
                before,
                after,
            },
        );
    }

    fn push(&mut self, order: u64, kind: ChangeKind) {
        self.unsynced.push(Change {
            order,
            kind,
            sync_failed: false,
        });
    }

    /// The bytes without any unsynced change.
    pub(super) fn durable_bytes(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for change in self.unsynced.iter().rev() {
            match &change.kind {
                ChangeKind::Write { offset, before, .. } => {
                    bytes[*offset..*offset + before.len()].copy_from_slice(before);
                }
                ChangeKind::Resize {
                    before,
                    after,
                    truncated,
                } => {
                    // Undo a shrink by restoring the removed bytes, and a growth by cutting back.
                    bytes.truncate(*after);
                    bytes.extend_from_slice(truncated);
                    bytes.resize(*before, 0);
                }
            }
        }
        bytes
    }
}
