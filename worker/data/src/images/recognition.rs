//! Finds out how a dataset is laid out, and writes that down as the keys of a spec.
//!
//! Every layout looks at the same [`Survey`] and reports the [`Part`]s that it finds. Parts are
//! joined into readings by the splits that their names say. One reading must be the most plausible.
//!
//! **Invariant:** only commands guess. Workers read what the keys say.

mod choice;
mod class_names;
mod conversion;
mod lists;
pub(crate) mod names;
mod part;
mod readings;
mod survey;
mod task;

use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, ImagesSpec, LabelsSpec, SplitFolders, is_remote};
use convoy_common::task::Task;

use self::choice::{Refusal, choose};
use self::names::{Role, written};
use self::readings::Reading;
use super::error::ImagesError;
use super::folders::has_extension;
use super::layouts::{
    self, class_folders, coco, cvat, label_studio, paired, parquet, table, webdataset,
};
use super::located::{check_archive, local};
use super::lookup::parent;
use super::sources::{self, Source};
use crate::files::{self, Files};

pub use part::LabelKind;
pub(crate) use part::{Content, Fit, Part, Spread, spread};
pub(crate) use survey::Survey;
pub use task::TaskData;

/// Beside fewer loose images, archives are the data.
const MAX_STRAY_IMAGES: usize = 10;
/// Annotations lie so far below their dataset: `ImageSets/Main/train.txt`.
const MAX_LEVELS_UP: usize = 3;

/// What the user has decided among several readings.
#[derive(Clone, Debug, Default)]
pub struct Choices {
    /// The layout.
    pub layout: Option<DataLayout>,
    /// The file or folder with the training labels.
    pub labels: Option<PathBuf>,
    /// The columns of the main target.
    pub columns: Vec<String>,
    /// A named split stands alone, even the training split.
    pub is_exact: bool,
}

/// How a dataset is read.
#[derive(Clone, Debug)]
pub struct Recognised {
    /// Its keys; a test split only if the data have one.
    pub images: ImagesSpec,
    /// What shows that it is so, as a sentence.
    pub evidence: String,
    /// Guesses that the user should check.
    pub notes: Vec<String>,
    /// Whether `train` is called a training split, within what the user named.
    pub is_training_split: bool,
    /// Of its mask files, if the task did not say how many classes there are.
    mask_count: Option<conversion::MaskCount>,
}

impl Files {
    /// Finds the layout of the data at `path`: a folder, an archive, an annotation file, a pattern
    /// or an address.
    ///
    /// # Errors
    /// If no reading gives what the network takes, or several do.
    pub fn recognise(
        &self,
        path: &Path,
        task: &Task,
        choices: &Choices,
    ) -> Result<Recognised, ImagesError> {
        let files = self.clone().with_archives(true).strict(true);
        let local = local(path, &files)?;
        files.scope(|| recognise(path, &local, task, choices))
    }
}

/// `local` is where the files of `path` lie.
fn recognise(
    path: &Path,
    local: &Path,
    task: &Task,
    choices: &Choices,
) -> Result<Recognised, ImagesError> {
    let alone = |layout, evidence: &str| Recognised {
        images: ImagesSpec {
            layout: Some(layout),
            ..ImagesSpec::new(path.to_path_buf(), None)
        },
        evidence: evidence.to_owned(),
        notes: Vec::new(),
        is_training_split: false,
        mask_count: None,
    };
    if let Some(layout) =
        packed(local)?.filter(|layout| choices.layout.is_none_or(|own| own == *layout))
    {
        if layout == DataLayout::Parquet
            && let Source::Tables(tables) = sources::find("the data", local)?
            && parquet::hold_images(&tables)
        {
            return of_parquet(path, local, &tables, task, choices);
        }
        return Ok(alone(layout, "it holds images with their labels"));
    }
    check_archive(local)?;
    let mut refusal = None;
    for root in roots(local, is_remote(path)) {
        let named = local
            .strip_prefix(&root)
            .ok()
            .filter(|named| *named != Path::new(""));
        let mut survey = Survey::new(&root, named.map(Path::to_path_buf), task, choices)?;
        let parts = parts(&mut survey)?;
        let reason = match choose(&survey, parts) {
            Ok(reading) => return described(&survey, reading, path, local),
            Err(Refusal::Nothing(reason)) => reason,
            Err(refusal) => return Err(refusal.into_error(path)),
        };
        refusal.get_or_insert(reason);
        let may_be_more = match files::is_file(local) {
            true => survey.images.is_empty(),
            false => root.ancestors().take(2).any(paired::is_of_images),
        };
        if !may_be_more {
            break;
        }
    }
    // A list of images or a single one, whose labels lie where they usually do.
    if files::is_file(local) && !task.is_classifier && has_extension(local, &["txt"]) {
        let (layout, _) = layouts::implied("the data", local, task)?;
        return Ok(alone(layout, "it lists images"));
    }
    Err(Refusal::Nothing(refusal.unwrap_or_default()).into_error(path))
}

