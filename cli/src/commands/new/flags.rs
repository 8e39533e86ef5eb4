//! Checks that the flags of `convoy new` fit its argument, which is a script or a dataset.

use convoy_cli::failure::UsageError;

use crate::arguments::NewArguments;

/// Whether the argument of `convoy new` is a script rather than a dataset. Fails if a flag does not
/// apply to that kind of argument.
pub(super) fn is_script(arguments: &NewArguments) -> Result<bool, UsageError> {
    let path = &arguments.folder;
    let is_script = path
        .extension()
        .is_some_and(|ending| ending.eq_ignore_ascii_case("py"))
        && !path.is_dir();
    let has_script_flags = arguments.data.is_some() || arguments.python.is_some();
    let has_data_flags = arguments.task.is_some()
        || arguments.ignore_index.is_some()
        || arguments.box_format.is_some()
        || arguments.skip_broken
        || arguments.stream
        || arguments.no_stream
        || arguments.reading.is_set();
    let (headline, hint) = match is_script {
        false if has_script_flags && path.extension().is_some_and(|ending| ending == "ipynb") => (
            "a notebook can't be run as a job",
            "convert it with `jupyter nbconvert --to script`, and pass the .py file",
        ),
        false if has_script_flags => (
            "--data and --python are for a script",
            "pass a .py file, or remove these flags",
        ),
        false if !arguments.settings.is_empty() => (
            "`convoy new` takes --set only for a script",
            "remove --set, then edit the spec that it writes, or pass --set to `convoy run`",
        ),
        false if !arguments.script_arguments.is_empty() => (
            "the arguments after -- are for a script",
            "pass a .py file, or remove the arguments",
        ),
        true if arguments.network.is_some() || arguments.all_layers => (
            "a script builds its own model",
            "remove --network and --all-layers",
        ),
        true if has_data_flags && arguments.data.is_none() => (
            "the data layout flags only apply when Convoy loads the data",
            "add --data FOLDER, or remove these flags",
        ),
        true | false => return Ok(is_script),
    };
    Err(UsageError::new(headline).hint(hint))
}
