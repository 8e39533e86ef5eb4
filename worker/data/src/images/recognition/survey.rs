//! All files below the root of a dataset, listed once for all layouts to look at.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_common::task::Task;

use super::Choices;
use super::names::{
    Role, are_splits, common_folder, generalised, has_label_word, is_conventional, likeness, shown,
    words,
};
use super::part::{Fit, Part, spread};
use crate::files;
use crate::files::archive::{Format, normalised};
use crate::images::error::ImagesError;
use crate::images::folders::{all_files, has_extension, is_image};
use crate::images::located::check_archive;
use crate::images::lookup::{NameIndex, file_name, parent, stem};

/// Tables and annotation files of one type that are looked into, the shallowest first.
const MAX_DOCUMENTS: usize = 64;
/// Images that stand for a part.
pub(super) const MAX_EXAMPLES: usize = 2_000;
/// Files with these words in their names hold what a model said.
const OUTPUTS: [&str; 6] = [
    "submission",
    "submissions",
    "pred",
    "preds",
    "prediction",
    "predictions",
];

pub(crate) struct Survey<'a> {
    pub(crate) root: PathBuf,
    pub(crate) task: &'a Task,
    pub(crate) choices: &'a Choices,
    /// What the user named within the root, if not the root itself.
    pub(crate) named: Option<PathBuf>,
    /// Sorted, by their paths from the root, as are all paths here.
    pub(crate) images: Vec<PathBuf>,
    pub(crate) others: Vec<PathBuf>,
    /// The folders in each that have images in or below them.
    children: BTreeMap<PathBuf, Vec<PathBuf>>,
    index: OnceCell<NameIndex>,
    /// Files that look like labels and can't be read.
    pub(super) errors: RefCell<Vec<(PathBuf, ImagesError)>>,
    /// For the user, whichever reading is taken.
    pub(crate) notes: RefCell<Vec<String>>,
}

