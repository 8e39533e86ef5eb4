//! Recognises files that hold many images with their labels: WebDataset shards and Parquet files.
//! Each set of such files becomes a *part*, a candidate for one split of the dataset.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_data::images::folders::has_extension;
use convoy_data::images::layouts::takes_only_classes;
use convoy_data::images::layouts::webdataset::{label_by_folder, scan};
use convoy_data::images::lookup::{parent, stem};
use convoy_data::images::names::SplitRole;
use convoy_data::images::sources::{self, Source};
use convoy_data::{Files, ImagesError};

use super::table::{embedded_parts, have_embedded_images};
use crate::names::{infer_pattern, quote_path};
use crate::part::{DatasetPart, TaskFit};
use crate::sampling::MAX_EXAMPLES;
use crate::survey::Survey;

pub(crate) fn recognise_shards(survey: &Survey<'_>) -> Vec<DatasetPart> {
    if !takes_only_classes(survey.task) {
        return Vec::new();
    }
    let groups = series(survey, DataLayout::Webdataset, &["tar"], are_shards);
    groups.into_iter().map(|(part, _)| part).collect()
}

/// Whether the archives are shards: their images have label files, or there are several archives
/// with class folders. Any other archive is read as a folder.
fn are_shards(files: &Files, archives: &[PathBuf]) -> bool {
    // Only the first archive is inspected. `scan` fills `images`, and `label_by_folder` is called
    // only to see whether it succeeds.
    let mut images = Vec::new();
    let first = archives
        .first()
        .filter(|first| scan(files, first, 0, &mut images).is_ok());
    let has_labels = images.iter().any(|image| image.label.is_some());
    let has_folders = |first: &PathBuf| label_by_folder("", first, &mut images).is_ok();
    has_labels || (archives.len() > 1 && first.is_some_and(has_folders))
}

pub(crate) fn recognise_parquet(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let mut groups = series(
        survey,
        DataLayout::Parquet,
        &["parquet"],
        have_embedded_images,
    );
    groups.extend(partitioned_tables(survey));
    groups
        .iter()
        .flat_map(|(whole, files)| embedded_parts(survey, whole, files))
        .collect()
}

/// Returns a part and its files for each partitioned Parquet table. Such a table may embed its
/// images or refer to them by name.
fn partitioned_tables(survey: &Survey<'_>) -> Vec<(DatasetPart, Vec<PathBuf>)> {
    let mut groups: BTreeMap<&Path, Vec<PathBuf>> = BTreeMap::new();
    for file in &survey.other_files {
        if let Some(root) = survey.partition_root(file) {
            groups.entry(root).or_default().push(file.clone());
        }
    }
    let part = |root| DatasetPart::new(DataLayout::Parquet, root, TaskFit::Named);
    groups
        .into_iter()
        .map(|(root, files)| (part(root), files))
        .collect()
}

/// Groups shard files by folder and split, and returns a part and the files for each group.
fn series(
    survey: &Survey<'_>,
    layout: DataLayout,
    extensions: &[&str],
    has_layout: fn(&Files, &[PathBuf]) -> bool,
) -> Vec<(DatasetPart, Vec<PathBuf>)> {
    // `x.parquet.tar` holds the images that Convoy unpacked from `x.parquet`, and is not a shard.
    let is_unpacked = |file: &Path| has_extension(Path::new(&*stem(file)), &["parquet"]);
    let mut groups: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    for file in survey.other_files.iter().filter(|file| {
        has_extension(file, extensions)
            && !is_unpacked(file)
            && survey.partition_root(file).is_none()
    }) {
        groups
            .entry((parent(file), SplitRole::from_path(file)))
            .or_default()
            .push(file);
    }
    let part = |((_, role), files): ((_, _), Vec<&Path>)| {
        let path =
            infer_pattern(&files).map_or_else(|| files[0].to_path_buf(), |(pattern, _)| pattern);
        let full_paths = Vec::from_iter(files.iter().map(|file| survey.root.join(file)));
        let part = DatasetPart {
            role,
            // An estimate that is large enough to outweigh a few loose images beside the shards.
            samples: files.len() * MAX_EXAMPLES,
            evidence: format!("{} contains images with their labels", quote_path(&path)),
            ..DatasetPart::new(layout, &path, TaskFit::Named)
        };
        has_layout(survey.files, &full_paths)
            .then(|| (part, files.into_iter().map(PathBuf::from).collect()))
    };
    groups.into_iter().filter_map(part).collect()
}

/// The layout, if `path` is a shard pattern or a single file that holds both images and labels.
pub(crate) fn packed_layout(files: &Files, path: &Path) -> Result<Option<DataLayout>, ImagesError> {
    let plain_files = files.clone().with_archives(false);
    if plain_files.is_dir(path) {
        return Ok(None);
    }
    // A pattern always counts as packed. A single `.tar` or Parquet file counts only if its content
    // shows it.
    Ok(match sources::find(&plain_files, "the data", path)? {
        Source::Shards(archives)
            if !plain_files.is_file(path)
                || !has_extension(path, &["tar"])
                || are_shards(files, &archives) =>
        {
            Some(DataLayout::Webdataset)
        }
        Source::Tables(tables)
            if !plain_files.is_file(path) || have_embedded_images(files, &tables) =>
        {
            Some(DataLayout::Parquet)
        }
        Source::Shards(_) | Source::Tables(_) | Source::Folders(_) | Source::Manifest(_) => None,
    })
}
