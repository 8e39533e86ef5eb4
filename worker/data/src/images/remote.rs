//! Images in buckets and on web servers: which files an address means.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use convoy_stores::{Environment, Remote, RemoteFile, StoreError, file_name, relative_name};

use super::error::ImagesError;
use super::folders::{has_extension, is_image, is_left_behind};
use super::layouts::{parquet, webdataset};
use super::sheet::{self, FILES, Sheet};
use super::sources;
use super::unused::LABEL_FILES;
use crate::files::archive::Format;

/// A Parquet file ends with the length of its footer and four magic bytes.
const PARQUET_TAIL_BYTES: u64 = 8;

/// The files that an address in `data.train`, `data.test` or `data.validation` means.
#[derive(Debug)]
pub struct RemoteFiles {
    /// The folder that holds them.
    pub remote: Remote,
    /// Sorted by name. Those that a manifest lists have no size and version unless their bucket
    /// can be listed, and may turn out to be missing.
    pub files: Vec<RemoteFile>,
    /// The file name or pattern to open in a copy of the folder; empty for the folder itself.
    pub entry: String,
}

/// Finds the files of an address. Nothing is downloaded but a manifest, or the footer of a Parquet
/// file, which shows whether it is one.
///
/// # Errors
/// If the address can't be read, names no file, or names a manifest that is wrong.
pub fn remote_files(address: &str) -> Result<RemoteFiles, ImagesError> {
    remote_files_with(address, &Environment::from_process())
}

/// [`remote_files`] with other variables than those of this process.
///
/// # Errors
/// As [`remote_files`].
pub fn remote_files_with(
    address: &str,
    environment: &Environment,
) -> Result<RemoteFiles, ImagesError> {
    let name = file_name(address)?;
    let numbered = sources::numbered(&name);
    let is_zip = Format::from_path(Path::new(&name)) == Some(Format::Zip);
    let is_file = sources::is_manifest(&name) || sources::is_packed(&name) || is_zip;
    let (remote, entry) = match numbered.is_some() || name.contains('*') || is_file {
        true => (
            Remote::open_parent_with(address, environment)?,
            relative_name(&name)?,
        ),
        false => (Remote::open_with(address, environment)?, String::new()),
    };
    let mut files = match (numbered, entry.split_once('*')) {
        (Some(names), _) => with_classes(&remote, remote.stat_all(&names.collect::<Vec<_>>())?)?,
        (None, Some((start, _))) => with_classes(&remote, listed(&remote, start, &entry)?)?,
        (None, None) if is_file => one_file(&remote, remote.stat(&entry)?)?,
        (None, None) => listed(&remote, "", &entry)?,
    };
    files.sort_by(|a, b| a.name.cmp(&b.name));
    files.dedup_by(|a, b| a.name == b.name);
    Ok(RemoteFiles {
        remote,
        files,
        entry,
    })
}

/// The files of a folder or a pattern, whose names all begin with `start`.
fn listed(remote: &Remote, start: &str, entry: &str) -> Result<Vec<RemoteFile>, StoreError> {
    let mut files = remote.list_starting_with(start)?;
    // Beside loose images, a zip archive is what they were unpacked from.
    let has_images = files.iter().any(|file| is_image(Path::new(&file.name)));
    files.retain(|file| is_meant(entry, &file.name, has_images));
    if files.is_empty() {
        let address = format!("{}/{entry}", remote.address());
        return Err(StoreError::Missing { address });
    }
    Ok(files)
}

/// Whether a file of a listing belongs to a pattern, or to the folder if `entry` is empty.
fn is_meant(entry: &str, file: &str, has_images: bool) -> bool {
    if !entry.is_empty() {
        return !file.contains('/') && sources::fits(entry, file);
    }
    let name = file.rsplit('/').next().unwrap_or(file);
    let is_data = is_image(Path::new(file))
        || sources::is_packed(name)
        || has_extension(Path::new(name), &LABEL_FILES)
        || (!has_images && has_extension(Path::new(name), &["zip"]));
    is_data && !file.split('/').any(is_left_behind)
}