/// Where the files lie that a document names.
pub(crate) struct Location {
    pub(crate) folder: PathBuf,
    /// Those that were found.
    pub(crate) files: Vec<PathBuf>,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        root: &Path,
        named: Option<PathBuf>,
        task: &'a Task,
        choices: &'a Choices,
    ) -> Result<Self, ImagesError> {
        let mut survey = Self::unlisted(root, named, task, choices);
        survey.add(Path::new(""))?;
        Ok(survey)
    }

    /// For files that need nothing beside them.
    pub(super) fn unlisted(
        root: &Path,
        named: Option<PathBuf>,
        task: &'a Task,
        choices: &'a Choices,
    ) -> Self {
        Self {
            root: root.to_path_buf(),
            task,
            choices,
            named,
            images: Vec::new(),
            others: Vec::new(),
            children: BTreeMap::new(),
            index: OnceCell::new(),
            errors: RefCell::default(),
            notes: RefCell::default(),
        }
    }

    /// Takes the archives in it as folders.
    pub(super) fn enter_archives(&mut self) -> Result<(), ImagesError> {
        let is_archive = |file: &mut PathBuf| {
            Format::from_path(file).is_some()
                && !has_extension(Path::new(&*stem(file)), &["parquet"])
        };
        for archive in Vec::from_iter(self.others.extract_if(.., is_archive)) {
            check_archive(&self.root.join(&archive))?;
            self.add(&archive)?;
        }
        self.index = OnceCell::new();
        Ok(())
    }

    fn add(&mut self, folder: &Path) -> Result<(), ImagesError> {
        for file in all_files(&self.root.join(folder))? {
            let file = folder.join(file);
            if !is_image(&file) {
                self.others.push(file);
                continue;
            }
            for above in file
                .ancestors()
                .skip(1)
                .filter(|above| above.parent().is_some())
            {
                let siblings = self.children.entry(parent(above).into()).or_default();
                if siblings.last().is_some_and(|last| last == above) {
                    break;
                }
                siblings.push(above.into());
            }
            self.images.push(file);
        }
        self.images.sort_unstable();
        self.others.sort_unstable();
        Ok(())
    }

    pub(crate) fn index(&self) -> &NameIndex {
        self.index
            .get_or_init(|| NameIndex::new(self.images.clone()))
    }

    pub(crate) fn relative(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.root).unwrap_or(path).to_path_buf()
    }

    pub(crate) fn children(&self, folder: &Path) -> &[PathBuf] {
        self.children.get(folder).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn images_below(&self, folder: &Path) -> &[PathBuf] {
        below(&self.images, folder)
    }

    /// Whether files that are no images lie in or below a folder, given with the root.
    pub(crate) fn has_others_in(&self, folder: &Path) -> bool {
        !below(&self.others, &self.relative(folder)).is_empty()
    }

    /// The splits in the shallowest folder that has some, in or below `folder`.
    pub(crate) fn split_folders(&self, folder: &Path) -> Option<Vec<&Path>> {
        let all = self.images_below(folder).len();
        let holds_most = |above: &&PathBuf| {
            above.starts_with(folder) && 2 * self.images_below(above).len() > all
        };
        let candidates = self
            .children
            .iter()
            .filter(|(above, children)| are_splits(children) && holds_most(above));
        let (_, splits) = candidates.min_by_key(|(above, _)| above.iter().count())?;
        let splits = splits
            .iter()
            .filter(|one| Role::from_name(&file_name(one)).is_some());
        Some(splits.map(PathBuf::as_path).collect())
    }

    /// The files with these extensions that may describe many images.
    pub(crate) fn documents(&self, extensions: &[&str]) -> Vec<&Path> {
        let is_candidate = |file: &&PathBuf| {
            if !has_extension(file, extensions) {
                return false;
            }
            let is_output = words(&stem(file))
                .iter()
                .any(|word| OUTPUTS.contains(&&**word));
            let is_named = self.named.as_ref() == Some(file)
                || self
                    .choices
                    .labels
                    .as_ref()
                    .is_some_and(|own| own.ends_with(file));
            let is_usual = is_conventional(file) && !stem(file).contains(char::is_numeric);
            let is_of_one_image = || !is_usual && !self.index().matches(&stem(file)).is_empty();
            is_named || !(is_output || is_of_one_image())
        };
        let mut found = Vec::from_iter(
            self.others
                .iter()
                .filter(is_candidate)
                .map(PathBuf::as_path),
        );
        found.sort_by_key(|file| {
            (
                self.named.as_deref() != Some(file),
                file.iter().count(),
                Role::from_name(&stem(file)).is_none(),
            )
        });
        found.truncate(MAX_DOCUMENTS);
        found
    }

    /// Keeps the error of a document for when no other has the labels.
    pub(crate) fn readable<T>(&self, document: &Path, read: Result<T, ImagesError>) -> Option<T> {
        let keep = |error| self.errors.borrow_mut().push((document.into(), error));
        read.map_err(keep).ok()
    }

    /// The images of these names, in a document that lies in `near`.
    pub(crate) fn locate(
        &self,
        names: &[String],
        near: &Path,
        role: Option<Role>,
    ) -> Option<Location> {
        self.locate_as(names, near, role, false)
    }

    /// The same of masks.
    pub(crate) fn locate_labels(&self, names: &[String], near: &Path) -> Option<Location> {
        self.locate_as(names, near, Role::from_path(near), true)
    }

    fn locate_as(
        &self,
        names: &[String],
        near: &Path,
        role: Option<Role>,
        are_labels: bool,
    ) -> Option<Location> {
        let beside = |name: &String| {
            let file = near.join(name.replace('\\', "/"));
            let is_there = is_image(&file) && files::is_file(&self.root.join(&file));
            is_there.then(|| {
                normalised(&file)
                    .filter(|_| file.is_relative())
                    .unwrap_or(file)
            })
        };
        let files = Vec::from_iter(names.iter().filter_map(beside));
        if 2 * files.len() > names.len() {
            return Some(Location {
                folder: near.into(),
                files,
            });
        }
        let matches = Vec::from_iter(names.iter().map(|name| self.index().matches(name)));
        let mut votes: HashMap<&Path, usize> = HashMap::new();
        matches
            .iter()
            .flatten()
            .for_each(|one| *votes.entry(one.base()).or_default() += 1);
        let most = votes.values().copied().max()?;
        let rank = |(base, votes): (&&'_ Path, &usize)| {
            let is_of_role = match (Role::from_path(base), role) {
                (Some(own), Some(role)) => {
                    Some(own == role || (own.is_training() && role.is_training()))
                }
                (own, None) => own.map(Role::is_training),
                (None, Some(_)) => None,
            };
            let is_right_kind = has_label_word(&file_name(base)) == are_labels;
            (
                2 * votes > most,
                is_of_role != Some(false),
                is_right_kind,
                is_of_role.is_some(),
                *votes,
                likeness(base, near),
                std::cmp::Reverse(base.to_path_buf()),
            )
        };
        let ranks: HashMap<&Path, _> = votes.iter().map(|vote| (*vote.0, rank(vote))).collect();
        let best = matches
            .iter()
            .filter_map(|all| all.iter().max_by_key(|one| &ranks[one.base()]));
        let best = Vec::from_iter(best);
        (10 * best.len() >= names.len()).then(|| Location {
            folder: common_folder(best.iter().map(|one| one.base())),
            files: best.iter().map(|one| one.file.to_path_buf()).collect(),
        })
    }

    /// A part that has all images below a folder.
    pub(crate) fn part_of_folder(&self, layout: DataLayout, folder: &Path, fit: Fit) -> Part {
        let images = self.images_below(folder);
        Part {
            samples: images.len(),
            examples: spread(images, MAX_EXAMPLES).cloned().collect(),
            ..Part::new(layout, folder, fit)
        }
    }

    /// The files with many images each, by folder and split.
    pub(crate) fn packed_parts(
        &self,
        layout: DataLayout,
        extensions: &[&str],
        are_such: fn(&[PathBuf]) -> bool,
    ) -> Vec<(Part, Vec<PathBuf>)> {
        let is_unpacked = |file: &Path| has_extension(Path::new(&*stem(file)), &["parquet"]);
        let mut groups: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
        for file in self
            .others
            .iter()
            .filter(|file| has_extension(file, extensions) && !is_unpacked(file))
        {
            groups
                .entry((parent(file), Role::from_path(file)))
                .or_default()
                .push(file);
        }
        let part = |((_, role), files): ((_, _), Vec<&Path>)| {
            let path =
                generalised(&files).map_or_else(|| files[0].to_path_buf(), |(pattern, _)| pattern);
            let located = Vec::from_iter(files.iter().map(|file| self.root.join(file)));
            let part = Part {
                role,
                // Enough to outweigh some loose images beside them.
                samples: files.len() * MAX_EXAMPLES,
                evidence: format!("{} holds images with their labels", shown(&path)),
                ..Part::new(layout, &path, Fit::Named)
            };
            are_such(&located).then(|| (part, files.into_iter().map(PathBuf::from).collect()))
        };
        groups.into_iter().filter_map(part).collect()
    }
}

fn below<'f>(sorted: &'f [PathBuf], folder: &Path) -> &'f [PathBuf] {
    let from = &sorted[sorted.partition_point(|file| file.as_path() < folder)..];
    &from[..from.partition_point(|file| file.starts_with(folder))]
}
