//! Resolves the address of a dataset in a bucket or on a web server to the list of files to
//! download.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use convoy_stores::{Environment, Remote, RemoteFile, StoreError, file_name, relative_name};

use super::error::ImagesError;
use super::folders::{LABEL_EXTENSIONS, has_extension, is_image, is_junk_name};
use super::layouts::{parquet, webdataset};
use super::sheet::{self, FILE_COLUMNS, Sheet};
use super::sources;
use crate::files::Files;
use crate::files::archive::Format;
use crate::stream::{INDEX_EXTENSION, IndexKind};

/// A Parquet file ends with the length of its footer and four magic bytes.
const PARQUET_TAIL_BYTES: u64 = 8;

/// Up to this many names are looked up with one request each, and more with a listing. A listing is
/// faster, but a server may report a different version for a file there, which would not match the
/// versions that earlier jobs recorded. So it is used only where single requests would take
/// minutes.
const MAX_NAMES_WITHOUT_LISTING: usize = 20_000;

/// The files that an address in `data.train`, `data.test` or `data.validation` refers to.
#[derive(Debug)]
pub(crate) struct RemoteFiles {
    /// The remote folder that contains the files.
    pub(crate) remote: Arc<Remote>,
    /// Sorted by name. Files from a manifest have no size or version unless their bucket can be
    /// listed, and may turn out to be missing.
    pub(crate) files: Vec<RemoteFile>,
    /// The index files of tar shards that were seen, if the address is a folder or has a `*`.
    pub(crate) index_files: Option<Vec<RemoteFile>>,
    /// The file name or pattern to open in a copy of the folder; empty for the folder itself.
    pub(crate) entry: String,
}

/// Lists the files at `address`. Downloads only a manifest (a table of file names), or a Parquet
/// footer to check whether the file is a manifest. Such a temporary copy is read from `disk`.
pub(crate) fn remote_files(
    disk: &Files,
    address: &str,
    environment: &Environment,
) -> Result<RemoteFiles, ImagesError> {
    files_of_kind(disk, address, environment, IndexKind::Images)
}

