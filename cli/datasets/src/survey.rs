//! A *survey* is a listing of all files under a dataset's root. It is built once and shared by the
//! recognisers of all layouts (class folders, COCO, tables and so on). A *document* is a table or
//! annotation file that may describe many images.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, is_remote};
use convoy_common::task::Task;
use convoy_data::files::archive::{Format, normalised};
use convoy_data::images::folders::{all_files, has_extension, is_image};
use convoy_data::images::layouts::parquet::partitions;
use convoy_data::images::lookup::{NameIndex, file_name, parent, stem};
use convoy_data::images::names::{
    SplitRole, are_splits, common_folder, has_label_word, split_words,
};
use convoy_data::{Files, ImagesError};

use crate::choices::LayoutChoices;
use crate::names::{is_label_file_name, path_similarity};
use crate::part::{DatasetPart, TaskFit};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};

/// Maximum tables or annotation files of one type to inspect, shallowest first.
const MAX_DOCUMENTS: usize = 64;
/// Files with these words in their names hold model output, not labels.
const PREDICTION_WORDS: [&str; 6] = [
    "submission",
    "submissions",
    "pred",
    "preds",
    "prediction",
    "predictions",
];

/// What to do with labels that refer to their images by URL.
pub(crate) const DOWNLOAD_HINT: &str =
    "download the images into the dataset's folder first, and list their file names instead";

pub(crate) struct Survey<'a> {
    pub(crate) files: &'a Files,
    pub(crate) root: PathBuf,
    pub(crate) task: &'a Task,
    pub(crate) choices: &'a LayoutChoices,
    /// The path that the user gave, unless it is the root itself.
    pub(crate) named_path: Option<PathBuf>,
    /// The image files, sorted. Like all paths here, they are relative to `root`.
    pub(crate) images: Vec<PathBuf>,
    pub(crate) other_files: Vec<PathBuf>,
    /// For each folder, its subfolders that contain images at any depth.
    children: BTreeMap<PathBuf, Vec<PathBuf>>,
    index: OnceCell<NameIndex>,
    /// Files that look like labels and can't be read.
    pub(crate) errors: RefCell<Vec<(PathBuf, ImagesError)>>,
    /// Notes for the user that apply whichever interpretation is chosen.
    pub(crate) notes: RefCell<Vec<String>>,
}

/// The files that a table or annotation file refers to, and their base folder.
pub(crate) struct LocatedFiles {
    pub(crate) folder: PathBuf,
    /// Omits the files that were not found.
    pub(crate) files: Vec<PathBuf>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(
        files: &'a Files,
        root: &Path,
        named_path: Option<PathBuf>,
        task: &'a Task,
        choices: &'a LayoutChoices,
    ) -> Result<Self, ImagesError> {
        let mut survey = Self::without_listing(files, root, named_path, task, choices);
        survey.add_folder(Path::new(""))?;
        Ok(survey)
    }

    /// Creates an empty survey, for self-contained files.
    pub(crate) fn without_listing(
        files: &'a Files,
        root: &Path,
        named_path: Option<PathBuf>,
        task: &'a Task,
        choices: &'a LayoutChoices,
    ) -> Self {
        Self {
            files,
            root: root.to_path_buf(),
            task,
            choices,
            named_path,
            images: Vec::new(),
            other_files: Vec::new(),
            children: BTreeMap::new(),
            index: OnceCell::new(),
            errors: RefCell::default(),
            notes: RefCell::default(),
        }
    }

    /// Lists the contents of each archive as if it were a folder.
    pub(crate) fn expand_archives(&mut self) -> Result<(), ImagesError> {
        let is_archive = |file: &mut PathBuf| {
            Format::from_path(file).is_some()
                && !has_extension(Path::new(&*stem(file)), &["parquet"])
        };
        for archive in Vec::from_iter(self.other_files.extract_if(.., is_archive)) {
            self.files.check_archive(&self.root.join(&archive))?;
            self.add_folder(&archive)?;
        }
        self.index = OnceCell::new();
        Ok(())
    }

    fn add_folder(&mut self, folder: &Path) -> Result<(), ImagesError> {
        for file in all_files(self.files, &self.root.join(folder))? {
            let file = folder.join(file);
            if !is_image(&file) {
                self.other_files.push(file);
                continue;
            }
            // Register each folder above the image as a child of its parent.
            for ancestor in file
                .ancestors()
                .skip(1)
                .filter(|ancestor| ancestor.parent().is_some())
            {
                let siblings = self.children.entry(parent(ancestor).into()).or_default();
                // Files of one folder are adjacent, so this folder and its ancestors are known.
                if siblings.last().is_some_and(|last| last == ancestor) {
                    break;
                }
                siblings.push(ancestor.into());
            }
            self.images.push(file);
        }
        self.images.sort_unstable();
        self.other_files.sort_unstable();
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
        paths_under(&self.images, folder)
    }

