//! Where checkpoints lie: slices that are created once and never replaced, and manifests. All nodes share a folder, or each has a disk of
//! its own, which outlives agents and machines.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, Rank, StepIndex};
use convoy_common::order::hash_u64;
use convoy_proto::v1;
use convoy_wire as words;

use super::plan::{Mutation, Plan};
use super::toy::{State, digest};

/// A rank's part of a checkpoint. It names all of the state, so that any one is enough to know what the whole must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SliceFile {
    pub(crate) state: State,
    pub(crate) rank: Rank,
    pub(crate) world: u32,
    pub(crate) is_damaged: bool,
}

/// Whose slice of what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceName {
    pub(crate) step: StepIndex,
    pub(crate) attempt: Attempt,
    pub(crate) rank: Rank,
}

#[derive(Debug)]
pub(crate) struct Storage {
    /// By node; the first one has what all share.
    disks: Vec<Disk>,
    mutation: Option<Mutation>,
    /// Nodes and files of the slices that went with a disk.
    pub(crate) wiped: BTreeSet<(u64, String)>,
    /// Whether a slice was damaged on purpose.
    pub(crate) is_damaged: bool,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    slices: BTreeMap<String, SliceFile>,
    /// By the steps of their checkpoints.
    manifests: BTreeMap<u64, v1::Manifest>,
}

/// The generation and attempt of a checkpoint: of two of one step the later one counts.
type Origin = (u64, Attempt);

impl SliceFile {
    pub(crate) fn hash(self) -> [u8; 32] {
        let place = hash_u64(u64::from(self.rank.0) << 32 | u64::from(self.world));
        let state = self.state.digest();
        let state = state
            .iter()
            .fold(place, |sum, byte| hash_u64(sum ^ u64::from(*byte)));
        digest(state)
    }
}

impl Storage {
    pub(crate) fn new(plan: &Plan) -> Self {
        let disks = if plan.has_own_disks { plan.nodes } else { 1 };
        Self {
            disks: vec![Disk::default(); disks as usize],
            mutation: plan.mutation,
            wiped: BTreeSet::new(),
            is_damaged: false,
        }
    }

    fn disk(&self, node: u64) -> &Disk {
        self.disks.get(node as usize).unwrap_or(&self.disks[0])
    }

    fn disk_mut(&mut self, node: u64) -> &mut Disk {
        let last = self.disks.len() - 1;
        &mut self.disks[last.min(node as usize)]
    }

    /// Writes a slice and says how its file is called; none if there is one of that name.
    pub(crate) fn create(
        &mut self,
        node: u64,
        name: SliceName,
        slice: SliceFile,
    ) -> Option<String> {
        let SliceName {
            step,
            attempt,
            rank,
        } = name;
        let replaces = self.mutation == Some(Mutation::SlicesAreReplaced);
        let file = if replaces {
            format!("step-{step}/rank-{rank}")
        } else {
            format!("step-{step}/attempt-{attempt}-rank-{rank}")
        };
        let slices = &mut self.disk_mut(node).slices;
        if slices.contains_key(&file) && !replaces {
            return None;
        }
        slices.insert(file.clone(), slice);
        Some(file)
    }

    /// Whether a slice is there as it was written, whatever became of its bytes since.
    pub(crate) fn holds(&self, node: u64, file: &str, hash: &[u8]) -> bool {
        let found = self.disk(node).slices.get(file);
        found.is_some_and(|found| found.hash() == hash)
    }

    /// Makes a checkpoint of its slices; says whether none that is newer was in its place.
    pub(crate) fn write_manifest(&mut self, node: u64, manifest: v1::Manifest) -> bool {
        let manifests = &mut self.disk_mut(node).manifests;
        let found = manifests.get(&manifest.step);
        let may_replace = found.is_none_or(|found| origin(found) <= origin(&manifest));
        if may_replace {
            manifests.insert(manifest.step, manifest);
        }
        may_replace
    }

    /// The manifest of this very checkpoint.
    pub(crate) fn found(&self, node: u64, which: &v1::KeptCheckpoint) -> Option<&v1::Manifest> {
        let found = self.disk(node).manifests.get(&which.step);
        let wanted = (which.generation, attempt(which.attempt.as_ref()));
        found.filter(|found| origin(found) == wanted)
    }

