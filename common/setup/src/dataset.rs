//! Downloads the demo dataset, Fashion-MNIST, from Debian's package or else from its authors'
//! repository.
//!
//! The two sources compress the files differently, so hashes are checked after decompression.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use flate2::read::MultiGzDecoder;
use sha2::{Digest, Sha256};

use crate::staging::{self, Staging};
use crate::{commands, fetch, installed, progress};

const PACKAGE: &str = "dataset-fashion-mnist";
/// The repository of the dataset's authors. Downloads from it are verified against the hashes
/// below.
const UPSTREAM: &str =
    "https://raw.githubusercontent.com/zalandoresearch/fashion-mnist/master/data/fashion";
const DOWNLOAD_BYTES: u64 = 30_900_000;
/// Space for the package, its unpacked content and the installed files.
const REQUIRED_SPACE_BYTES: u64 = 120_000_000;
/// Recorded in the installation's manifest, to recognize what the folder holds.
const IDENTITY: &str = "Fashion-MNIST, as published";

struct DatasetFile {
    name: &'static str,
    /// The decompressed size, including the IDX header.
    bytes: u64,
    /// The hash of the decompressed content.
    sha256: &'static str,
}

const FILES: [DatasetFile; 4] = [
    DatasetFile {
        name: "train-images-idx3-ubyte.gz",
        bytes: 47_040_016,
        sha256: "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
    },
    DatasetFile {
        name: "train-labels-idx1-ubyte.gz",
        bytes: 60_008,
        sha256: "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9",
    },
    DatasetFile {
        name: "t10k-images-idx3-ubyte.gz",
        bytes: 7_840_016,
        sha256: "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
    },
    DatasetFile {
        name: "t10k-labels-idx1-ubyte.gz",
        bytes: 10_008,
        sha256: "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34",
    },
];

/// Whether the dataset still has to be downloaded, which may need Python.
pub fn is_missing(destination: &Path) -> bool {
    installed::find_mismatch(destination, IDENTITY).is_some()
}

/// Ensures that `destination` holds the four files. A download replaces the whole folder.
pub fn ensure_installed(destination: &Path) -> Result<()> {
    let _lock = staging::lock(destination.parent().unwrap_or(destination))?;
    if !is_missing(destination) {
        return Ok(());
    }
    fetch_from_any(
        destination,
        &[
            ("Debian's package", &from_debian),
            ("its authors", &from_upstream),
        ],
    )
}

/// A source's name, and a function that downloads the four `.gz` files into a staging subfolder and
/// returns that folder.
type Source<'a> = (&'a str, &'a dyn Fn(&Staging) -> Result<PathBuf>);

