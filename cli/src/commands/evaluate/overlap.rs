//! Counts the evaluated samples that are in the training split of the model's job.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use convoy_checkpoint::WeightsFile;
use convoy_cli::spec_file::{download_store, open_data};
use convoy_common::spec::{DataFiles, JobSpec};
use convoy_data::Files;

use crate::arguments::EvaluateArguments;
use crate::checkpoints::job_named;
use crate::commands::block_on;
use crate::commands::export::spec_of_run;
use crate::commands::predict::predictor::Results;
use crate::job_place::FoundJob;

/// Among more training files, most share their length with an evaluated one by chance, and would
/// have to be read. A copy must then have the same name too.
const MAX_FILES_FOR_RENAMED_COPIES: usize = 50_000;

/// Fails if the job or its data are not found from this machine.
pub(super) fn training_samples(
    arguments: &EvaluateArguments,
    model: &Path,
    results: &Results,
) -> anyhow::Result<u64> {
    let file = WeightsFile::open(model)?;
    let spec = job_spec(arguments, &file)?.context("the model's job was not found")?;
    ensure!(
        matches!(spec.data.files, DataFiles::Images(_)),
        "the job's data are no image files"
    );
    let measured = results.samples.iter().filter(|one| one.error.is_none());
    let measured = Vec::from_iter(measured.map(|one| PathBuf::from(&one.file_name)));
    let is_downloaded = |store: PathBuf| measured.iter().any(|path| path.starts_with(&store));
    ensure!(
        download_store(&spec).is_none_or(is_downloaded),
        "the job's data would have to be downloaded"
    );
    let splits = open_data(&spec.data, &file.trained_model()?.model_spec(model));
    let train = splits.context("the job's data can't be opened here")?.train;
    let trained = Vec::from_iter((0..train.len()).filter_map(|index| train.path(index)));
    let shared = count_shared(&measured, &trained);
    let are_files = |paths: &[PathBuf]| paths.first().is_none_or(|path| path.is_file());
    ensure!(
        shared > 0
            || trained.len() <= MAX_FILES_FOR_RENAMED_COPIES
            || (are_files(&measured) && are_files(&trained)),
        "among more than {MAX_FILES_FOR_RENAMED_COPIES} training images, copies are found by their names, which archives may not keep"
    );
    Ok(shared)
}

/// The relative paths of a cluster's job start from the folder of a spec in `--data`, or else from
/// the working directory.
fn job_spec(arguments: &EvaluateArguments, file: &WeightsFile) -> anyhow::Result<Option<JobSpec>> {
    let EvaluateArguments { model, data, .. } = arguments;
    let local = spec_of_run(&model.place, file)?;
    let Some(job) = job_named(&model.model).filter(|_| local.is_none()) else {
        return Ok(local);
    };
    let ask = async |found: &FoundJob| Ok(found.jobs.spec(&found.id).await?.spec_json);
    let mut spec = JobSpec::from_masked_json(&block_on(model.place.with_job(&job, ask))?)?;
    let is_spec = data.extension().is_some_and(|ending| ending == "toml");
    let folder = data.parent().filter(|_| is_spec).unwrap_or(Path::new(""));
    spec.resolve_paths(&std::env::current_dir()?.join(folder));
    Ok(Some(spec))
}

/// How many of `measured` are in `trained`, or are copies of files there.
fn count_shared(measured: &[PathBuf], trained: &[PathBuf]) -> u64 {
    let paths = BTreeSet::from_iter(trained.iter().filter_map(|path| canonical(path)));
    let is_other = |path: &&PathBuf| canonical(path).is_none_or(|path| !paths.contains(&path));
    let others = Vec::from_iter(measured.iter().filter(is_other));
    let needs_name = trained.len() > MAX_FILES_FOR_RENAMED_COPIES;
    let files = Files::default().with_archives(true);
    let digest = |path: &Path| {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(files.stream(path).ok()?.0).ok()?;
        Some(*hasher.finalize().as_bytes())
    };
    let key = |path: &Path| {
        let name = path.file_name().filter(|_| needs_name).map(PathBuf::from);
        Some((files.stream(path).ok()?.1, name))
    };
    let keys = others.iter().filter_map(|path| key(path));
    let mut digests = BTreeMap::from_iter(keys.map(|key| (key, BTreeSet::new())));
    for path in trained {
        if let Some(candidates) = key(path).and_then(|key| digests.get_mut(&key)) {
            candidates.extend(digest(path));
        }
    }
    let copies = others.iter().filter(|path| {
        let candidates = key(path).and_then(|key| digests.get(&key));
        candidates.is_some_and(|all| {
            !all.is_empty() && digest(path).is_some_and(|own| all.contains(&own))
        })
    });
    (measured.len() - others.len() + copies.count()) as u64
}

/// Also for an image in an archive, which is named as if that were a folder.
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
    fn links_copies_and_members_of_archives_count_and_other_files_of_that_length_do_not() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for (name, text) in [("a", "1"), ("copy", "1"), ("b", "2"), ("all.tar", "")] {
            std::fs::write(at(name), text).unwrap();
        }
        std::os::unix::fs::symlink(at("all.tar"), at("link.tar")).unwrap();
        let trained = ["a", "all.tar/0.jpg"].map(at);
        assert_eq!(
            count_shared(&["a", "copy", "link.tar/0.jpg"].map(at), &trained),
            3
        );
        assert_eq!(count_shared(&["b", "all.tar/1.jpg"].map(at), &trained), 0);
    }
}
