//! Whether the members of a group have one folder for checkpoints, found out among themselves.
//!
//! Everyone tells the others which folder it has: on one machine that is enough. Folders of several machines may still be one, on a file
//! server: then rank 0 leaves a file in its own, and everyone looks for it. What came of that is remembered, so that a group that forms
//! anew touches no disk as long as one member was there before.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use convoy_checkpoint::probe::{Probe, ProbeResult, StorageMode, choose_storage_mode, read_probe};
use convoy_collective::{
    Collective, CollectiveError, HostBuffer, OpTag, ReadyEvent, ReduceOp, SharedBuffer,
};
use convoy_common::ids::{Attempt, JobId, Rank};

/// The phase of the tags; see `super::handover`.
const PHASE: u8 = 253;

/// A file system over a network may show a new file late: so often everyone looks, until all have seen it.
const LOOKS: u32 = 10;
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(50);

/// What members say about a folder: that it is the one in which the file was left, or that it is not.
const SEES: i64 = 1;
const SEES_NOT: i64 = 2;

/// The folder for checkpoints, and what is known about those of others.
#[derive(Clone, Debug)]
pub(super) struct Folders {
    root: PathBuf,
    job: JobId,
    /// Names the own folder, once it was looked at.
    name: Option<i64>,
    /// By the name of a folder, whether it is the one in which the newest file was left.
    known: BTreeMap<i64, bool>,
}

/// The folders of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// How the group keeps its checkpoints.
    pub(super) keeping: StorageMode,
    /// The name of each rank's folder; empty if all have the same.
    names: Vec<i64>,
}

impl Found {
    const ONE: Self = Self {
        keeping: StorageMode::SharedFolder,
        names: Vec::new(),
    };

    /// Who may find a checkpoint in its folder where `first` does not, in turn.
    pub(super) fn readers(&self, first: Rank) -> Vec<Rank> {
        self.keeping.readers(first, &self.names)
    }
}

impl Folders {
    pub(super) fn new(root: PathBuf, job: JobId) -> Self {
        Self {
            root,
            job,
            name: None,
            known: BTreeMap::new(),
        }
    }

    /// How the members of this group keep their checkpoints. All of them ask at the same time.
    ///
    /// # Errors
    /// If the group breaks. What can't be read or written is no folder that others see.
    pub(super) fn find_out(
        &mut self,
        group: &dyn Collective,
        attempt: Attempt,
    ) -> Result<Found, CollectiveError> {
        let mut talk = Talk::about(Topic::Folders, group);
        if group.world() == 1 {
            return Ok(Found::ONE);
        }
        let names = talk.each(self.own_name(group.rank()))?;
        if names.iter().all(|name| *name == names[0]) {
            return Ok(Found::ONE);
        }
        let own = self.recall(&names);
        let mut said = talk.all(own.clone())?;
        // Someone was there when all of these folders were looked at; else nobody knows of all.
        if said.contains(&0) || !said.contains(&SEES) {
            said = self.leave_and_look(&mut talk, attempt)?;
        }
        if own != said {
            let sees = said.iter().map(|said| *said == SEES);
            self.known = names.iter().copied().zip(sees).collect();
        }
        let sees: Vec<bool> = said.iter().map(|said| *said == SEES).collect();
        let keeping = choose_storage_mode(&sees);
        if let (StorageMode::Copies([first, second]), Rank(0)) = (keeping, group.rank()) {
            let folder = self.root.display();
            tracing::info!(
                %folder,
                "checkpoints.folder is not one folder for all members: ranks {first} and {second} keep a whole copy of each checkpoint"
            );
        }
        Ok(Found { keeping, names })
    }

    /// Names the own folder; asks its file system only once, as that may not answer just when someone is lost. Never 0.
    fn own_name(&mut self, rank: Rank) -> i64 {
        self.name = self.name.or_else(|| folder_name(&self.root));
        // Nobody else has one that can't be looked at.
        self.name.unwrap_or(i64::from(rank.0) + 1)
    }

    /// What this member knows about these folders, if it knows all of them.
    fn recall(&self, names: &[i64]) -> Vec<i64> {
        let said = |name: &i64| {
            let sees = self.known.get(name)?;
            Some(if *sees { SEES } else { SEES_NOT })
        };
        let known: Option<Vec<i64>> = names.iter().map(said).collect();
        known.unwrap_or_else(|| vec![0; names.len()])
    }

