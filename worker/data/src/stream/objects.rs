//! Downloads blocks (byte ranges) from the remote files, or *objects*, of a streamed dataset.
//!
//! When a job starts, it *pins* its data by recording a list of files. For each data address, that
//! list contains a *table* of the objects there, as sorted JSON rows `[name, bytes, version]`. Only
//! these objects can be read, and only in the recorded versions.

use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_inputs::{MAX_LIST_BYTES, PinnedFiles, digest_of};
use convoy_stores::{Environment, Remote, RemoteFile, StoreError};

use super::IndexKind;
use super::block::{Block, DecodedBlock, Encoding, check_block_size, length};
use super::tar_parts::{PartLocations, RemoteShard};
use crate::files::Files;
use crate::images::error::unusable;
use crate::images::{ImagesError, download, remote};

#[derive(Debug)]
pub(super) struct Objects {
    folders: Vec<Folder>,
    parts: PartLocations,
}

/// The objects at one data address.
#[derive(Debug)]
struct Folder {
    remote: Remote,
    /// The address as it is named in the pinned list.
    root: PathBuf,
    /// The file name or pattern at the end of the address; empty for a whole folder.
    entry: String,
    /// Sorted by name.
    files: Vec<RemoteFile>,
}

/// The name of an address's table in the pinned list. The folder name contains the version of the
/// table format.
pub(super) fn table_name(root: &Path) -> PathBuf {
    format!(
        "objects-1/{}",
        digest_of(root.as_os_str().as_encoded_bytes())
    )
    .into()
}

pub(super) fn encode_table(files: &[RemoteFile]) -> Vec<u8> {
    let rows = Vec::from_iter(
        files
            .iter()
            .map(|file| (&file.name, file.bytes, &file.version)),
    );
    serde_json::to_vec(&rows).expect("texts and numbers are valid JSON")
}

pub(super) fn read_table(
    pinned: &PinnedFiles,
    root: &Path,
) -> Result<Vec<RemoteFile>, ImagesError> {
    let table = pinned
        .read(&table_name(root), MAX_LIST_BYTES)
        .map_err(ImagesError::io(root))?;
    let rows: Vec<_> = serde_json::from_slice(&table).map_err(|error| unusable(root, error))?;
    Ok(rows
        .into_iter()
        .map(|(name, bytes, version)| RemoteFile {
            name,
            bytes,
            version,
        })
        .collect())
}

/// The address of an object in the pinned table of `address` that is not `is_open`, and to which
/// `address` does not lead either, as a pattern or a manifest does. Sends requests only if some
/// object is not open.
pub(crate) fn find_foreign_object(
    address: &Path,
    environment: &Environment,
    pinned: &PinnedFiles,
    is_open: &dyn Fn(&str) -> bool,
    kind: IndexKind,
) -> Result<Option<String>, ImagesError> {
    let (root, address) = (download::root_name(address), address.to_string_lossy());
    let entry = remote::entry_of(&address)?;
    let base = download::base_of(&root, &entry).display();
    let address_of = |file: &RemoteFile| format!("{base}/{}", file.name);
    let mut files = read_table(pinned, &root)?;
    files.retain(|file| !is_open(&address_of(file)));
    if !files.is_empty() {
        let listed = remote::files_of_kind(&Files::default(), &address, environment, kind)?.files;
        files.retain(|file| {
            let found = listed.binary_search_by(|other| other.name.cmp(&file.name));
            found.is_err()
        });
    }
    Ok(files.first().map(address_of))
}

/// Whether the error may be specific to this node, so that another node with its own credentials
/// and trusted certificates may succeed.
pub(super) fn is_node_fault(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Settings { .. } | StoreError::Forbidden { .. }
    )
}

impl Objects {
    pub(super) fn open(
        addresses: &[PathBuf],
        environment: &Environment,
        pinned: &PinnedFiles,
    ) -> Result<Self, ImagesError> {
        let folder = |address: &PathBuf| {
            let (remote, entry) = remote::open(&address.to_string_lossy(), environment)?;
            let root = download::root_name(address);
            Ok::<_, ImagesError>(Folder {
                files: read_table(pinned, &root)?,
                remote,
                root,
                entry,
            })
        };
        Ok(Self {
            folders: addresses.iter().map(folder).collect::<Result<_, _>>()?,
            parts: PartLocations::default(),
        })
    }

