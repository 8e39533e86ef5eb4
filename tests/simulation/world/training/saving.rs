//! How a replica writes its part of each checkpoint, beside the training.

use convoy_checkpoint::probe::StorageMode;
use convoy_membership::DueCheckpoint;

use super::replicas::Doing;
use super::storage::{SliceFile, SliceName};
use super::workers::Writing;
use super::{Local, World};
use crate::record::Checked;

impl World {
    /// Begins to write the own slice, unless the checkpoint is left out. Says whether the thread can go on.
    pub(crate) fn save(&mut self, process: u64, due: DueCheckpoint) -> bool {
        let replica = self.replica(process);
        let Some(group) = &replica.group else {
            return true;
        };
        if due.is_skipped() {
            replica.agenda.on_checkpoint_handled();
            self.see("checkpoints left out");
            return true;
        }
        let step = due.position.step;
        let (attempt, own, members) = (group.attempt, group.rank(), group.members.len());
        let keeping = self.keeping(attempt);
        let replica = self.replica(process);
        let Some((rank, world)) = keeping.slice_of(own, members as u32) else {
            // Others keep all of it.
            replica.agenda.on_checkpoint_handled();
            return true;
        };
        if replica.is_writing {
            replica.wait(Doing::Saving);
            return false;
        }
        let writing = Writing {
            name: SliceName {
                step,
                attempt,
                rank,
            },
            slice: SliceFile {
                state: replica.state,
                rank,
                world,
                is_damaged: false,
            },
            due,
            copy_ranks: match keeping {
                StorageMode::SharedFolder => Vec::new(),
                StorageMode::Copies(keepers) => keepers.to_vec(),
            },
        };
        replica.agenda.on_checkpoint_handled();
        replica.is_writing = true;
        let transfer_us = self.plan.transfer_us;
        self.soon_in(transfer_us, process, Local::Wrote(Box::new(writing)));
        true
    }

    /// Whoever waited for the slice goes on.
    pub(crate) fn writer_is_idle(&mut self, process: u64) -> Checked {
        let replica = self.replica(process);
        replica.is_writing = false;
        match replica.doing {
            Doing::Saving => self.go_on(process),
            Doing::SavingLast => self.left(process),
            Doing::Starting
            | Doing::Loading
            | Doing::Idle
            | Doing::Connecting
            | Doing::Restoring
            | Doing::HandingOver
            | Doing::Meeting
            | Doing::Computing
            | Doing::Reducing
            | Doing::Evaluating
            | Doing::Stuck => Ok(()),
        }
    }
}