/// Of one Parquet file with images, or a pattern of them.
fn of_parquet(
    path: &Path,
    local: &Path,
    tables: &[PathBuf],
    task: &Task,
    choices: &Choices,
) -> Result<Recognised, ImagesError> {
    let name = Path::new(local.file_name().unwrap_or_default());
    let survey = Survey::unlisted(parent(local), Some(name.into()), task, choices);
    let shards = Vec::from_iter(tables.iter().map(|table| survey.relative(table)));
    let whole = Part {
        role: None,
        ..Part::new(DataLayout::Parquet, name, Fit::Named)
    };
    let reading = choose(&survey, table::embedded_parts(&survey, &whole, &shards));
    described(
        &survey,
        reading.map_err(|refusal| refusal.into_error(path))?,
        path,
        local,
    )
}

/// The layout of a pattern, or of one file that holds images with their labels.
fn packed(path: &Path) -> Result<Option<DataLayout>, ImagesError> {
    let plain = Files::current().with_archives(false);
    if plain.scope(|| files::is_dir(path)) {
        return Ok(None);
    }
    Ok(match plain.scope(|| sources::find("the data", path))? {
        Source::Shards(archives)
            if !path.is_file()
                || !has_extension(path, &["tar"])
                || webdataset::are_shards(&archives) =>
        {
            Some(DataLayout::Webdataset)
        }
        Source::Tables(tables) if !path.is_file() || parquet::hold_images(&tables) => {
            Some(DataLayout::Parquet)
        }
        Source::Shards(_) | Source::Tables(_) | Source::Folders(_) | Source::Manifest(_) => None,
    })
}

/// The folders that may hold the whole dataset, the nearest first.
fn roots(path: &Path, is_download: bool) -> Vec<PathBuf> {
    let first = if files::is_dir(path) {
        path
    } else {
        parent(path)
    };
    let levels = if is_download { 1 } else { MAX_LEVELS_UP };
    let is_top = |above: &&Path| above.has_root() && above.parent().is_none();
    first
        .ancestors()
        .take(levels)
        .filter(|above| !is_top(above) || *above == first)
        .map(Path::to_path_buf)
        .collect()
}

fn parts(survey: &mut Survey<'_>) -> Result<Vec<Part>, ImagesError> {
    let mut parts = [webdataset::recognise(survey), parquet::recognise(survey)].concat();
    if parts.is_empty() && survey.images.len() < MAX_STRAY_IMAGES {
        survey.enter_archives()?;
    }
    let layouts = [
        table::recognise,
        coco::recognise,
        cvat::recognise,
        label_studio::recognise,
        paired::recognise,
        class_folders::recognise,
        paired::unlabelled,
    ];
    parts.extend(layouts.iter().flat_map(|recognise| recognise(survey)));
    Ok(parts)
}

/// The keys of a reading. `path` is what the user named, and `local` where that lies.
fn described(
    survey: &Survey<'_>,
    reading: Reading,
    path: &Path,
    local: &Path,
) -> Result<Recognised, ImagesError> {
    let (mut images, train) = (paths_and_keys(&reading), reading.train);
    images.root = Some(match local == survey.root {
        true => path.to_path_buf(),
        false => written(&survey.root),
    });
    let mut notes = [train.notes.clone(), survey.notes.take()].concat();
    let classes = class_names::find(survey, &train, &mut notes);
    images.labels.class_names = classes.as_ref().map(|(path, _)| path.clone());
    let located = |files: &[PathBuf]| files.iter().map(|file| survey.root.join(file)).collect();
    let examples = conversion::Examples {
        images: located(&train.examples),
        masks: located(&train.masks),
        classes: classes.as_ref().map(|(_, list)| list),
    };
    let mask_count = conversion::suggest(&examples, survey.task, &mut images, &mut notes);
    let is_training_split = survey.named.is_none() && train.role.is_some_and(Role::is_training);
    let is_parquet_file = train.layout == DataLayout::Parquet && !files::is_dir(local);
    if (is_remote(path) || is_parquet_file) && survey.named.is_some() {
        // Nothing beside the table and its images belongs to the data.
        images.test = images.test.map(|_| path.into());
        (images.root, images.train, images.folders) = (None, path.into(), Box::default());
        images.validation = images.validation.map(|_| path.into());
    }
    Ok(Recognised {
        images,
        evidence: train.evidence,
        notes,
        is_training_split,
        mask_count,
    })
}

/// Without a test split, the validation split takes its place.
fn paths_and_keys(reading: &Reading) -> ImagesSpec {
    let mut parts = Vec::from_iter(reading.parts());
    parts[1..].sort_by_key(|part| part.role != Some(Role::Test));
    let path = |index: usize| parts.get(index).map(|part| written(&part.path));
    let subset = |index: usize| parts.get(index).and_then(|part| part.subset.clone());
    let folders = |index: usize| SplitFolders {
        images: parts
            .get(index)
            .and_then(|part| part.images.as_deref().map(written)),
        labels: parts
            .get(index)
            .and_then(|part| part.labels.as_deref().map(written)),
    };
    // With class folders, the keys are those of the table of another split.
    let other = parts.iter().find(|part| part.layout != parts[0].layout);
    ImagesSpec {
        layout: Some(parts[0].layout),
        validation: path(2),
        folders: Box::new([0, 1, 2].map(folders)),
        labels: Box::new(LabelsSpec {
            train_subset: subset(0),
            test_subset: subset(1),
            validation_subset: subset(2),
            ..other.unwrap_or(&parts[0]).keys.clone()
        }),
        ..ImagesSpec::new(written(&parts[0].path), path(1))
    }
}