    /// If `file` belongs to a partitioned table, returns the folder that holds all its partitions.
    /// As in the table reader, folders don't count as partitions if any of them contains images.
    pub(crate) fn partition_root<'f>(&self, file: &'f Path) -> Option<&'f Path> {
        let root = partitions::root(file)?;
        let mut image_folders = self.children(root).iter();
        let has_images = image_folders.any(|folder| partitions::is_partition(folder));
        (!has_images).then_some(root)
    }

    /// Whether there are non-image files under `folder`, a path that includes the root.
    pub(crate) fn has_other_files_in(&self, folder: &Path) -> bool {
        !paths_under(&self.other_files, &self.relative(folder)).is_empty()
    }

    /// Finds the shallowest set of split folders under `folder`.
    pub(crate) fn split_folders(&self, folder: &Path) -> Option<Vec<&Path>> {
        let image_count = self.images_below(folder).len();
        let holds_majority = |ancestor: &&PathBuf| {
            ancestor.starts_with(folder) && 2 * self.images_below(ancestor).len() > image_count
        };
        let candidates = self
            .children
            .iter()
            .filter(|(ancestor, children)| are_splits(children) && holds_majority(ancestor));
        let (_, splits) = candidates.min_by_key(|(ancestor, _)| ancestor.iter().count())?;
        let splits = splits
            .iter()
            .filter(|candidate| SplitRole::from_name(&file_name(candidate)).is_some());
        Some(splits.map(PathBuf::as_path).collect())
    }

    /// The files with these extensions that may describe many images. Omits predictions and the
    /// label files of single images, unless the user named them.
    pub(crate) fn documents(&self, extensions: &[&str]) -> Vec<&Path> {
        let is_candidate = |file: &&PathBuf| {
            if !has_extension(file, extensions) {
                return false;
            }
            let is_output = split_words(&stem(file))
                .iter()
                .any(|word| PREDICTION_WORDS.contains(&&**word));
            let is_named = self.named_path.as_ref() == Some(file)
                || self
                    .choices
                    .labels
                    .as_ref()
                    .is_some_and(|labels| labels.ends_with(file));
            // A file that is named like an image is that image's label file, unless it has a usual
            // name for a whole dataset's labels.
            let is_usual = is_label_file_name(file) && !stem(file).contains(char::is_numeric);
            let is_per_image_file = || !is_usual && !self.index().matches(&stem(file)).is_empty();
            is_named || !(is_output || is_per_image_file())
        };
        let mut candidates = Vec::from_iter(
            self.other_files
                .iter()
                .filter(is_candidate)
                .map(PathBuf::as_path),
        );
        // First the file that the user named, then shallow files, then those named like splits.
        candidates.sort_by_key(|file| {
            (
                self.named_path.as_deref() != Some(file),
                file.iter().count(),
                SplitRole::from_name(&stem(file)).is_none(),
            )
        });
        candidates.truncate(MAX_DOCUMENTS);
        candidates
    }

    /// Records a document's read error, to be reported if no other document has the labels.
    pub(crate) fn ok_or_record<T>(
        &self,
        document: &Path,
        result: Result<T, ImagesError>,
    ) -> Option<T> {
        let record = |error| self.errors.borrow_mut().push((document.into(), error));
        result.map_err(record).ok()
    }

    /// Locates the part's images, given a sample of the names in its annotation file.
    pub(crate) fn locate_images(
        &self,
        mut part: DatasetPart,
        names: &[String],
    ) -> Option<DatasetPart> {
        let Some(location) = self.locate(names, parent(&part.path), part.role) else {
            let reason = format!(
                "{:?} lists images such as {:?}, but they are not in the same folder as that file or in a subfolder",
                part.path,
                names.first()?
            );
            let hint = Some(match is_remote(Path::new(&names[0])) {
                true => DOWNLOAD_HINT.to_owned(),
                false => "move the images there, or correct the names in the file".to_owned(),
            });
            return Some(DatasetPart {
                fit: TaskFit::Unusable { reason, hint },
                ..part
            });
        };
        let distinct_count = BTreeSet::from_iter(&location.files).len();
        part.samples = part.samples * distinct_count / names.len().max(1);
        part.role = part.role.or(SplitRole::from_path(&location.folder));
        (part.images, part.examples) = (Some(location.folder), location.files);
        Some(part)
    }

    /// Finds the images for `names`, which come from a document in `document_dir`.
    pub(crate) fn locate(
        &self,
        names: &[String],
        document_dir: &Path,
        role: Option<SplitRole>,
    ) -> Option<LocatedFiles> {
        self.locate_files(names, document_dir, role, false)
    }

    /// Like [`Self::locate`], for masks.
    pub(crate) fn locate_labels(
        &self,
        names: &[String],
        document_dir: &Path,
    ) -> Option<LocatedFiles> {
        self.locate_files(
            names,
            document_dir,
            SplitRole::from_path(document_dir),
            true,
        )
    }

    /// Finds the files that `names` refer to. If most names are paths relative to the document,
    /// uses those. Otherwise each name votes for the base folders in which it matches a file, and
    /// is then resolved in the best-ranked of them. Returns `None` unless at least a tenth of the
    /// names are found.
    fn locate_files(
        &self,
        names: &[String],
        document_dir: &Path,
        role: Option<SplitRole>,
        are_labels: bool,
    ) -> Option<LocatedFiles> {
        let find_exact = |name: &String| {
            let file = document_dir.join(name.replace('\\', "/"));
            let exists = is_image(&file) && self.files.is_file(&self.root.join(&file));
            exists.then(|| {
                normalised(&file)
                    .filter(|_| file.is_relative())
                    .unwrap_or(file)
            })
        };
        let files = Vec::from_iter(names.iter().filter_map(find_exact));
        if 2 * files.len() > names.len() {
            return Some(LocatedFiles {
                folder: document_dir.into(),
                files,
            });
        }
        let matches = Vec::from_iter(names.iter().map(|name| self.index().matches(name)));
        let mut votes: HashMap<&Path, usize> = HashMap::new();
        matches
            .iter()
            .flatten()
            .for_each(|candidate| *votes.entry(candidate.base()).or_default() += 1);
        let max_votes = votes.values().copied().max()?;
        // Higher is better, and earlier criteria outweigh later ones.
        let rank = |(base, votes): (&&'_ Path, &usize)| {
            // Whether the folder is named after the document's split, or `None` if its name shows
            // no split. A document without a split is matched with a training folder.
            let matches_role = match (SplitRole::from_path(base), role) {
                (Some(folder_role), Some(role)) => {
                    Some(folder_role == role || (folder_role.is_training() && role.is_training()))
                }
                (folder_role, None) => folder_role.map(SplitRole::is_training),
                (None, Some(_)) => None,
            };
            let is_right_kind = has_label_word(&file_name(base)) == are_labels;
            let is_other_split = matches_role == Some(false);
            (
                // First of all, the folder must have more than half as many votes as the best.
                2 * votes > max_votes,
                !is_other_split,
                is_right_kind,
                matches_role.is_some(),
                *votes,
                path_similarity(base, document_dir),
                std::cmp::Reverse(base.to_path_buf()),
            )
        };
        let ranks: HashMap<&Path, _> = votes.iter().map(|vote| (*vote.0, rank(vote))).collect();
        let best = matches.iter().filter_map(|candidates| {
            candidates
                .iter()
                .max_by_key(|candidate| &ranks[candidate.base()])
        });
        let best = Vec::from_iter(best);
        (10 * best.len() >= names.len()).then(|| LocatedFiles {
            folder: common_folder(best.iter().map(|candidate| candidate.base())),
            files: best
                .iter()
                .map(|candidate| candidate.file.to_path_buf())
                .collect(),
        })
    }

    /// A part that has all images below a folder.
    pub(crate) fn folder_part(
        &self,
        layout: DataLayout,
        folder: &Path,
        fit: TaskFit,
    ) -> DatasetPart {
        let images = self.images_below(folder);
        DatasetPart {
            samples: images.len(),
            examples: sample_evenly(images, MAX_EXAMPLES).cloned().collect(),
            ..DatasetPart::new(layout, folder, fit)
        }
    }
}

fn paths_under<'f>(sorted: &'f [PathBuf], folder: &Path) -> &'f [PathBuf] {
    let tail = &sorted[sorted.partition_point(|file| file.as_path() < folder)..];
    &tail[..tail.partition_point(|file| file.starts_with(folder))]
}
