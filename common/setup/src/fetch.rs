//! HTTPS downloads and zip extraction, implemented as inline Python scripts.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::commands;

/// Fails after 60 seconds without data.
const DOWNLOAD_SCRIPT: &str = "
import shutil, sys, urllib.request
with urllib.request.urlopen(sys.argv[1], timeout=60) as source, open(sys.argv[2], 'wb') as target:
    shutil.copyfileobj(source, target)
";

/// Extracts the members that begin with one of the given prefixes; zipfile checks each one's CRC.
const UNZIP_SCRIPT: &str = "
import sys, zipfile
target, archive, prefixes = sys.argv[1], sys.argv[2], tuple(sys.argv[3:])
with zipfile.ZipFile(archive) as wheel:
    members = [m for m in wheel.namelist() if m.startswith(prefixes)]
    if not members:
        sys.exit(f'{archive} holds none of {prefixes}')
    wheel.extractall(target, members)
";

/// The Python of the environment that Convoy is installed in, if it has pip; otherwise `python3`
/// from `PATH`.
pub(crate) fn python() -> Command {
    let sibling = std::env::current_exe().map(|path| path.with_file_name("python3"));
    let path = sibling
        .ok()
        .filter(|python| python.is_file() && python.with_file_name("pip3").is_file());
    Command::new(path.unwrap_or_else(|| "python3".into()))
}

/// Downloads one file. The caller must verify its content.
pub(crate) fn download(url: &str, target: &Path) -> Result<()> {
    let mut python = python();
    python.args(["-I", "-c", DOWNLOAD_SCRIPT, url]).arg(target);
    commands::capture(&mut python, &format!("fetching {url}")).map(drop)
}

/// Unpacks the members of a zip archive whose names begin with one of `prefixes`.
pub(crate) fn unzip(archive: &Path, target: &Path, prefixes: &[&str]) -> Result<()> {
    let mut python = python();
    python
        .args(["-I", "-c", UNZIP_SCRIPT])
        .arg(target)
        .arg(archive)
        .args(prefixes);
    commands::capture(&mut python, &format!("unpacking {}", archive.display())).map(drop)
}