    /// The state of a checkpoint, if every slice is there and what the manifest says.
    pub(crate) fn read(&self, node: u64, manifest: &v1::Manifest) -> Option<State> {
        let mut state = None;
        let trusts = self.mutation == Some(Mutation::DamagedSlicesAreRead);
        for slice in &manifest.slices {
            let found = self.disk(node).slices.get(&slice.file)?;
            if found.is_damaged && trusts {
                return Some(State {
                    weights: found.state.weights ^ 1,
                    ..found.state
                });
            }
            if found.is_damaged || found.hash().as_slice() != slice.blake3 {
                return None;
            }
            state = Some(found.state);
        }
        state
    }

    /// Copies a checkpoint that is whole from one node to another.
    pub(crate) fn copy(&mut self, manifest: v1::Manifest, from: u64, to: u64) -> bool {
        if self.read(from, &manifest).is_none() {
            return false;
        }
        for slice in &manifest.slices {
            let copied = self.disk(from).slices.get(&slice.file).copied();
            let slices = &mut self.disk_mut(to).slices;
            if let Some(copied) = copied {
                slices.insert(slice.file.clone(), copied);
            }
        }
        self.read(to, &manifest).is_some() && self.write_manifest(to, manifest)
    }

    pub(crate) fn delete(&mut self, node: u64, manifest: &v1::Manifest) {
        let Disk { slices, manifests } = self.disk_mut(node);
        let is_it = |found: &v1::Manifest| origin(found) == origin(manifest);
        if manifests.get(&manifest.step).is_some_and(is_it) {
            manifests.remove(&manifest.step);
        }
        for slice in &manifest.slices {
            slices.remove(&slice.file);
        }
    }

    /// Deletes a checkpoint by its attempt, as it may have no manifest here. Says whether there was something.
    pub(crate) fn delete_attempt(&mut self, node: u64, which: &v1::KeptCheckpoint) -> bool {
        let attempt = attempt(which.attempt.as_ref());
        let own = format!("step-{}/attempt-{attempt}-", which.step);
        let has_manifest = self.found(node, which).is_some();
        let Disk { slices, manifests } = self.disk_mut(node);
        if has_manifest {
            manifests.remove(&which.step);
        }
        let before = slices.len();
        slices.retain(|file, _| !file.starts_with(&own));
        slices.len() < before
    }

    pub(crate) fn wipe(&mut self, node: u64) {
        let files = std::mem::take(self.disk_mut(node)).slices.into_keys();
        self.wiped.extend(files.map(|file| (node, file)));
    }

    /// Damages one of the slices, the newest for 0.
    pub(crate) fn damage(&mut self, which: usize) -> bool {
        let disks = self.disks.iter_mut().rev();
        let mut newest_first = disks.flat_map(|disk| disk.slices.values_mut().rev());
        let found = newest_first.nth(which);
        let is_there = found.map(|slice| slice.is_damaged = true).is_some();
        self.is_damaged |= is_there;
        is_there
    }

    pub(crate) fn len(&self) -> usize {
        self.disks.iter().map(|disk| disk.slices.len()).sum()
    }

    /// The nodes that have all slices of this checkpoint: what its manifest says is known to the coordinators as well.
    pub(crate) fn readers(&self, generation: u64, step: u64) -> impl Iterator<Item = u64> {
        let found = self.disks.iter().find_map(|disk| {
            let found = disk.manifests.get(&step);
            found.filter(|found| found.generation == generation)
        });
        let nodes = (0..).zip(&self.disks).map(|(node, _)| node);
        nodes.filter(move |node| found.is_some_and(|found| self.read(*node, found).is_some()))
    }

    /// The nodes that have all of this checkpoint, with its manifest.
    pub(crate) fn keepers(&self, generation: u64, step: u64) -> impl Iterator<Item = u64> {
        let disks = (0..).zip(&self.disks);
        let whole = disks.filter(move |(node, disk)| {
            let found = disk.manifests.get(&step);
            let found = found.filter(|found| found.generation == generation);
            found.is_some_and(|found| self.read(*node, found).is_some())
        });
        whole.map(|(node, _)| node)
    }
}

fn origin(manifest: &v1::Manifest) -> Origin {
    (manifest.generation, attempt(manifest.attempt.as_ref()))
}

fn attempt(wire: Option<&v1::Attempt>) -> Attempt {
    words::parse_attempt(wire).expect("coordinators name attempts")
}
