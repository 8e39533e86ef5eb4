//! A cell is the value of one input or target of one sample, as parsed from the dataset's labels.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use convoy_common::task::MISSING;

use super::boxes::BoundingBox;
use super::regions::Regions;

#[derive(Debug)]
pub enum Cell {
    Missing,
    Class(u32),
    /// Classes with a value of 1, 0 or [`MISSING`]. Unlisted classes are 0.
    Classes(Vec<(u32, f32)>),
    /// The path of a mask or image, relative to the sample list's folder.
    File(PathBuf),
    Boxes(Vec<BoundingBox>),
    Regions(Box<Regions>),
    /// Encoded characters or numbers, and the value that pads them to the field's length.
    Values {
        values: Vec<f32>,
        padding: f32,
    },
}

/// Turns `3.0` into `3`: pandas writes integers that way in a column with empty cells.
pub fn strip_zero_fraction(label: &str) -> &str {
    let digits = label.strip_suffix(".0");
    let digits = digits.filter(|digits| digits.parse::<u32>().is_ok());
    digits.unwrap_or(label)
}

impl Cell {
    pub(crate) fn class(&self) -> Option<u32> {
        if let Self::Class(class) = self {
            return Some(*class);
        }
        None
    }

    /// Empty for other kinds of cell.
    pub fn boxes(&self) -> &[BoundingBox] {
        if let Self::Boxes(objects) = self {
            return objects;
        }
        &[]
    }

    /// Merges in another row's cell for the same image. For single values, the first wins.
    pub(crate) fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::Classes(existing), Self::Classes(added)) => existing.extend(added),
            (Self::Boxes(existing), Self::Boxes(added)) => existing.extend(added),
            (Self::Regions(existing), Self::Regions(added)) => {
                existing.regions.extend(added.regions)
            }
            (existing @ Self::Missing, other) => *existing = other,
            _ => {}
        }
    }

    pub(crate) fn has_missing_values(&self) -> bool {
        match self {
            Self::Missing => true,
            Self::Classes(labels) => labels.iter().any(|(_, flag)| *flag == MISSING),
            Self::Values { values, .. } => values.iter().any(|value| value.is_nan()),
            Self::Class(_) | Self::File(_) | Self::Boxes(_) | Self::Regions(_) => false,
        }
    }

    pub(crate) fn for_each_label(&mut self, visit: &mut dyn FnMut(&mut u32)) {
        match self {
            Self::Class(label) => visit(label),
            Self::Classes(labels) => labels.iter_mut().for_each(|(label, _)| visit(label)),
            Self::Boxes(objects) => objects.iter_mut().for_each(|item| visit(&mut item.class)),
            Self::Regions(regions) => {
                let labels = regions.regions.iter_mut();
                labels
                    .filter_map(|item| item.class.as_mut())
                    .for_each(visit);
            }
            Self::Missing | Self::File(_) | Self::Values { .. } => {}
        }
    }

    pub(crate) fn hash(&self, hasher: &mut blake3::Hasher) {
        let numbers: Vec<f64> = match self {
            Self::Missing => vec![MISSING.into()],
            Self::Class(label) => vec![(*label).into()],
            Self::Classes(labels) => labels
                .iter()
                .flat_map(|(label, value)| [(*label).into(), (*value).into()])
                .collect(),
            Self::File(name) => name
                .as_os_str()
                .as_bytes()
                .iter()
                .map(|byte| (*byte).into())
                .collect(),
            Self::Boxes(objects) => objects
                .iter()
                .flat_map(|bounding_box| bounding_box.to_row(bounding_box.edges))
                .collect(),
            Self::Regions(regions) => return regions.hash(hasher),
            Self::Values { values, .. } => values.iter().map(|value| (*value).into()).collect(),
        };
        hasher.update(&(numbers.len() as u64).to_le_bytes());
        for number in numbers {
            hasher.update(&number.to_le_bytes());
        }
    }
}
