//! Simulated checkpoint storage: write-once slices and manifests. Either all nodes share a folder,
//! or each has its own disk, which survives agent and machine crashes.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, Rank, StepIndex};
use convoy_common::order::hash_u64;
use convoy_proto::v1;
use convoy_wire as common_wire;

use super::plan::{Mutation, Plan};
use super::toy::{ToyState, digest};

/// One rank's part of a checkpoint. In the model it contains the whole state, so any slice
/// identifies the checkpoint's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SliceFile {
    pub(crate) state: ToyState,
    pub(crate) rank: Rank,
    pub(crate) world_size: u32,
    pub(crate) is_damaged: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceName {
    pub(crate) step: StepIndex,
    pub(crate) attempt: Attempt,
    pub(crate) rank: Rank,
}

#[derive(Debug)]
pub(crate) struct Storage {
    /// Indexed by node. A shared folder is a single disk.
    disks: Vec<Disk>,
    mutation: Option<Mutation>,
    /// `(node, file)` of the slices lost with a wiped disk.
    pub(crate) wiped: BTreeSet<(u64, String)>,
    /// Whether corruption was injected into any slice.
    pub(crate) is_damaged: bool,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    slices: BTreeMap<String, SliceFile>,
    /// Keyed by checkpoint step.
    manifests: BTreeMap<u64, v1::Manifest>,
}

/// `(generation, attempt)`. Of two checkpoints at the same step, the later version wins.
type CheckpointVersion = (u64, Attempt);

impl SliceFile {
    pub(crate) fn hash(self) -> [u8; 32] {
        let salt = hash_u64(u64::from(self.rank.0) << 32 | u64::from(self.world_size));
        let state = self.state.digest();
        let state = state
            .iter()
            .fold(salt, |sum, byte| hash_u64(sum ^ u64::from(*byte)));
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

    /// Writes a slice and returns its file name, or `None` if that file already exists.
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

    /// Whether the node has a slice that was written with this hash, ignoring later corruption.
    pub(crate) fn holds(&self, node: u64, file: &str, hash: &[u8]) -> bool {
        let stored = self.disk(node).slices.get(file);
        stored.is_some_and(|stored| stored.hash() == hash)
    }

    /// Writes a manifest. Returns false if a newer one exists for the same step.
    pub(crate) fn write_manifest(&mut self, node: u64, manifest: v1::Manifest) -> bool {
        let manifests = &mut self.disk_mut(node).manifests;
        let stored = manifests.get(&manifest.step);
        let may_replace = stored.is_none_or(|stored| version(stored) <= version(&manifest));
        if may_replace {
            manifests.insert(manifest.step, manifest);
        }
        may_replace
    }

    /// The node's manifest with exactly this step, generation and attempt.
    pub(crate) fn find_manifest(
        &self,
        node: u64,
        checkpoint: &v1::KeptCheckpoint,
    ) -> Option<&v1::Manifest> {
        let stored = self.disk(node).manifests.get(&checkpoint.step);
        let expected = (checkpoint.generation, attempt(checkpoint.attempt.as_ref()));
        stored.filter(|stored| version(stored) == expected)
    }

    /// Reads a checkpoint's state, if every slice exists and matches the manifest.
    pub(crate) fn read(&self, node: u64, manifest: &v1::Manifest) -> Option<ToyState> {
        let mut state = None;
        let skips_verification = self.mutation == Some(Mutation::DamagedSlicesAreRead);
        for slice in &manifest.slices {
            let stored = self.disk(node).slices.get(&slice.file)?;
            if stored.is_damaged && skips_verification {
                return Some(ToyState {
                    weights: stored.state.weights ^ 1,
                    ..stored.state
                });
            }
            if stored.is_damaged || stored.hash().as_slice() != slice.blake3 {
                return None;
            }
            state = Some(stored.state);
        }
        state
    }

    /// Copies an intact checkpoint between nodes. Returns whether it succeeded.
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
        let is_same = |stored: &v1::Manifest| version(stored) == version(manifest);
        if manifests.get(&manifest.step).is_some_and(is_same) {
            manifests.remove(&manifest.step);
        }
        for slice in &manifest.slices {
            slices.remove(&slice.file);
        }
    }

    /// Deletes a checkpoint by attempt, since the node may lack its manifest. Returns whether any
    /// slice was deleted.
    pub(crate) fn delete_attempt(&mut self, node: u64, checkpoint: &v1::KeptCheckpoint) -> bool {
        let attempt = attempt(checkpoint.attempt.as_ref());
        let prefix = format!("step-{}/attempt-{attempt}-", checkpoint.step);
        let has_manifest = self.find_manifest(node, checkpoint).is_some();
        let Disk { slices, manifests } = self.disk_mut(node);
        if has_manifest {
            manifests.remove(&checkpoint.step);
        }
        let before = slices.len();
        slices.retain(|file, _| !file.starts_with(&prefix));
        slices.len() < before
    }

    pub(crate) fn wipe(&mut self, node: u64) {
        let files = std::mem::take(self.disk_mut(node)).slices.into_keys();
        self.wiped.extend(files.map(|file| (node, file)));
    }

    /// Corrupts the slice at `index`, counting from the last.
    pub(crate) fn damage(&mut self, index: usize) -> bool {
        let disks = self.disks.iter_mut().rev();
        let mut newest_first = disks.flat_map(|disk| disk.slices.values_mut().rev());
        let stored = newest_first.nth(index);
        let exists = stored.map(|slice| slice.is_damaged = true).is_some();
        self.is_damaged |= exists;
        exists
    }

    pub(crate) fn len(&self) -> usize {
        self.disks.iter().map(|disk| disk.slices.len()).sum()
    }

    /// The nodes that have all slices intact. They need no manifest, since the coordinators know
    /// its contents.
    pub(crate) fn nodes_with_slices(
        &self,
        generation: u64,
        step: u64,
    ) -> impl Iterator<Item = u64> {
        let stored = self.disks.iter().find_map(|disk| {
            let stored = disk.manifests.get(&step);
            stored.filter(|stored| stored.generation == generation)
        });
        let nodes = (0..).zip(&self.disks).map(|(node, _)| node);
        nodes.filter(move |node| stored.is_some_and(|stored| self.read(*node, stored).is_some()))
    }

    /// The nodes that have the manifest and all slices intact.
    pub(crate) fn holders(&self, generation: u64, step: u64) -> impl Iterator<Item = u64> {
        let disks = (0..).zip(&self.disks);
        let complete = disks.filter(move |(node, disk)| {
            let stored = disk.manifests.get(&step);
            let stored = stored.filter(|stored| stored.generation == generation);
            stored.is_some_and(|stored| self.read(*node, stored).is_some())
        });
        complete.map(|(node, _)| node)
    }
}

fn version(manifest: &v1::Manifest) -> CheckpointVersion {
    (manifest.generation, attempt(manifest.attempt.as_ref()))
}

fn attempt(wire: Option<&v1::Attempt>) -> Attempt {
    common_wire::parse_attempt(wire).expect("coordinators name attempts")
}
