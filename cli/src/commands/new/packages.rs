//! Suggests a `[packages]` table for the spec that `convoy new` generates, if the script's project
//! has a file that lists its Python dependencies.

use convoy_cli::failure::emit;
use convoy_cli::formatting::printable;
use convoy_cli::packages::find_packages_file;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::JobSpec;

use super::quote_path;

/// Prints a note about the dependency file, and returns the table as commented-out TOML. Returns an
/// empty string if there is no such file, or if the spec already has `[packages]`.
pub(super) fn propose(draft: &JobSpec) -> anyhow::Result<String> {
    let python = draft.python.as_ref().filter(|_| draft.packages.is_none());
    let Some(file) =
        python.and_then(|python| find_packages_file(python.code_folder(), &python.script))
    else {
        return Ok(String::new());
    };
    let file = printable(&quote_path(&file)?);
    emit(&Diagnostic::note(format!(
        "to have the packages in {file} installed wherever the job runs, add --set \
         packages.file={file}, or uncomment [packages] in the spec"
    )));
    Ok(format!(
        "\n# [packages]   # installed on each node, and used instead of the node's own \
         packages\n# file = {file}\n"
    ))
}