/// Like [`remote_files`]. For raw samples, lists only the shards that are directly at `address`.
pub(crate) fn files_of_kind(
    disk: &Files,
    address: &str,
    environment: &Environment,
    kind: IndexKind,
) -> Result<RemoteFiles, ImagesError> {
    let (remote, entry) = open(address, environment)?;
    let mut index_files = None;
    let mut list_matching = |prefix: &str| {
        let mut files = remote.list_starting_with(prefix)?;
        let indexes = files
            .iter()
            .filter(|file| has_extension(Path::new(&file.name), &[INDEX_EXTENSION]));
        index_files = Some(indexes.cloned().collect());
        keep_matching(&remote, &mut files, &entry).map(|()| files)
    };
    // `entry` is a range in braces, a pattern with `*`, a single file, or empty for the folder.
    let mut files = match (sources::expand_range(&entry), entry.split_once('*')) {
        (Some(names), _) => add_classes_file(&remote, find_all(&remote, &Vec::from_iter(names))?)?,
        (None, Some((prefix, _))) => add_classes_file(&remote, list_matching(prefix)?)?,
        (None, None) if !entry.is_empty() && kind == IndexKind::Raw => vec![remote.stat(&entry)?],
        (None, None) if !entry.is_empty() => expand_file(disk, &remote, remote.stat(&entry)?)?,
        (None, None) => list_matching("")?,
    };
    if let Some(warning) = remote.skipped_warning() {
        disk.add_listing_warning(warning);
    }
    if kind == IndexKind::Raw {
        let is_shard = |name: &str| sources::is_packed(name) && !is_junk_name(name);
        files.retain(|file| is_shard(&file.name) && !file.name.contains('/'));
        if files.is_empty() {
            return Err(crate::raw::no_shards(Path::new(address)));
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    files.dedup_by(|a, b| a.name == b.name);
    Ok(RemoteFiles {
        remote: remote.into(),
        files,
        index_files,
        entry,
    })
}

/// The addresses of the dataset's files at `address` that were written after `time`. Only a short
/// listing of the bucket is made, so some may be missed.
pub(crate) fn written_after(
    address: &str,
    environment: &Environment,
    time: SystemTime,
    kind: IndexKind,
) -> Result<Vec<String>, ImagesError> {
    let (remote, entry) = open(address, environment)?;
    // A manifest may name any file of its folder.
    let prefix = entry.split_once(['*', '{']).map_or("", |(start, _)| start);
    let mut newer = remote.list_written_after(prefix, time)?;
    if !newer.is_empty() {
        let files = files_of_kind(&Files::default(), address, environment, kind)?.files;
        newer.retain(|newer| {
            files
                .binary_search_by_key(&&newer.name, |file| &file.name)
                .is_ok()
        });
    }
    let file_address = |file: &RemoteFile| format!("{}/{}", remote.address(), file.name);
    Ok(newer.iter().map(file_address).collect())
}

/// Opens the remote folder that contains the data at `address`, without sending a request. Also
/// returns [`RemoteFiles::entry`].
pub(crate) fn open(
    address: &str,
    environment: &Environment,
) -> Result<(Remote, String), StoreError> {
    let entry = entry_of(address)?;
    match entry.is_empty() {
        true => Ok((Remote::open_with(address, environment)?, entry)),
        false => Ok((Remote::open_parent_with(address, environment)?, entry)),
    }
}

/// The file name or pattern at the end of `address`, or an empty string if it names a folder.
pub(crate) fn entry_of(address: &str) -> Result<String, StoreError> {
    let name = file_name(address)?;
    let is_zip = Format::from_path(Path::new(&name)) == Some(Format::Zip);
    let is_file = sources::is_manifest(&name) || sources::is_packed(&name) || is_zip;
    let is_pattern = sources::expand_range(&name).is_some() || name.contains('*');
    match is_pattern || is_file {
        true => relative_name(&name),
        false => Ok(String::new()),
    }
}

/// Looks up the files with these names. If there are very many, uses a listing instead of one
/// request per file.
fn find_all(remote: &Remote, names: &[String]) -> Result<Vec<RemoteFile>, StoreError> {
    if names.len() <= MAX_NAMES_WITHOUT_LISTING {
        return remote.stat_all(names);
    }
    let mut files = remote.describe(names)?;
    let unlisted = files.extract_if(.., |file| file.bytes.is_none() || file.version.is_none());
    let unlisted = Vec::from_iter(unlisted.map(|file| file.name));
    files.extend(remote.stat_all(&unlisted)?);
    Ok(files)
}

/// Keeps the data files of a folder or pattern. Fails if there are none.
fn keep_matching(
    remote: &Remote,
    files: &mut Vec<RemoteFile>,
    entry: &str,
) -> Result<(), StoreError> {
    // A zip archive next to loose images is assumed to be their source, and is skipped.
    let has_images = files.iter().any(|file| is_image(Path::new(&file.name)));
    files.retain(|file| is_included(entry, &file.name, has_images));
    if files.is_empty() {
        let address = format!("{}/{entry}", remote.address());
        return Err(StoreError::Missing { address });
    }
    Ok(())
}

/// Whether `file` matches the pattern `entry` or, if `entry` is empty, is a data file.
fn is_included(entry: &str, file: &str, has_images: bool) -> bool {
    if !entry.is_empty() {
        return !file.contains('/') && sources::matches_pattern(entry, file);
    }
    let name = file.rsplit('/').next().unwrap_or(file);
    let is_data = is_image(Path::new(file))
        || sources::is_packed(name)
        || has_extension(Path::new(name), &LABEL_EXTENSIONS)
        || (!has_images && has_extension(Path::new(name), &["zip"]));
    is_data && !file.split('/').any(is_junk_name)
}

/// Adds the optional class list that is stored next to shards.
fn add_classes_file(
    remote: &Remote,
    mut files: Vec<RemoteFile>,
) -> Result<Vec<RemoteFile>, StoreError> {
    match remote.stat(webdataset::CLASSES_FILE) {
        Ok(classes) => files.push(classes),
        // S3 reports a missing file as forbidden to a client that may not list its bucket.
        Err(StoreError::Missing { .. } | StoreError::Forbidden { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(files)
}

/// Returns a manifest plus the files that it lists, or a shard plus its class list.
fn expand_file(
    disk: &Files,
    remote: &Remote,
    file: RemoteFile,
) -> Result<Vec<RemoteFile>, ImagesError> {
    let is_parquet = has_extension(Path::new(&file.name), &["parquet"]);
    if !is_parquet && !sources::is_manifest(&file.name) {
        return Ok(add_classes_file(remote, vec![file])?);
    }
    let address = PathBuf::from(format!("{}/{}", remote.address(), file.name));
    let names = manifest_names(disk, remote, &file, is_parquet)
        .map_err(|error| with_address(error, &address))?;
    let Some(names) = names else {
        return Ok(add_classes_file(remote, vec![file])?);
    };
    let mut files = vec![file];
    files.extend(remote.describe(&names)?);
    Ok(files)
}

/// The file names in a manifest. Returns `None` for a Parquet file with embedded images.
fn manifest_names(
    disk: &Files,
    remote: &Remote,
    file: &RemoteFile,
    is_parquet: bool,
) -> Result<Option<Vec<String>>, ImagesError> {
    let extension = file.name.rsplit('.').next().unwrap_or_default();
    let copy = tempfile::Builder::new()
        .suffix(&format!(".{extension}"))
        .tempfile();
    let copy = copy.map_err(temporary_file_error)?;
    // Try the footer first, to avoid downloading a large Parquet file that embeds its images.
    if let Some(bytes) = file.bytes.filter(|_| is_parquet) {
        copy_footer(remote, file, bytes, copy.as_file())?;
        if !parquet::is_manifest(disk, copy.path())? {
            return Ok(None);
        }
    }
    match copy_from(remote, file, 0, copy.as_file()) {
        // The server reported no size, but a table this large must contain images.
        Err(ImagesError::Store(StoreError::Sink { source, .. }))
            if is_parquet
                && file.bytes.is_none()
                && source.kind() == io::ErrorKind::FileTooLarge =>
        {
            return Ok(None);
        }
        copied => copied?,
    }
    // Check again, because the footer was not checked above if the file's size is unknown.
    if is_parquet && !parquet::is_manifest(disk, copy.path())? {
        return Ok(None);
    }
    let mut sheet = Sheet::open(disk, copy.path(), true)?;
    sheet.skip_to_column(&FILE_COLUMNS)?;
    let mut names = Vec::new();
    let column = sheet.find_column(&FILE_COLUMNS).ok_or_else(|| {
        let reason = format!(
            "there is no column {:?}; the columns are {}. To use a different column, replace \
             this file's URL with the URL of an archive or of the dataset's folder in a bucket",
            FILE_COLUMNS[0],
            super::error::format_names(&sheet.header)
        );
        super::error::line_error(copy.path(), 1, reason)
    })?;
    sheet.for_each_row(&mut |_, row| {
        // Manifests written on Windows use backslashes.
        names.extend(sheet::scalar(&row[&column]).map(|name| name.replace('\\', "/")));
        Ok(())
    })?;
    Ok(Some(names))
}

/// Copies the footer of a Parquet file of length `bytes` to the same offset in the sparse file
/// `copy`.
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
        // The Parquet reader will report the invalid footer.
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
    let mut sink = LimitedWriter {
        file: copy,
        bytes_left: sheet::MAX_BYTES,
    };
    Ok(remote.read(file, offset, &mut sink)?)
}

/// Fails once the maximum size of a manifest is exceeded.
struct LimitedWriter<'a> {
    file: &'a File,
    bytes_left: u64,
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.bytes_left {
            let reason = format!(
                "it exceeds the limit of {} bytes for a manifest",
                sheet::MAX_BYTES
            );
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

pub(crate) fn temporary_file_error(source: io::Error) -> ImagesError {
    convoy_files::FileError::new("write a file in", &std::env::temp_dir(), source).into()
}

/// Replaces the path of the temporary copy in `error` with the remote address.
fn with_address(mut error: ImagesError, address: &Path) -> ImagesError {
    if let ImagesError::Manifest { path, .. } | ImagesError::Unusable { path, .. } = &mut error {
        address.clone_into(path);
    }
    error
}
