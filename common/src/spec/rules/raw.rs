//! Cross-field validation of a job spec's `[data]` with `format = "raw"`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::path;
use crate::document::{Finding, quoted};
use crate::spec::{DataFiles, DataSpec, JobSpec, RawSpec, is_default, is_remote};

/// Each path is listed with requests of its own.
const MAX_LOCATIONS: usize = 1_000;

const COMPRESSED_ENDINGS: [&str; 6] = [".gz", ".tgz", ".zst", ".xz", ".bz2", ".zip"];

pub(super) fn check(spec: &JobSpec, data: &DataSpec) -> Vec<Finding> {
    let DataFiles::Raw(raw) = &data.files else {
        let finding = Finding::key(path("python.decode"), "needs data.format = \"raw\"");
        let finding = finding.note("set that, or remove this key");
        return Vec::from_iter(spec.has_decode().then_some(finding));
    };
    let mut findings = check_image_keys(spec, data);
    if !spec.has_decode() {
        let finding = Finding::value(path("data.format"), "needs a script that decodes samples");
        findings.push(finding.note("set python.decode = true, and define decode(sample)"));
    }
    findings.extend(check_training_split(raw));
    findings.extend(check_locations(&data.files.locations()));
    findings
}

fn check_image_keys(spec: &JobSpec, data: &DataSpec) -> Vec<Finding> {
    let has_cache = spec.training.image_cache_mb.is_some();
    let keys = [
        ("data.mean", !data.mean.is_empty()),
        ("data.std", !data.std.is_empty()),
        ("data.augment", !is_default(&data.augment)),
        ("model.task", !is_default(&spec.model.task)),
        ("model.classes", spec.model.classes.is_some()),
        ("training.image_cache_mb", has_cache),
    ];
    let mut findings = Vec::new();
    for (key, _) in keys.into_iter().filter(|(_, is_set)| *is_set) {
        let finding = Finding::key(path(key), "has no effect with data.format = \"raw\"");
        findings.push(finding.note("remove it: the script's decode() prepares each sample"));
    }
    findings
}

fn check_training_split(raw: &RawSpec) -> Option<Finding> {
    if raw.train.is_empty() && raw.sources.is_empty() {
        let finding = Finding::value(path("data.train"), "this key is missing");
        return Some(
            finding.note("set it to tar shards or Parquet files, or add [[data.sources]]"),
        );
    }
    if !raw.train.is_empty() && !raw.sources.is_empty() {
        let finding = Finding::key(path("data.train"), "conflicts with data.sources");
        return Some(finding.note("remove it, or make it one of the sources"));
    }
    let mut names = BTreeSet::new();
    let repeated = (raw.sources.iter()).position(|source| !names.insert(&source.name))?;
    let name = quoted(&raw.sources[repeated].name);
    let key = path("data.sources").index(repeated).key("name");
    Some(Finding::value(key, format!("two sources are named {name}")).note("rename one of them"))
}

/// The messages name no URL, since it may have a signature.
fn check_locations(locations: &[PathBuf]) -> Option<Finding> {
    let is_compressed = |location: &PathBuf| {
        let text = location.to_string_lossy().to_lowercase();
        COMPRESSED_ENDINGS.iter().any(|end| text.ends_with(end))
    };
    let urls = locations.iter().filter(|path| is_remote(path)).count();
    let (reason, note) = if locations.len() > MAX_LOCATIONS {
        (
            format!(
                "has {} paths; the limit is {MAX_LOCATIONS}",
                locations.len()
            ),
            "name several files with a pattern, such as train-{000..127}.tar",
        )
    } else if locations.iter().any(|path| path.as_os_str().is_empty()) {
        ("has an empty path".to_owned(), "remove the last \"::\"")
    } else if 0 < urls && urls < locations.len() {
        (
            "has both URLs and local paths".to_owned(),
            "upload the local files, or download the others",
        )
    } else if locations.iter().any(is_compressed) {
        (
            "names compressed archives, which can't be read in parts".to_owned(),
            "decompress them into plain .tar files, for example with gunzip",
        )
    } else {
        return None;
    };
    Some(Finding::value(path("data"), reason).note(note))
}
