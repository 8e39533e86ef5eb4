//! Checks that no file mentions a machine-specific path or a private host.

use crate::tree::{File, Finding};

/// Top-level folders whose contents are specific to one machine.
const LOCAL_FOLDERS: [&str; 5] = ["Users", "builds", "home", "root", "work"];

/// The public hosts that files may mention.
const PUBLIC_HOSTS: [&str; 25] = [
    "arxiv.org",
    "crates.io",
    "docs.nvidia.com",
    "docs.astral.sh",
    "docs.rs",
    "doc.rust-lang.org",
    "download.pytorch.org",
    "eslint.org",
    "git-lfs.github.com",
    "github.com",
    "hf.co",
    "huggingface.co",
    "json-schema.org",
    "localhost",
    "opencollective.com",
    "peps.python.org",
    "pytorch.org",
    "raw.githubusercontent.com",
    "rustup.rs",
    "storage.googleapis.com",
    "ui.perfetto.dev",
    "www.apache.org",
    "www.cs.toronto.edu",
    "www.w3.org",
    "yann.lecun.com",
];

/// Finds machine-specific absolute paths and unlisted hosts.
pub(crate) fn findings(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        for folder in LOCAL_FOLDERS {
            if mentions_folder(line, folder) {
                let message = format!("a path below /{folder} exists on one machine only");
                findings.push(Finding::new(&file.path, index + 1, message));
            }
        }
        for host in hosts(line).filter(|host| !is_allowed(host)) {
            let message = format!(
                "{host} is no known public host; the list is in tests/tidy/private_references.rs"
            );
            findings.push(Finding::new(&file.path, index + 1, message));
        }
    }
    findings
}

/// Whether `line` contains an absolute path under `folder`.
fn mentions_folder(line: &str, folder: &str) -> bool {
    let start = format!("/{folder}/");
    line.match_indices(&start).any(|(offset, _)| {
        let before = line[..offset].chars().next_back();
        !before.is_some_and(|ch| ch.is_alphanumeric() || "._-/}>$~*".contains(ch))
    })
}

/// The hosts of the URLs in `line`, excluding placeholders.
fn hosts(line: &str) -> impl Iterator<Item = &str> {
    ["http://", "https://"]
        .into_iter()
        .flat_map(move |scheme| line.split(scheme).skip(1))
        .filter_map(|rest| {
            let is_delimiter = |ch: char| !ch.is_alphanumeric() && !".-_[]{}<>$@".contains(ch);
            let host = rest.split(is_delimiter).next()?.trim_end_matches('.');
            let is_placeholder = host.is_empty() || host.contains(['{', '<', '$', '[']);
            (!is_placeholder).then_some(host)
        })
}

fn is_allowed(host: &str) -> bool {
    let is_address = host.chars().all(|ch| ch.is_ascii_digit() || ch == '.');
    // Allow names reserved for examples and tests (RFC 2606), and names without a dot.
    let is_example = [".example", ".invalid", ".test"]
        .iter()
        .any(|end| host.ends_with(end))
        || host == "example.com"
        || !host.contains('.');
    is_address || is_example || PUBLIC_HOSTS.contains(&host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(line: &str) -> Vec<String> {
        findings(&File::new("README.md", line))
            .into_iter()
            .map(|finding| finding.message)
            .collect()
    }

    #[test]
    fn machine_specific_path_is_found_but_not_in_a_url_or_relative_path() {
        let local_path = ["", "home", "ann", "data"].join("/");
        assert_eq!(
            messages(&format!("cd {local_path}")),
            ["a path below /home exists on one machine only"]
        );
        assert!(messages(&format!("my{local_path} and https://docs.rs{local_path}")).is_empty());
    }

    #[test]
    fn unknown_host_is_found_but_listed_placeholder_and_example_hosts_are_allowed() {
        let unknown = ["https:", "", "mirror.corp.net", "simple"].join("/");
        assert_eq!(messages(&unknown).len(), 1);
        for url in [
            "https://docs.rs/tch",
            "http://127.0.0.1:7000",
            "http://{address}",
            "http://[::1]:1",
            "http://a.example.",
        ] {
            assert!(messages(url).is_empty(), "{url}");
        }
    }
}