/// Tries the sources in order, and installs the files of the first one that passes verification.
fn fetch_from_any(destination: &Path, sources: &[Source<'_>]) -> Result<()> {
    let mut reasons = String::new();
    for (name, source) in sources {
        let staging = Staging::new(destination)?;
        staging::require_free_space(
            staging.folder(),
            REQUIRED_SPACE_BYTES,
            "fetching Fashion-MNIST",
        )?;
        let fetched = source(&staging).and_then(|finished| {
            verify_all(&finished)?;
            installed::write_manifest(&finished, IDENTITY)?;
            staging.commit(&finished)
        });
        match fetched {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push_str(&format!("\n  from {name}: {error:#}")),
        }
    }
    bail!(
        "Fashion-MNIST could not be fetched; no partial files remain, so run the same command to \
         retry{reasons}"
    )
}

fn from_debian(staging: &Staging) -> Result<PathBuf> {
    let download_folder = staging.subfolder("arriving")?;
    let download = || {
        let mut apt = Command::new("apt-get");
        apt.args(["download", "--quiet", PACKAGE])
            .current_dir(&download_folder);
        commands::capture(&mut apt, &format!("apt-get download {PACKAGE}"))
    };
    let result = progress::while_downloading(&download_folder, DOWNLOAD_BYTES, || {
        // The usual cause of failure is a missing or stale package list, which only root can
        // update.
        download().or_else(|error| {
            if commands::is_missing_program(&error) || !rustix::process::geteuid().is_root() {
                return Err(error);
            }
            commands::capture(
                Command::new("apt-get").args(["update", "--quiet"]),
                "apt-get update",
            )?;
            download()
        })
    });
    result.map_err(|error| {
        if commands::is_missing_program(&error) {
            error.context("apt-get is not available")
        } else {
            error
        }
    })?;
    let package = fs::read_dir(&download_folder)?.flatten().next();
    let package = package.with_context(|| {
        format!(
            "apt-get did not download {PACKAGE} to {}",
            download_folder.display()
        )
    })?;
    let unpacked = staging.subfolder("unpacked")?;
    let mut unpack = Command::new("dpkg-deb");
    unpack.arg("--extract").arg(package.path()).arg(&unpacked);
    commands::capture(&mut unpack, "unpacking the package")?;
    let finished = staging.subfolder("finished")?;
    for dataset_file in &FILES {
        let from = unpacked
            .join("usr/share/datasets/fashion-mnist")
            .join(dataset_file.name);
        fs::rename(&from, finished.join(dataset_file.name)).with_context(|| {
            format!(
                "the downloaded Debian package is missing {}",
                from.display()
            )
        })?;
    }
    Ok(finished)
}

fn from_upstream(staging: &Staging) -> Result<PathBuf> {
    let finished = staging.subfolder("finished")?;
    progress::while_downloading(&finished, DOWNLOAD_BYTES, || {
        FILES.iter().try_for_each(|dataset_file| {
            fetch::download(
                &format!("{UPSTREAM}/{}", dataset_file.name),
                &finished.join(dataset_file.name),
            )
        })
    })?;
    Ok(finished)
}

fn verify_all(folder: &Path) -> Result<()> {
    FILES
        .iter()
        .try_for_each(|dataset_file| verify_file(folder, dataset_file))
}

fn verify_file(folder: &Path, dataset_file: &DatasetFile) -> Result<()> {
    let path = folder.join(dataset_file.name);
    let display_path = path.display();
    let file = File::open(&path).with_context(|| format!("cannot open {display_path}"))?;
    // One byte more than expected is enough to see that a stream is too long.
    let mut stream = MultiGzDecoder::new(file).take(dataset_file.bytes + 1);
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    let mut bytes = 0;
    loop {
        let read = stream
            .read(&mut buffer)
            .with_context(|| format!("cannot decompress {display_path}"))?;
        if read == 0 {
            break;
        }
        hasher.update(&buffer[..read]);
        bytes += read as u64;
    }
    let sha256: String = hasher
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    if bytes != dataset_file.bytes || sha256 != dataset_file.sha256 {
        bail!(
            "checksum mismatch: {} decompresses to {bytes} bytes with SHA-256 {sha256}; expected \
             {} bytes with SHA-256 {}",
            dataset_file.name,
            dataset_file.bytes,
            dataset_file.sha256
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const SMALL: DatasetFile = DatasetFile {
        name: "small.gz",
        bytes: 5,
        // The hash of "hello".
        sha256: "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824",
    };

    fn write_gzip(folder: &Path, name: &str, text: &str) {
        let mut encoder = GzEncoder::new(
            File::create(folder.join(name)).unwrap(),
            Compression::fast(),
        );
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap();
    }

    #[test]
    fn verification_accepts_only_the_expected_content() {
        let folder = tempfile::tempdir().unwrap();
        write_gzip(folder.path(), "small.gz", "hello");
        verify_file(folder.path(), &SMALL).unwrap();
        for other in ["hellO", "hell", "hello there"] {
            write_gzip(folder.path(), "small.gz", other);
            let text = verify_file(folder.path(), &SMALL).unwrap_err().to_string();
            assert!(
                text.contains("small.gz") && text.contains(SMALL.sha256),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_gzip_error_names_the_file() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("small.gz"), "<html>404</html>").unwrap();
        let text = format!("{:#}", verify_file(folder.path(), &SMALL).unwrap_err());
        assert!(
            text.contains("cannot decompress") && text.contains("small.gz"),
            "{text}"
        );
    }

    #[test]
    fn failure_of_all_sources_reports_each_reason_and_leaves_no_files() {
        let root = tempfile::tempdir().unwrap();
        let destination = root.path().join("fashion-mnist");
        let corrupt = |staging: &Staging| {
            let finished = staging.subfolder("finished")?;
            for dataset_file in &FILES {
                write_gzip(&finished, dataset_file.name, "not these");
            }
            Ok(finished)
        };
        let broken = |_: &Staging| -> Result<PathBuf> { bail!("no route to host") };
        let error =
            fetch_from_any(&destination, &[("here", &corrupt), ("there", &broken)]).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("from here: checksum mismatch: train-images") && text.contains("SHA-256"),
            "{text}"
        );
        assert!(text.contains("from there: no route to host"), "{text}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
}
