//! Collects the distinct labels of a streamed split, each with the first sample that has it. These
//! examples stand in for all samples when labels are checked and mapped to classes.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::placeholder_name;
use crate::stream::sample_table::TableSample;

/// Gives each distinct label an index. For an image without a label file, its folder serves as the
/// label.
#[derive(Default)]
pub(super) struct DistinctLabels {
    by_label: HashMap<Box<[u8]>, usize>,
    by_folder: HashMap<Box<[u8]>, usize>,
    /// The indexes of the labels `0`, `1` and so on. They are placeholders for the labels of shards
    /// that are not read until training.
    pub(super) by_number: Vec<usize>,
    pub(super) examples: Vec<Example>,
}

/// The first sample with some label.
pub(crate) struct Example {
    /// The position of the sample's shard among all shards of the split.
    pub(crate) archive: u32,
    pub(crate) name: PathBuf,
    pub(crate) label: Option<String>,
}

impl DistinctLabels {
    /// Returns the index of `label`, which is empty for an image without a label file.
    pub(super) fn add(&mut self, archive: u32, name: &[u8], label: &[u8]) -> usize {
        if let Some(index) = self.find(name, label) {
            return index;
        }
        let index = self.examples.len();
        if label.is_empty() {
            self.by_folder.insert(folder_of(name).into(), index);
        } else {
            self.by_label.insert(label.into(), index);
        }
        self.examples.push(Example {
            archive,
            name: OsStr::from_bytes(name).into(),
            label: (!label.is_empty()).then(|| String::from_utf8_lossy(label).into_owned()),
        });
        index
    }

    pub(super) fn add_numbers_below(&mut self, archive: u32, classes: u32) {
        for number in self.by_number.len()..classes as usize {
            let name = placeholder_name(0);
            let index = self.add(archive, name.as_bytes(), number.to_string().as_bytes());
            self.by_number.push(index);
        }
    }

    pub(super) fn index_of(&self, sample: &TableSample<'_>) -> io::Result<usize> {
        let index = self.find(sample.name, sample.label);
        index.ok_or_else(|| {
            io::Error::other("the cached index of this dataset shard has changed on disk")
        })
    }

    fn find(&self, name: &[u8], label: &[u8]) -> Option<usize> {
        if label.is_empty() {
            return self.by_folder.get(folder_of(name)).copied();
        }
        self.by_label.get(label).copied()
    }
}

fn folder_of(name: &[u8]) -> &[u8] {
    let last_slash = name.iter().rposition(|byte| *byte == b'/');
    &name[..last_slash.map_or(0, |position| position + 1)]
}