/// Adds the names of classes beside shards, which not all have.
fn with_classes(
    remote: &Remote,
    mut files: Vec<RemoteFile>,
) -> Result<Vec<RemoteFile>, StoreError> {
    match remote.stat(webdataset::CLASSES) {
        Ok(classes) => files.push(classes),
        // S3 reports a missing file as forbidden to a client that may not list its bucket.
        Err(StoreError::Missing { .. } | StoreError::Forbidden { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(files)
}

/// An archive or a table of images, or a manifest with the files that it lists.
fn one_file(remote: &Remote, file: RemoteFile) -> Result<Vec<RemoteFile>, ImagesError> {
    let is_table = has_extension(Path::new(&file.name), &["parquet"]);
    if !is_table && !sources::is_manifest(&file.name) {
        return Ok(with_classes(remote, vec![file])?);
    }
    let address = PathBuf::from(format!("{}/{}", remote.address(), file.name));
    let names =
        manifest_names(remote, &file, is_table).map_err(|error| located(error, &address))?;
    let Some(names) = names else {
        return Ok(with_classes(remote, vec![file])?);
    };
    let mut files = vec![file];
    files.extend(remote.describe(&names)?);
    Ok(files)
}

/// The files that a manifest lists; none if it is a Parquet file with the images in it.
fn manifest_names(
    remote: &Remote,
    file: &RemoteFile,
    is_table: bool,
) -> Result<Option<Vec<String>>, ImagesError> {
    let ending = file.name.rsplit('.').next().unwrap_or_default();
    let copy = tempfile::Builder::new()
        .suffix(&format!(".{ending}"))
        .tempfile();
    let copy = copy.map_err(temporary_file_error)?;
    if let Some(bytes) = file.bytes.filter(|_| is_table) {
        copy_footer(remote, file, bytes, copy.as_file())?;
        if !parquet::is_manifest(copy.path())? {
            return Ok(None);
        }
    }
    match copy_from(remote, file, 0, copy.as_file()) {
        // Its server names no size, and only images make a table so large.
        Err(ImagesError::Store(StoreError::Sink { source, .. }))
            if is_table && file.bytes.is_none() && source.kind() == io::ErrorKind::FileTooLarge =>
        {
            return Ok(None);
        }
        copied => copied?,
    }
    if is_table && !parquet::is_manifest(copy.path())? {
        return Ok(None);
    }
    let (sheet, mut names) = (Sheet::open(copy.path(), true)?, Vec::new());
    let column = sheet.find_column(&FILES).ok_or_else(|| {
        let reason = format!(
            "there is no column {:?}; the columns are {}; for other columns, name the folder in its bucket, or an archive",
            FILES[0],
            super::error::listed(&sheet.header)
        );
        super::error::wrong(copy.path(), 1, reason)
    })?;
    sheet.each_row(&mut |_, row| {
        // Manifests from Windows have other slashes.
        names.extend(sheet::scalar(&row[&column]).map(|name| name.replace('\\', "/")));
        Ok(())
    })?;
    Ok(Some(names))
}

/// Writes the footer of a Parquet file of so many `bytes` to the same offset of a sparse `copy`.
fn copy_footer(
    remote: &Remote,
    file: &RemoteFile,
    bytes: u64,
    copy: &File,
) -> Result<(), ImagesError> {
    let Some(tail) = bytes.checked_sub(PARQUET_TAIL_BYTES) else {
        return Ok(());
    };
    copy_from(remote, file, tail, copy)?;
    let mut length = [0; 4];
    copy.read_exact_at(&mut length, tail)
        .map_err(temporary_file_error)?;
    match tail.checked_sub(u32::from_le_bytes(length).into()) {
        Some(footer) => copy_from(remote, file, footer, copy),
        // The reader says what is wrong with it.
        None => Ok(()),
    }
}

fn copy_from(
    remote: &Remote,
    file: &RemoteFile,
    offset: u64,
    mut copy: &File,
) -> Result<(), ImagesError> {
    copy.seek(SeekFrom::Start(offset))
        .map_err(temporary_file_error)?;
    let mut sink = Limited {
        file: copy,
        bytes_left: sheet::MAX_BYTES,
    };
    Ok(remote.read(file, offset, &mut sink)?)
}

/// Takes no more than a manifest may have.
struct Limited<'a> {
    file: &'a File,
    bytes_left: u64,
}

impl Write for Limited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.bytes_left {
            let reason = format!("a manifest has at most {} bytes", sheet::MAX_BYTES);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
        }
        let written = self.file.write(bytes)?;
        self.bytes_left -= written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn temporary_file_error(source: io::Error) -> ImagesError {
    convoy_files::FileError::new("write a file in", &std::env::temp_dir(), source).into()
}

/// Names the address in an error about its temporary copy.
fn located(mut error: ImagesError, address: &Path) -> ImagesError {
    if let ImagesError::Manifest { path, .. } | ImagesError::Unusable { path, .. } = &mut error {
        address.clone_into(path);
    }
    error
}
