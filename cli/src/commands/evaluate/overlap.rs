//! Counts the evaluated samples that are in the training split of the model's job.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use convoy_checkpoint::WeightsFile;
use convoy_cli::spec_file::{data_table, download_store, open_data};
use convoy_common::spec::{DataFiles, JobSpec};
use convoy_data::Files;

use crate::arguments::EvaluateArguments;
use crate::checkpoints::as_job_id;
use crate::commands::block_on;
use crate::commands::export::local_run_spec;
use crate::commands::predict::predictor::PredictionResults;
use crate::job_locator::LocatedJob;

/// With more training files than this, most match the size of an evaluated file by chance and would
/// have to be hashed. Copies are then detected only if their name matches too.
const MAX_FILES_FOR_RENAMED_COPIES: usize = 50_000;

/// Counts the evaluated samples that the model was trained on. Fails if the job or its data can't
/// be found from this machine.
pub(super) fn count_training_samples(
    arguments: &EvaluateArguments,
    model: &Path,
    results: &PredictionResults,
) -> anyhow::Result<u64> {
    let file = WeightsFile::open(model)?;
    let spec =
        job_spec(arguments, &file)?.context("the job that trained the model was not found")?;
    ensure!(
        matches!(spec.data_files(), Some(DataFiles::Images(_))),
        "the job's data does not consist of image files"
    );
    let evaluated = results
        .samples
        .iter()
        .filter(|sample| sample.error.is_none());
    let evaluated = Vec::from_iter(evaluated.map(|sample| PathBuf::from(&sample.file_name)));
    // Remote training data is opened only if this evaluation read its files from the download store
    // too.
    let is_downloaded = |store: PathBuf| evaluated.iter().any(|path| path.starts_with(&store));
    ensure!(
        spec.streaming().is_none() && download_store(&spec).is_none_or(is_downloaded),
        "the job's training data would have to be downloaded"
    );
    let splits = open_data(
        &Files::default(),
        data_table(&spec)?,
        &file.trained_model()?.model_spec(model),
    );
    let train = splits
        .context("the job's training data can't be opened on this machine")?
        .train;
    let training_files = Vec::from_iter((0..train.len()).filter_map(|index| train.path(index)));
    let shared = count_shared(&evaluated, &training_files);
    // A count of 0 is unreliable if copies were sought by name and one side is in an archive.
    let are_files = |paths: &[PathBuf]| paths.first().is_none_or(|path| path.is_file());
    ensure!(
        shared > 0
            || training_files.len() <= MAX_FILES_FOR_RENAMED_COPIES
            || (are_files(&evaluated) && are_files(&training_files)),
        "datasets of more than {MAX_FILES_FOR_RENAMED_COPIES} training images are compared by \
         file name, which is unreliable for images in archives"
    );
    Ok(shared)
}

/// Finds the spec of the model's job. For a cluster job, relative paths are resolved against the
/// folder of the spec given as `--data`, or else the working directory.
fn job_spec(arguments: &EvaluateArguments, file: &WeightsFile) -> anyhow::Result<Option<JobSpec>> {
    let EvaluateArguments { model, data, .. } = arguments;
    let local = local_run_spec(&model.locator, file)?;
    if local.is_some() {
        return Ok(local);
    }
    let Some(job) = as_job_id(&model.model) else {
        return Ok(None);
    };
    let fetch_spec = async |found: &LocatedJob| Ok(found.jobs.spec(&found.id).await?.spec_json);
    let mut spec = JobSpec::from_masked_json(&block_on(model.locator.with_job(&job, fetch_spec))?)?;
    let is_spec = data
        .extension()
        .is_some_and(|extension| extension == "toml");
    let folder = data.parent().filter(|_| is_spec).unwrap_or(Path::new(""));
    spec.resolve_paths(&std::env::current_dir()?.join(folder));
    Ok(Some(spec))
}

/// Counts the `evaluated` files that are in `training_files` or are copies of one.
fn count_shared(evaluated: &[PathBuf], training_files: &[PathBuf]) -> u64 {
    // Match by path first, and compare only the remaining files by content.
    let paths = BTreeSet::from_iter(training_files.iter().filter_map(|path| canonical(path)));
    let is_unmatched = |path: &&PathBuf| canonical(path).is_none_or(|path| !paths.contains(&path));
    let unmatched = Vec::from_iter(evaluated.iter().filter(is_unmatched));
    let must_match_name = training_files.len() > MAX_FILES_FOR_RENAMED_COPIES;
    let files = Files::default().with_archives(true);
    let digest = |path: &Path| {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(files.stream(path).ok()?.0).ok()?;
        Some(*hasher.finalize().as_bytes())
    };
    // Hash only files whose size (and name, if required) matches. `files.stream` returns a reader
    // and the size.
    let key = |path: &Path| {
        let name = path
            .file_name()
            .filter(|_| must_match_name)
            .map(PathBuf::from);
        Some((files.stream(path).ok()?.1, name))
    };
    // For each key of an unmatched file, collect the hashes of the training files with that key.
    let keys = unmatched.iter().filter_map(|path| key(path));
    let mut digests = BTreeMap::from_iter(keys.map(|key| (key, BTreeSet::new())));
    for path in training_files {
        if let Some(candidates) = key(path).and_then(|key| digests.get_mut(&key)) {
            candidates.extend(digest(path));
        }
    }
    let copies = unmatched.iter().filter(|path| {
        let candidates = key(path).and_then(|key| digests.get(&key));
        candidates.is_some_and(|hashes| {
            !hashes.is_empty() && digest(path).is_some_and(|hash| hashes.contains(&hash))
        })
    });
    (evaluated.len() - unmatched.len() + copies.count()) as u64
}

/// Canonicalizes a path, including one that points into an archive (`all.tar/0.jpg`).
fn canonical(path: &Path) -> Option<PathBuf> {
    let resolve = |file: &Path| {
        Some(
            file.canonicalize()
                .ok()?
                .join(path.strip_prefix(file).ok()?),
        )
    };
    path.ancestors().find_map(resolve)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_links_copies_and_archive_entries_but_not_other_files_of_equal_size() {
        let folder = tempfile::tempdir().unwrap();
        let path_to = |name: &str| folder.path().join(name);
        for (name, text) in [("a", "1"), ("copy", "1"), ("b", "2"), ("all.tar", "")] {
            std::fs::write(path_to(name), text).unwrap();
        }
        std::os::unix::fs::symlink(path_to("all.tar"), path_to("link.tar")).unwrap();
        let training_files = ["a", "all.tar/0.jpg"].map(path_to);
        assert_eq!(
            count_shared(
                &["a", "copy", "link.tar/0.jpg"].map(path_to),
                &training_files
            ),
            3
        );
        assert_eq!(
            count_shared(&["b", "all.tar/1.jpg"].map(path_to), &training_files),
            0
        );
    }
}
