//! How a report names a sample's file.

use std::path::{Path, PathBuf};

use url::Url;

use super::escape;

/// The file's name and its folder, which often is its class. It unfolds to the whole path.
pub(super) fn short_name(file: &str) -> String {
    let parts = Vec::from_iter(Path::new(file).iter());
    let short = PathBuf::from_iter(&parts[parts.len().saturating_sub(2)..]);
    format!(
        "<details><summary>{}</summary><code class=\"path\">{}</code></details>",
        escape(&short.to_string_lossy()),
        escape(file)
    )
}

/// `None` unless the file is on this machine; members of archives and streamed objects are not.
pub(super) fn link_to_original(file: &str) -> Option<String> {
    let path = std::fs::canonicalize(file).ok()?;
    if !path.is_file() {
        return None;
    }
    let url = Url::from_file_path(path).ok()?;
    Some(format!("<a href=\"{}\">original</a>", escape(url.as_str())))
}
