//! What the names of files and folders say about them.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::images::lookup::{file_name, stem};

/// Mark a folder, a suffix or a column as one of labels.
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
/// May follow the word of a split without a gap, as in `trainset`.
const SPLIT_TAILS: [&str; 8] = [
    "", "set", "data", "annot", "images", "labels", "list", "dataset",
];

/// Which split something is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Train,
    /// Training and validation together.
    TrainVal,
    Validation,
    Test,
}

impl Role {
    pub(crate) fn is_training(self) -> bool {
        matches!(self, Self::Train | Self::TrainVal)
    }

    fn from_word(word: &str) -> Option<Self> {
        let mut bases = SPLIT_TAILS
            .iter()
            .filter_map(|tail| word.strip_suffix(tail));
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

    /// None if it has no such word, or those of different splits.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let mut roles = Vec::from_iter(words(name).iter().filter_map(|word| Self::from_word(word)));
        roles.sort_unstable();
        roles.dedup();
        match roles[..] {
            [role] => Some(role),
            [Self::Train, Self::Validation] => Some(Self::TrainVal),
            [Self::Validation, Self::Test] => Some(Self::Test),
            _ => None,
        }
    }

    /// By the last name in the path that says one.
    pub(crate) fn from_path(path: &Path) -> Option<Self> {
        let mut names = path.iter().rev();
        names.find_map(|name| Self::from_name(&name.to_string_lossy()))
    }
}

/// In lower case: `obj_TrainData2` has `obj`, `train` and `data`.
pub(crate) fn words(name: &str) -> Vec<String> {
    let (mut words, mut before) = (Vec::<String>::new(), ' ');
    for symbol in name.chars() {
        if symbol.is_alphabetic() {
            if !before.is_alphabetic() || (before.is_lowercase() && symbol.is_uppercase()) {
                words.push(String::new());
            }
            words
                .last_mut()
                .into_iter()
                .for_each(|word| word.extend(symbol.to_lowercase()));
        }
        before = symbol;
    }
    words
}

pub(crate) fn has_label_word(name: &str) -> bool {
    let ends = |word: &str| {
        ["mask", "masks", "annot"]
            .iter()
            .any(|end| word.ends_with(end))
    };
    words(name)
        .iter()
        .any(|word| LABEL_WORDS.contains(&&**word) || ends(word))
}

/// Whether a file is named as one that holds the labels of a dataset.
pub(crate) fn is_conventional(path: &Path) -> bool {
    let name = stem(path);
    let is_usual = |word: &String| ["metadata", "classes", "coco"].contains(&&**word);
    Role::from_name(&name).is_some() || has_label_word(&name) || words(&name).iter().any(is_usual)
}

/// Whether these folders are splits. Classes may be called `train`, `valid` or `test_tube` too.
pub(crate) fn are_splits(folders: &[PathBuf]) -> bool {
    let named = Vec::from_iter(folders.iter().filter_map(|folder| {
        let name = file_name(folder);
        Some((Role::from_name(&name)?, words(&name).len() == 1))
    }));
    let has = |is_training, is_exact: bool| {
        named
            .iter()
            .any(|(role, exact)| role.is_training() == is_training && (*exact || !is_exact))
    };
    let is_exact = 2 * named.len() < folders.len();
    has(true, is_exact) && has(false, is_exact)
}

/// How alike two paths are but for their splits; 0 if they are the same, and else negative.
pub(crate) fn likeness(one: &Path, other: &Path) -> isize {
    let tokens = |path: &Path| {
        let text = path.to_string_lossy();
        let mut tokens = words(&text);
        tokens.retain(|word| Role::from_word(word).is_none());
        let numbers = text.split(|symbol: char| !symbol.is_ascii_digit());
        tokens.extend(
            numbers
                .filter(|number| !number.is_empty())
                .map(str::to_owned),
        );
        tokens
    };
    let (one, other) = (tokens(one), tokens(other));
    let lacking = |own: &[String], others: &[String]| {
        own.iter().filter(|token| !others.contains(token)).count()
    };
    -((lacking(&one, &other) + lacking(&other, &one)) as isize)
}

/// The names in `path` that `other` lacks.
pub(crate) fn own_names(path: &Path, other: &Path) -> Vec<String> {
    let own = path
        .iter()
        .filter(|name| other.iter().all(|theirs| theirs != *name));
    own.map(|name| name.to_string_lossy().into_owned())
        .collect()
}

/// The deepest folder that holds all of these.
pub(crate) fn common_folder<'p>(folders: impl IntoIterator<Item = &'p Path>) -> PathBuf {
    let shared = |common: &'p Path, folder: &'p Path| {
        let mut above = common.ancestors();
        above
            .find(|above| folder.starts_with(above))
            .unwrap_or(Path::new(""))
    };
    folders
        .into_iter()
        .reduce(shared)
        .unwrap_or(Path::new(""))
        .to_path_buf()
}

/// A path with one `*` for paths that differ in one name, and what it stands for in each. It
/// covers whole numbers, so that it also fits files that come later.
pub(crate) fn generalised(paths: &[&Path]) -> Option<(PathBuf, Vec<String>)> {
    let names = |path: &&Path| {
        path.iter()
            .map(OsStr::to_str)
            .map(|name| Some(name?.to_owned()))
            .collect::<Option<Vec<_>>>()
    };
    let all: Vec<Vec<String>> = paths.iter().map(names).collect::<Option<_>>()?;
    let first = all
        .first()
        .filter(|first| all.iter().all(|one| one.len() == first.len()))?;
    let differs = |level: &usize| all.iter().any(|one| one[*level] != first[*level]);
    let [level] = Vec::from_iter((0..first.len()).filter(differs))[..] else {
        return None;
    };
    let (name, names) = (&first[level], || all.iter().map(|one| one[level].as_str()));
    let cuts = || name.char_indices().map(|(at, _)| at).chain([name.len()]);
    let end = cuts()
        .take_while(|end| names().all(|one| one.starts_with(&name[..*end])))
        .last()?;
    let prefix = name[..end].trim_end_matches(|symbol: char| symbol.is_ascii_digit());
    let is_shared = |start: &usize| {
        *start >= prefix.len() && names().all(|one| one[prefix.len()..].ends_with(&name[*start..]))
    };
    let suffix =
        name[cuts().find(is_shared)?..].trim_start_matches(|symbol: char| symbol.is_ascii_digit());
    let stars = names().map(|one| one[prefix.len()..one.len() - suffix.len()].to_owned());
    let mut pattern = first.clone();
    pattern[level] = format!("{prefix}*{suffix}");
    Some((pattern.iter().collect(), stars.collect()))
}

/// A path from the root of a survey, for a sentence.
pub(crate) fn shown(path: &Path) -> String {
    format!("{:?}", written(path))
}

/// A path from the root of a survey, for a spec.
pub(crate) fn written(path: &Path) -> PathBuf {
    match path.as_os_str().is_empty() {
        true => ".".into(),
        false => path.to_path_buf(),
    }
}
