//! One input or target of one sample.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use convoy_common::task::MISSING;

use super::boxes::Object;
use super::regions::Regions;

#[derive(Debug)]
pub(crate) enum Cell {
    Missing,
    Class(u32),
    /// Each with 1, 0 or [`MISSING`]; all others have 0.
    Classes(Vec<(u32, f32)>),
    /// A mask or an image, from the folder of the list.
    File(PathBuf),
    Boxes(Vec<Object>),
    Regions(Box<Regions>),
    /// Characters or numbers, and what fills them up to their length.
    Values {
        values: Vec<f32>,
        padding: f32,
    },
}

/// pandas writes whole numbers as `3.0` in a column with empty cells.
pub(crate) fn whole(label: &str) -> &str {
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

    /// None of other kinds.
    pub(crate) fn boxes(&self) -> &[Object] {
        if let Self::Boxes(objects) = self {
            return objects;
        }
        &[]
    }

    /// Adds what another row says of the same image. Of single values the first counts.
    pub(crate) fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::Classes(own), Self::Classes(more)) => own.extend(more),
            (Self::Boxes(own), Self::Boxes(more)) => own.extend(more),
            (Self::Regions(own), Self::Regions(more)) => own.regions.extend(more.regions),
            (own @ Self::Missing, other) => *own = other,
            _ => {}
        }
    }

    pub(crate) fn has_gaps(&self) -> bool {
        match self {
            Self::Missing => true,
            Self::Classes(labels) => labels.iter().any(|(_, mark)| *mark == MISSING),
            Self::Values { values, .. } => values.iter().any(|value| value.is_nan()),
            Self::Class(_) | Self::File(_) | Self::Boxes(_) | Self::Regions(_) => false,
        }
    }

    pub(crate) fn each_label(&mut self, visit: &mut dyn FnMut(&mut u32)) {
        match self {
            Self::Class(label) => visit(label),
            Self::Classes(labels) => labels.iter_mut().for_each(|(label, _)| visit(label)),
            Self::Boxes(objects) => objects.iter_mut().for_each(|one| visit(&mut one.class)),
            Self::Regions(all) => {
                let labels = all.regions.iter_mut();
                labels.filter_map(|one| one.class.as_mut()).for_each(visit);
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
                .flat_map(|object| object.row(object.edges))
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
