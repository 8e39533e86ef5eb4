//! Heuristics on the names of files, folders and columns: which split a name refers to, and whether
//! it suggests labels.

use std::path::{Path, PathBuf};

use crate::images::lookup::file_name;

/// Words that mark a folder, file suffix or column as holding labels.
const LABEL_WORDS: [&str; 25] = [
    "seg",
    "segs",
    "segm",
    "segmentation",
    "segmentations",
    "segmented",
    "label",
    "labels",
    "lab",
    "gt",
    "gts",
    "groundtruth",
    "truth",
    "ann",
    "anns",
    "annots",
    "annotation",
    "annotations",
    "manual",
    "matte",
    "mattes",
    "trimap",
    "trimaps",
    "targets",
    "instances",
];
/// Suffixes that may directly follow a split's name, as in `trainset`.
const SPLIT_SUFFIXES: [&str; 8] = [
    "", "set", "data", "annot", "images", "labels", "list", "dataset",
];

/// The split that a file, folder or column value refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SplitRole {
    Train,
    /// Training and validation together.
    TrainVal,
    Validation,
    Test,
}

impl SplitRole {
    pub fn is_training(self) -> bool {
        matches!(self, Self::Train | Self::TrainVal)
    }

    pub fn from_word(word: &str) -> Option<Self> {
        let mut bases = SPLIT_SUFFIXES
            .iter()
            .filter_map(|suffix| word.strip_suffix(suffix));
        bases.find_map(|base| match base {
            "train" | "training" => Some(Self::Train),
            "trainval" => Some(Self::TrainVal),
            "val" | "valid" | "validation" | "validate" | "dev" | "eval" | "evaluation" => {
                Some(Self::Validation)
            }
            "test" | "testing" | "holdout" => Some(Self::Test),
            _ => None,
        })
    }

    /// Returns `None` if the name mentions no split, or conflicting splits.
    pub fn from_name(name: &str) -> Option<Self> {
        let mut roles = Vec::from_iter(
            split_words(name)
                .iter()
                .filter_map(|word| Self::from_word(word)),
        );
        roles.sort_unstable();
        roles.dedup();
        match roles[..] {
            [role] => Some(role),
            // A name may mention two splits, as `train_val` and `val_test` do.
            [Self::Train, Self::Validation] => Some(Self::TrainVal),
            [Self::Validation, Self::Test] => Some(Self::Test),
            _ => None,
        }
    }

    /// Uses the last path component that names a split.
    pub fn from_path(path: &Path) -> Option<Self> {
        let mut names = path.iter().rev();
        names.find_map(|name| Self::from_name(&name.to_string_lossy()))
    }
}

/// Splits a name into lowercase words: `obj_TrainData2` gives `obj`, `train` and `data`.
pub fn split_words(name: &str) -> Vec<String> {
    let (mut words, mut previous) = (Vec::<String>::new(), ' ');
    for ch in name.chars() {
        if ch.is_alphabetic() {
            if !previous.is_alphabetic() || (previous.is_lowercase() && ch.is_uppercase()) {
                words.push(String::new());
            }
            words
                .last_mut()
                .into_iter()
                .for_each(|word| word.extend(ch.to_lowercase()));
        }
        previous = ch;
    }
    words
}

pub fn has_label_word(name: &str) -> bool {
    let has_label_suffix = |word: &str| {
        ["mask", "masks", "annot"]
            .iter()
            .any(|end| word.ends_with(end))
    };
    split_words(name)
        .iter()
        .any(|word| LABEL_WORDS.contains(&&**word) || has_label_suffix(word))
}

/// Whether these folders are splits rather than classes, which may be called `train` or `test_tube`
/// too. There must be both a training and a held-out split. If fewer than half of the folders
/// mention a split, only one-word names count.
pub fn are_splits(folders: &[PathBuf]) -> bool {
    // For each folder that mentions a split: that split, and whether the name is one word.
    let roles = Vec::from_iter(folders.iter().filter_map(|folder| {
        let name = file_name(folder);
        Some((SplitRole::from_name(&name)?, split_words(&name).len() == 1))
    }));
    let needs_one_word = 2 * roles.len() < folders.len();
    let has_split = |is_training: bool| {
        roles.iter().any(|(role, is_one_word)| {
            role.is_training() == is_training && (*is_one_word || !needs_one_word)
        })
    };
    has_split(true) && has_split(false)
}

/// The deepest common ancestor of `folders`.
pub fn common_folder<'p>(folders: impl IntoIterator<Item = &'p Path>) -> PathBuf {
    let shared = |common: &'p Path, folder: &'p Path| {
        let mut ancestor = common.ancestors();
        ancestor
            .find(|ancestor| folder.starts_with(ancestor))
            .unwrap_or(Path::new(""))
    };
    folders
        .into_iter()
        .reduce(shared)
        .unwrap_or(Path::new(""))
        .to_path_buf()
}
