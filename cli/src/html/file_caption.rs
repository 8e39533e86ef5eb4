//! Renders the file name of a sample, and a link to the file, for the HTML reports.

use std::path::{Path, PathBuf};

use url::Url;

use super::escape;

/// Shows the file's name and its parent folder, which is often the sample's class. Clicking it
/// expands the whole path.
pub(super) fn short_name(file: &str) -> String {
    let parts = Vec::from_iter(Path::new(file).iter());
    let short = PathBuf::from_iter(&parts[parts.len().saturating_sub(2)..]);
    format!(
        "<details><summary>{}</summary><code class=\"path\">{}</code></details>",
        escape(&short.to_string_lossy()),
        escape(file)
    )
}

/// Returns a link to the file, or `None` if it is not a file on this machine, such as a member of
/// an archive or a streamed object.
pub(super) fn link_to_original(file: &str) -> Option<String> {
    let path = std::fs::canonicalize(file).ok()?;
    if !path.is_file() {
        return None;
    }
    let url = Url::from_file_path(path).ok()?;
    Some(format!("<a href=\"{}\">original</a>", escape(url.as_str())))
}
