//! The paths of a spec as readers take them: downloaded, below their root, with archives as folders.

use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, HeldOutSplit, ImagesSpec, is_remote};
use convoy_common::task::Task;

use super::download;
use super::error::ImagesError;
use super::layouts::{self, Request};
use super::samples::SampleList;
use crate::batch::Split;
use crate::files::{self, Files};

pub(crate) struct Located {
    pub(crate) spec: ImagesSpec,
    pub(crate) files: Files,
    /// For each split.
    are_addresses: [bool; 3],
}

impl Located {
    pub(crate) fn new(spec: &ImagesSpec) -> Result<Self, ImagesError> {
        let reads_tar_itself = matches!(
            spec.layout,
            None | Some(DataLayout::Webdataset | DataLayout::Parquet)
        );
        let files = Files::current().with_archives(!reads_tar_itself);
        let files = files.strict(spec.layout.is_some());
        let paths = [
            Some(&spec.train),
            spec.test.as_ref(),
            spec.validation.as_ref(),
        ];
        let are_addresses = paths.map(|path| path.is_some_and(|path| is_remote(path)));
        let mut spec = spec.clone();
        for location in spec.locations_mut() {
            *location = local(location, &files)?;
        }
        if let Some(root) = spec.root.clone() {
            files.scope(|| check_root(&root))?;
            for member in spec.non_root_paths_mut() {
                *member = root.join(member.strip_prefix(".").unwrap_or(member));
                *member = member.components().collect();
            }
        }
        for member in spec.non_root_paths_mut() {
            files.scope(|| check_archive(member))?;
        }
        Ok(Self {
            spec,
            files,
            are_addresses,
        })
    }

    /// What other splits take of the samples that [`Self::read`] gives for this one.
    pub(crate) fn foreign_shares(&self, split: Split) -> Range<f64> {
        let held_out = [Some(self.spec.test_split()), self.spec.validation_split()];
        let shares = held_out.into_iter().flatten().map(|from| match from {
            HeldOutSplit::Share(share) if split == Split::Train => share,
            HeldOutSplit::Share(_) | HeldOutSplit::Files(_) => 0.0,
        });
        0.0..shares.sum()
    }

    /// The samples at the path of a split. A test split without one is its share of the training
    /// files; the training split has all of these.
    pub(crate) fn read(&self, split: Split, task: &Task) -> Result<SampleList, ImagesError> {
        if let (Split::Test, HeldOutSplit::Share(share)) = (split, self.spec.test_split()) {
            let mut list = self.read(Split::Train, task)?;
            let kept = list.files.in_shares(0.0..share);
            list.retain(&kept);
            return Ok(list);
        }
        let (spec, labels) = (&self.spec, &self.spec.labels);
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
        let request = Request {
            key,
            path: path.expect("only splits with a path are read"),
            images: spec.folders[index].images.as_deref(),
            labels: spec.folders[index].labels.as_deref(),
            subset: subset.as_deref(),
            spec,
            task,
            is_address: self.are_addresses[index],
        };
        self.files.scope(|| layouts::read(request))
    }
}

/// Downloads an address, unless a job's pinned list answers for it.
pub(crate) fn local(path: &Path, files: &Files) -> Result<PathBuf, ImagesError> {
    match is_remote(path) && files.is_disk() {
        true => download::for_command(path, files.progress()),
        false => Ok(path.to_path_buf()),
    }
}

fn check_root(root: &Path) -> Result<(), ImagesError> {
    check_archive(root)?;
    match files::exists(root) {
        true => Ok(()),
        false => Err(ImagesError::Missing {
            key: "data.root",
            path: root.to_path_buf(),
        }),
    }
}

pub(crate) fn check_archive(path: &Path) -> Result<(), ImagesError> {
    files::check_archive(path).map_err(|source| {
        let archive = Files::current().archive_around(path);
        ImagesError::Io {
            path: archive.map_or_else(|| path.to_path_buf(), |(archive, _)| archive),
            source,
        }
    })
}
