//! Simulates crashes and process kills: decides which unsynced changes of the simulated disk
//! survive.

use std::collections::BTreeMap;

use super::inode::{ChangeKind, Inode};
use super::{DiskState, Faults, set_name, usize_from};

/// How a crash treats unsynced changes.
#[derive(Clone, Copy)]
enum CrashMode {
    /// Nothing unsynced reached the disk.
    AllLost,
    /// All changes reached the disk.
    AllKept,
    /// Changes reached the disk in order, up to the one with this number, which is torn.
    Until(u64),
    /// Each change is independently kept, lost or torn, as if the disk cache had reordered them.
    Reordered,
}

/// How much of one change survives a crash.
enum Survival {
    Nothing,
    Everything,
    /// A torn write: the bytes in `from..to` survive if `inside` is set, otherwise all the other
    /// bytes do.
    Part {
        from: usize,
        to: usize,
        inside: bool,
    },
}

impl DiskState {
    /// Stops this disk and returns its state after a power loss.
    pub(in super::super) fn crash(&mut self) -> Self {
        self.faults.has_stopped = true;
        let mode = match self.random_below(5) {
            0 => CrashMode::AllLost,
            1 => CrashMode::AllKept,
            2 => CrashMode::Until(self.random_cutoff()),
            _ => CrashMode::Reordered,
        };
        let names = self.surviving_names(mode);
        // Only files that still have a name survive. One with two names is rebuilt only once.
        let mut inodes = BTreeMap::new();
        for number in names.values() {
            let Some(inode) = self.inodes.remove(number) else {
                continue;
            };
            let bytes = self.surviving_bytes(&inode, mode);
            let survivor = Inode {
                bytes,
                ..Inode::default()
            };
            inodes.insert(*number, survivor);
        }
        let mut next = Self::new(self.next_random());
        next.next_inode = self.next_inode;
        next.inodes = inodes;
        next.durable_names.clone_from(&names);
        next.names = names;
        next.capacity = self.capacity;
        next.faults.write_us = self.faults.write_us;
        next.faults.sync_us = self.faults.sync_us;
        next
    }

    /// Stops this disk and returns its state after a process kill: nothing is lost, and no file is
    /// open.
    pub(in super::super) fn kill(&mut self) -> Self {
        // Move the whole state to the new disk, and leave an empty, stopped one for the old
        // handles.
        let mut next = std::mem::replace(self, Self::new(0));
        self.faults.has_stopped = true;
        next.faults = Faults {
            write_us: next.faults.write_us,
            sync_us: next.faults.sync_us,
            ..Faults::default()
        };
        for inode in next.inodes.values_mut() {
            inode.handles = 0;
        }
        next
    }

    /// Picks the order number of a random unsynced change, or the number after the last.
    fn random_cutoff(&mut self) -> u64 {
        let content_changes = self.inodes.values().flat_map(|inode| &inode.unsynced);
        let mut orders: Vec<u64> = content_changes.map(|change| change.order).collect();
        orders.extend(self.unsynced_names.iter().map(|change| change.order));
        orders.sort_unstable();
        orders.push(self.next_change + 1);
        let chosen = self.random_below(orders.len() as u64);
        orders[usize_from(chosen)]
    }

    fn surviving_names(&mut self, mode: CrashMode) -> BTreeMap<String, u64> {
        let mut names = self.durable_names.clone();
        for change in std::mem::take(&mut self.unsynced_names) {
            // A change of names is atomic: with a length of 0 it can't be torn.
            if matches!(
                self.choose_survival(mode, change.order, 0),
                Survival::Everything
            ) {
                for (name, inode) in &change.bindings {
                    set_name(&mut names, name, *inode);
                }
            }
        }
        names
    }

    /// Starts from the durable contents, and reapplies what survives of each unsynced change.
    fn surviving_bytes(&mut self, inode: &Inode, mode: CrashMode) -> Vec<u8> {
        let mut bytes = inode.durable_bytes();
        for change in &inode.unsynced {
            match &change.kind {
                ChangeKind::Write { offset, after, .. } => {
                    let survival = self.choose_survival(mode, change.order, after.len());
                    write_part(&mut bytes, *offset, after, &survival);
                }
                ChangeKind::Resize { after, .. } => {
                    match self.choose_survival(mode, change.order, 0) {
                        Survival::Nothing => {}
                        Survival::Everything | Survival::Part { .. } => bytes.resize(*after, 0),
                    }
                }
            }
        }
        bytes
    }

    /// Decides the fate of the change numbered `order`. `bytes` is the length of a write, or 0 for
    /// a change that can't be torn.
    fn choose_survival(&mut self, mode: CrashMode, order: u64, bytes: usize) -> Survival {
        match mode {
            CrashMode::AllLost => Survival::Nothing,
            CrashMode::AllKept => Survival::Everything,
            CrashMode::Until(cutoff) if order < cutoff => Survival::Everything,
            CrashMode::Until(cutoff) if order == cutoff && bytes > 0 => Survival::Part {
                from: 0,
                to: self.random_up_to(bytes),
                inside: true,
            },
            CrashMode::Until(_) => Survival::Nothing,
            CrashMode::Reordered => match self.random_below(4) {
                0 => Survival::Nothing,
                1 => Survival::Everything,
                _ if bytes == 0 => Survival::Everything,
                _ => {
                    let (first, second) = (self.random_up_to(bytes), self.random_up_to(bytes));
                    Survival::Part {
                        from: first.min(second),
                        to: first.max(second),
                        inside: self.random_below(2) == 0,
                    }
                }
            },
        }
    }

    fn random_up_to(&mut self, bytes: usize) -> usize {
        usize_from(self.random_below(bytes as u64 + 1))
    }
}

/// Applies the surviving part of a write of `written` at `offset`. Never extends the file, because
/// a resize is a separate change.
fn write_part(bytes: &mut [u8], offset: usize, written: &[u8], survival: &Survival) {
    for (index, byte) in written.iter().enumerate() {
        let survives = match survival {
            Survival::Nothing => false,
            Survival::Everything => true,
            Survival::Part { from, to, inside } => (*from..*to).contains(&index) == *inside,
        };
        if survives && let Some(target) = bytes.get_mut(offset + index) {
            *target = *byte;
        }
    }
}
