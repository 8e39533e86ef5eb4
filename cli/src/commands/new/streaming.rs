//! Decides whether the spec that `convoy new` generates streams remote data during training, or
//! downloads all of it beforehand.

use std::path::Path;

use convoy_cli::failure::UsageError;
use convoy_cli::formatting::size;
use convoy_cli::spec_file::{Workload, with_files};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::is_remote;
use convoy_data::Files;
use convoy_inputs::Store;
use convoy_output::print_line;

use crate::arguments::NewArguments;

/// Returns the source through which `data` is read. It streams if `--stream` is given, or if a
/// download would not fit in the user's input store (the local cache of job inputs). Otherwise it
/// reads from disk.
pub(super) fn choose_source(data: &Path, arguments: &NewArguments) -> anyhow::Result<Files> {
    let disk = Files::default();
    if arguments.stream && !is_remote(data) {
        let error = UsageError::new(format!(
            "--stream is for URLs, but {data:?} is a local path"
        ));
        return Err(error
            .hint("remove the flag, since local files are read in place")
            .into());
    }
    if arguments.no_stream || !is_remote(data) {
        return Ok(disk);
    }
    if !arguments.stream {
        let needed = with_files(&disk, |disk| disk.download_bytes(data))?;
        let capacity = Store::for_user().capacity_bytes();
        if needed <= capacity {
            return Ok(disk);
        }
        let (needed, capacity) = (size(needed), size(capacity));
        print_line(format_args!(
            "the data will be streamed (data.stream): a download needs {needed}, but the local \
             cache only has room for {capacity}"
        ));
    }
    Ok(with_files(&disk, |disk| {
        disk.sampling(&[data.into()], None)
    })?)
}

/// Returns a note that suggests setting `model.classes`, if the classes are numbered and only a
/// sample of the data was read. The key is not written automatically, since the sample may lack the
/// highest classes.
pub(super) fn classes_note(workload: &Workload) -> Option<Diagnostic> {
    let numbers = workload
        .class_names
        .iter()
        .map(|name| name.parse::<u32>().ok());
    // The number of classes is the highest class number plus one. Any name that is not a number
    // makes the function return `None`.
    let classes = u64::from(numbers.collect::<Option<Vec<_>>>()?.into_iter().max()?) + 1;
    workload.is_sampled.then(|| {
        Diagnostic::note(format!(
            "to make jobs start faster, set model.classes to {classes} or more; they can then \
             take the sample counts from the dataset's _info.json"
        ))
    })
}
