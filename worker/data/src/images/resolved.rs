//! Resolves the paths of a spec for the dataset readers: downloads remote data, prepends
//! `data.root`, and treats archives as folders.

use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, HeldOutSplit, ImagesSpec, is_remote};
use convoy_common::task::Task;
use convoy_inputs::{Store, entry_name};
use convoy_stores::Environment;

use super::download;
use super::error::ImagesError;
use super::layouts::{self, SplitRequest};
use super::samples::SampleList;
use crate::batch::Split;
use crate::files::Files;
use crate::stream::IndexOptions;

/// A spec whose paths can be read through `files`.
pub struct ResolvedSpec {
    pub spec: ImagesSpec,
    pub files: Files,
    /// Whether the train, test and validation paths were URLs.
    is_split_remote: [bool; 3],
}

impl ResolvedSpec {
    pub fn new(source: &Files, spec: &ImagesSpec) -> Result<Self, ImagesError> {
        let mut spec = spec.clone();
        let source = &with_streaming(source, &spec, Path::new(""))?;
        // These readers scan tar archives themselves. For all others, an archive acts as a folder.
        let reads_tar_itself = matches!(
            spec.layout,
            None | Some(DataLayout::Webdataset | DataLayout::Parquet)
        );
        let files = source.clone().with_archives(!reads_tar_itself);
        let files = files.strict(spec.layout.is_some());
        let paths = [
            Some(&spec.train),
            spec.test.as_ref(),
            spec.validation.as_ref(),
        ];
        let is_split_remote = paths.map(|path| path.is_some_and(|path| is_remote(path)));
        for location in spec.locations_mut() {
            *location = ensure_local(source, location)?;
        }
        if let Some(root) = spec.root.clone() {
            files.check_archive(&root)?;
            if !files.exists(&root) {
                return Err(ImagesError::missing("data.root", &root));
            }
            for spec_path in spec.non_root_paths_mut() {
                *spec_path = root.join(spec_path.strip_prefix(".").unwrap_or(spec_path));
                *spec_path = spec_path.components().collect();
                if files.is_streamed() {
                    // `components` has collapsed the `//` of the URL. Restore it, since messages
                    // show this path.
                    *spec_path = spec_path.to_string_lossy().replacen(":/", "://", 1).into();
                }
            }
        }
        for spec_path in spec.non_root_paths_mut() {
            files.check_archive(spec_path)?;
        }
        Ok(Self {
            spec,
            files,
            is_split_remote,
        })
    }

    /// Like `new`, for a CLI command that reads only `split`. If the data is streamed, the shards
    /// of other splits are not scanned.
    pub(crate) fn for_split(spec: &ImagesSpec, split: Split) -> Result<Self, ImagesError> {
        let path = match split {
            Split::Train => None,
            Split::Test => spec.test.as_ref(),
            Split::Validation => spec.validation.as_ref(),
        };
        let path = spec
            .root
            .clone()
            .unwrap_or_default()
            .join(path.unwrap_or(&spec.train));
        Self::new(&with_streaming(&Files::default(), spec, &path)?, spec)
    }

    /// Which of the samples that [`Self::read`] returns for `split` are held out for other splits,
    /// as a range of fractions from 0. It is empty except for the training split.
    pub(crate) fn held_out_shares(&self, split: Split) -> Range<f64> {
        let held_out = [Some(self.spec.test_split()), self.spec.validation_split()];
        let shares = held_out.into_iter().flatten().map(|origin| match origin {
            HeldOutSplit::Share(share) if split == Split::Train => share,
            HeldOutSplit::Share(_) | HeldOutSplit::Files(_) => 0.0,
        });
        0.0..shares.sum()
    }

    /// Reads the samples of a split. A test split without a path is a share of the training files.
    /// The training split still includes such held-out samples.
    pub fn read(&self, split: Split, task: &Task) -> Result<SampleList, ImagesError> {
        if let (Split::Test, HeldOutSplit::Share(share)) = (split, self.spec.test_split()) {
            let mut list = self.read(Split::Train, task)?;
            let keep = list.images.in_shares(0.0..share);
            list.retain(&keep);
            return Ok(list);
        }
        let (spec, labels) = (&self.spec, &self.spec.labels);
        // `index` is the split's position in `spec.folders` and `is_split_remote`.
        let (key, index, path, subset) = match split {
            Split::Train => ("data.train", 0, Some(&spec.train), &labels.train_subset),
            Split::Test => ("data.test", 1, spec.test.as_ref(), &labels.test_subset),
            Split::Validation => (
                "data.validation",
                2,
                spec.validation.as_ref(),
                &labels.validation_subset,
            ),
        };
        layouts::read(SplitRequest {
            files: &self.files,
            key,
            path: path.expect("only splits with a path are read"),
            images: spec.folders[index].images.as_deref(),
            labels: spec.folders[index].labels.as_deref(),
            subset: subset.as_deref(),
            spec,
            task,
            is_url: self.is_split_remote[index],
        })
    }
}

/// Returns `source` with streaming set up, if `spec` streams its data and `source` still reads from
/// disk. Only shards whose names start like `pattern` are scanned, and all their labels are
/// indexed.
fn with_streaming(source: &Files, spec: &ImagesSpec, pattern: &Path) -> Result<Files, ImagesError> {
    let Some(sizes) = spec.streaming().filter(|_| source.is_disk()) else {
        return Ok(source.clone());
    };
    // All paths of the spec. They are taken out of a clone, since the accessor is mutable.
    let addresses = Vec::from_iter(spec.clone().locations_mut().into_iter().map(std::mem::take));
    let name = entry_name(&Files::streamed_path(pattern)).into_iter();
    let options = IndexOptions {
        needs_all_labels: true,
        scanned_prefix: name.take_while(|byte| !b"*{%".contains(byte)).collect(),
        ..IndexOptions::default()
    };
    source.streaming(
        &addresses,
        sizes,
        &options,
        &Environment::from_process(),
        &Store::for_user(),
    )
}

/// Downloads `path` if it is a URL, unless reads are served from a job's pinned file list.
pub fn ensure_local(files: &Files, path: &Path) -> Result<PathBuf, ImagesError> {
    match is_remote(path) {
        true if files.is_disk() => download::for_command(files, path),
        true if files.is_streamed() => Ok(Files::streamed_path(path)),
        true | false => Ok(path.to_path_buf()),
    }
}