    /// Tests this node's access by reading one byte at each address. Errors about a changed or
    /// missing object are ignored here, since a worker reports them later.
    pub(super) fn probe(&self, on_retry: &dyn Fn(&str) -> bool) -> Result<(), StoreError> {
        let mut errors = self
            .folders
            .iter()
            .filter_map(|Folder { remote, files, .. }| {
                remote.read_range(files.first()?, 0..1, on_retry).err()
            });
        errors.find(is_node_fault).map_or(Ok(()), Err)
    }

    /// The byte range to fetch for `block`, which is an estimate for a part of a tar shard. It is
    /// empty if the job has no such object.
    pub(super) fn range(&self, block: &Block) -> Range<u64> {
        let bytes = self
            .find(block)
            .and_then(|(_, file)| file.bytes)
            .unwrap_or(0);
        match block.encoding {
            Encoding::Loose => 0..bytes,
            // Compute the range here instead of trusting the worker's estimate, because memory
            // limits depend on it.
            Encoding::TarPart(part) if part.is_valid() => part.share_of(bytes),
            Encoding::TarPart(_) => 0..0,
            Encoding::Plain
            | Encoding::Tar { .. }
            | Encoding::Parquet(_)
            | Encoding::RowGroup { .. } => block.bytes.start..block.bytes.end.min(bytes),
        }
    }

    /// The address of the block's object, without secrets.
    pub(super) fn address(&self, block: &Block) -> String {
        let address =
            |(remote, file): (&Remote, &RemoteFile)| format!("{}/{}", remote.address(), file.name);
        self.find(block).map(address).unwrap_or_default()
    }

    /// Downloads and decodes a block. Retries while the store is unavailable and `on_retry` returns
    /// true.
    pub(super) fn fetch(
        &self,
        block: &Block,
        on_retry: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<DecodedBlock, ImagesError> {
        let (path, range) = (&block.object, self.range(block));
        let (remote, file) = self
            .find(block)
            .ok_or_else(|| unusable(path, "it is not part of the job's data"))?;
        check_block_size(path, length(&range).max(length(&block.bytes)))?;
        let read = || remote.read_range_in_parallel(file, range, on_retry);
        match block.encoding {
            Encoding::Loose | Encoding::Plain => Ok(DecodedBlock::whole(read()?)),
            Encoding::Tar { images } => DecodedBlock::from_shard(path, read()?, images),
            Encoding::TarPart(part) => {
                let shard = RemoteShard {
                    remote,
                    file,
                    path,
                    on_retry,
                };
                self.parts.fetch(&shard, part)
            }
            Encoding::Parquet(format) => format.decode(path, read()?),
            Encoding::RowGroup { images, labels } => {
                let range = labels.bytes().filter(|range| Some(range.end) <= file.bytes);
                let range = range.ok_or_else(|| {
                    unusable(
                        path,
                        "a row group's labels have an invalid byte range; the file may be damaged",
                    )
                })?;
                let label_bytes = remote.read_range(file, range, on_retry)?;
                labels.decode(path, label_bytes, images.decode(path, read()?)?)
            }
        }
    }

    /// Looks up the block's object in the pinned tables.
    fn find(&self, block: &Block) -> Option<(&Remote, &RemoteFile)> {
        self.folders.iter().find_map(
            |Folder {
                 remote,
                 root,
                 entry,
                 files,
             }| {
                // Convert the name in the pinned list to the name within the remote folder. If the
                // address is a single file, that file is listed as `root` itself.
                let name = match block.object == *root {
                    true => PathBuf::from(entry),
                    false => block
                        .object
                        .strip_prefix(download::base_of(root, entry))
                        .ok()?
                        .iter()
                        .collect(),
                };
                let name = name.to_str()?;
                let index = files
                    .binary_search_by(|file| file.name.as_str().cmp(name))
                    .ok()?;
                Some((remote, &files[index]))
            },
        )
    }
}