    /// Rank 0 leaves a file, and everyone looks for it.
    fn leave_and_look(
        &self,
        talk: &mut Talk<'_>,
        attempt: Attempt,
    ) -> Result<Vec<i64>, CollectiveError> {
        let leaves = talk.group.rank() == Rank(0);
        let left = leaves.then(|| Left::below(&self.root, &self.job, attempt));
        let left = left.flatten();
        let number = talk.each(left.as_ref().map_or(0, |left| left.number()))?[0];
        let sees = || {
            let found = read_probe(&self.root, &self.job, attempt);
            let is_it =
                matches!(found, Ok(ProbeResult::Nonce(found)) if found.cast_signed() == number);
            leaves || (number != 0 && is_it)
        };
        let mut said = talk.each(i64::from(sees()))?;
        for _ in 1..LOOKS {
            if number == 0 || said.iter().all(|sees| *sees == SEES) {
                break;
            }
            std::thread::sleep(PAUSE);
            said = talk.each(i64::from(sees()))?;
        }
        let answer = |sees: i64| if sees == SEES { SEES } else { SEES_NOT };
        Ok(said.into_iter().map(answer).collect())
    }
}

/// Names a folder, which is made if it's missing: the same for every process of one machine that has the same. None
/// if it can't be looked at.
fn folder_name(root: &Path) -> Option<i64> {
    let made = fs::create_dir_all(root).and_then(|()| fs::metadata(root));
    let machine = fs::read("/proc/sys/kernel/random/boot_id");
    match (made, machine) {
        (Ok(folder), Ok(machine)) => {
            let mut hasher = DefaultHasher::new();
            (machine, folder.dev(), folder.ino()).hash(&mut hasher);
            Some((hasher.finish() >> 1).cast_signed().max(1))
        }
        (made, machine) => {
            // To write a checkpoint will fail with the reason.
            let error = made.err().or(machine.err()).map(|error| error.to_string());
            tracing::warn!(folder = %root.display(), error, "checkpoints.folder can't be looked at");
            None
        }
    }
}

/// The file that rank 0 left; it goes with this.
struct Left<'f> {
    probe: Probe,
    root: &'f Path,
}

impl<'f> Left<'f> {
    /// None, with a line in the log, if it can't be written.
    fn below(root: &'f Path, job: &JobId, attempt: Attempt) -> Option<Self> {
        let drawn = RandomState::new().hash_one(attempt);
        let probe = Probe {
            job: job.clone(),
            attempt,
            nonce: (drawn >> 1).max(1),
        };
        match probe.write(root) {
            Ok(()) => Some(Self { probe, root }),
            Err(error) => {
                tracing::warn!(%error, "nobody can tell whether checkpoints.folder is one folder for all");
                None
            }
        }
    }

    fn number(&self) -> i64 {
        self.probe.nonce.cast_signed()
    }
}

impl Drop for Left<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.probe.remove(self.root) {
            tracing::warn!(%error, "a file stays in checkpoints.folder");
        }
    }
}

/// What members talk about. Each topic has rounds of its own, so that nobody is taken to speak of another.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    Folders,
    Clocks,
    Checkpoint,
    Benchmark,
}

/// Members that tell each other numbers, in rounds.
pub(super) struct Talk<'g> {
    group: &'g dyn Collective,
    round: u32,
}

impl<'g> Talk<'g> {
    pub(super) fn about(topic: Topic, group: &'g dyn Collective) -> Self {
        let round = (topic as u32) << 16;
        Self { group, round }
    }

    /// What each member says, by rank; never less than 0.
    pub(super) fn each(&mut self, own: i64) -> Result<Vec<i64>, CollectiveError> {
        let mut said = vec![0; self.group.world() as usize];
        said[self.group.rank().0 as usize] = own;
        self.all(said)
    }

    /// The largest number that anyone says, of each.
    pub(super) fn all(&mut self, said: Vec<i64>) -> Result<Vec<i64>, CollectiveError> {
        let tag = OpTag {
            generation: 0,
            step: 0,
            phase: PHASE,
            bucket: self.round,
        };
        self.round += 1;
        let buffer = Arc::new(HostBuffer::new(said));
        let lent = Arc::clone(&buffer) as Arc<dyn SharedBuffer>;
        let ticket = self
            .group
            .submit(lent, ReduceOp::Max, tag, ReadyEvent::Immediate)?;
        self.group.wait(ticket)?;
        Ok(buffer.values().to_vec())
    }
}

#[cfg(test)]
mod tests;
