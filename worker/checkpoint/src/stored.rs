//! A checkpoint on disk, read once and verified.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use convoy_common::ids::Rank;

use crate::MODEL_PREFIX;
use crate::container::{self, Entry};
use crate::description;
use crate::digest::Digest;
use crate::error::CheckpointError;
use crate::manifest::Manifest;
use crate::slice::SliceIdentity;
use crate::spool::Spool;
use crate::tensor::TensorView;
use crate::verified::{check_slices, read_slices};
use crate::weights::weights_sha256;

/// A private copy of a checkpoint, verified.
pub struct StoredCheckpoint {
    folder: PathBuf,
    /// Each in the order of ranks.
    slices: Vec<Spool>,
    tensors: BTreeMap<String, Place>,
    description: BTreeMap<String, String>,
}

struct Place {
    slice: usize,
    /// Where it begins in the slice.
    begin: usize,
    entry: Entry,
}

impl StoredCheckpoint {
    /// Reads every slice in `folder`, once, and compares it with all that the manifest says of it; then the weights with theirs.
    /// What is read later comes from a copy, so that nobody can change it in between.
    ///
    /// # Errors
    /// As [`crate::verify`]; if a slice is no safetensors file, or of another job, step, attempt or rank than the manifest says; if two
    /// hold a tensor of the same name; if together they don't make the weights of the manifest.
    pub fn open(folder: &Path, manifest: &Manifest) -> Result<Self, CheckpointError> {
        Self::of(folder, manifest, read_slices(folder, manifest)?)
    }

    /// The same from slices that were fetched, in the order of ranks. `folder` is only for messages.
    ///
    /// # Errors
    /// As [`StoredCheckpoint::open`].
    pub fn fetched(
        folder: &Path,
        manifest: &Manifest,
        slices: Vec<impl Into<Spool>>,
    ) -> Result<Self, CheckpointError> {
        let slices = Vec::from_iter(slices.into_iter().map(Into::into));
        check_slices(folder, manifest, &slices)?;
        Self::of(folder, manifest, slices)
    }

    fn of(folder: &Path, manifest: &Manifest, slices: Vec<Spool>) -> Result<Self, CheckpointError> {
        let (mut tensors, mut description) = (BTreeMap::new(), BTreeMap::new());
        for (index, (slice, record)) in slices.iter().zip(&manifest.slices).enumerate() {
            let (path, bytes) = (folder.join(&record.file), slice.bytes());
            let header = container::read_header(&mut &*bytes, bytes.len() as u64, &path)?;
            check_identity(&path, &header.metadata, &identity(manifest, record.rank))?;
            description.extend(description::of(&header.metadata));
            for entry in header.entries {
                let name = entry.name.clone();
                // Within the file, whose length the header fits.
                let begin = (header.length + entry.begin) as usize;
                let place = Place {
                    slice: index,
                    begin,
                    entry,
                };
                if tensors.insert(name.clone(), place).is_some() {
                    return Err(CheckpointError::DuplicateTensor { name });
                }
            }
        }
        let stored = Self {
            folder: folder.to_path_buf(),
            slices,
            tensors,
            description,
        };
        stored.check_weights(manifest)?;
        Ok(stored)
    }

    /// The checkpoint's folder.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// What of its metadata belongs to every file with its model.
    pub(crate) fn description(&self) -> &BTreeMap<String, String> {
        &self.description
    }

    /// Names that start with `prefix`, ascending.
    pub fn names<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.tensors
            .keys()
            .map(String::as_str)
            .filter(move |name| name.starts_with(prefix))
    }

    /// One tensor.
    ///
    /// # Errors
    /// If there is none of that name.
    pub fn tensor(&self, name: &str) -> Result<TensorView<'_>, CheckpointError> {
        let missing = || CheckpointError::NoTensor {
            folder: self.folder.clone(),
            name: name.to_owned(),
        };
        Ok(self.view(self.tensors.get(name).ok_or_else(missing)?))
    }

    /// All tensors whose names start with `prefix`, in the order of names.
    pub fn tensors<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = TensorView<'a>> {
        let named = self.tensors.iter();
        let wanted = named.filter(move |(name, _)| name.starts_with(prefix));
        wanted.map(|(_, place)| self.view(place))
    }

    fn view<'a>(&'a self, place: &'a Place) -> TensorView<'a> {
        let Entry {
            name,
            dtype,
            shape,
            begin,
            end,
        } = &place.entry;
        let length = (end - begin) as usize;
        TensorView {
            name,
            dtype: *dtype,
            shape,
            bytes: &self.slices[place.slice].bytes()[place.begin..place.begin + length],
        }
    }

    fn check_weights(&self, manifest: &Manifest) -> Result<(), CheckpointError> {
        let model = self.tensors(MODEL_PREFIX).map(|tensor| TensorView {
            name: tensor
                .name
                .strip_prefix(MODEL_PREFIX)
                .unwrap_or(tensor.name),
            ..tensor
        });
        let found = Digest(weights_sha256(model));
        if found == manifest.weights_sha256 {
            return Ok(());
        }
        Err(CheckpointError::WeightsDigest {
            folder: self.folder.clone(),
            found,
            expected: manifest.weights_sha256,
        })
    }
}

/// Whose slice the manifest says that of `rank` is.
fn identity(manifest: &Manifest, rank: Rank) -> SliceIdentity {
    SliceIdentity {
        job: manifest.job.clone(),
        step: manifest.step,
        epoch: manifest.epoch,
        generation: manifest.generation,
        attempt: manifest.attempt,
        rank,
        world: u32::try_from(manifest.slices.len()).unwrap_or(u32::MAX),
    }
}

fn check_identity(
    path: &Path,
    found: &BTreeMap<String, String>,
    expected: &SliceIdentity,
) -> Result<(), CheckpointError> {
    let (found, expected) = (SliceIdentity::described(found), expected.to_string());
    if found == expected {
        return Ok(());
    }
    Err(CheckpointError::SliceIdentity {
        path: path.to_path_buf(),
        found,
        expected,
    })
}
