//! Zip and tar archives as read-only folders. Members are read where they lie, from any thread.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use flate2::Crc;
use flate2::read::DeflateDecoder;
use zip::{CompressionMethod, ZipArchive};

/// Folders within folders; nobody's data are deeper.
const MAX_DEPTH: usize = 64;
const TAR_BLOCK_BYTES: u64 = 512;
/// Two blocks of zeros end a tar archive, and writers pad it to a record of 20.
const MAX_TAR_END_BYTES: u64 = 22 * TAR_BLOCK_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Zip,
    Tar,
}

impl Format {
    /// By the extension.
    pub(crate) fn from_path(path: &Path) -> Option<Self> {
        let extension = path.extension()?;
        let is = |name: &str| extension.eq_ignore_ascii_case(name);
        let tar = is("tar").then_some(Self::Tar);
        is("zip").then_some(Self::Zip).or(tar)
    }
}

/// The index of an archive.
#[derive(Debug)]
pub(super) struct Archive {
    located: PathBuf,
    version: Version,
    members: HashMap<PathBuf, Member>,
    /// The names in each folder, with whether they are folders.
    folders: HashMap<PathBuf, BTreeMap<PathBuf, bool>>,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    offset: u64,
    stored_bytes: u64,
    bytes: u64,
    is_deflated: bool,
    /// A tar archive has none.
    crc: Option<u32>,
}

/// Changes whenever a file is replaced.
pub(crate) type Version = (u64, Option<SystemTime>);

pub(crate) fn version(file: &Metadata) -> Version {
    (file.len(), file.modified().ok())
}

/// Without `.` and `..`; none for a name that leaves the archive.
pub(crate) fn normalised(name: &Path) -> Option<PathBuf> {
    let mut plain = PathBuf::new();
    for component in name.components() {
        match component {
            Component::Normal(part) => plain.push(part),
            Component::ParentDir => plain.pop().then_some(())?,
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Some(plain)
}

impl Archive {
    pub(super) fn open(located: PathBuf, format: Format) -> io::Result<Self> {
        let file = File::open(&located)?;
        let mut archive = Self {
            version: version(&file.metadata()?),
            located,
            members: HashMap::new(),
            folders: HashMap::from([(PathBuf::new(), BTreeMap::new())]),
        };
        match format {
            Format::Zip => archive.index_zip(file)?,
            Format::Tar => archive.index_tar(&file)?,
        }
        Ok(archive)
    }

    fn index_zip(&mut self, file: File) -> io::Result<()> {
        let damaged = |error| {
            io::Error::other(format!(
                "it is no whole zip archive ({error}); fetch it again"
            ))
        };
        // Local headers are short, and each lies somewhere else.
        let mut zip = ZipArchive::new(BufReader::with_capacity(512, file)).map_err(damaged)?;
        for index in 0..zip.len() {
            super::advance()?;
            let entry = zip.by_index_raw(index).map_err(damaged)?;
            // macOS writes UTF-8 without saying so.
            let name = str::from_utf8(entry.name_raw())
                .unwrap_or(entry.name())
                .replace('\\', "/");
            if name.ends_with('/') || entry.is_symlink() {
                continue;
            }
            let method = entry.compression();
            let is_deflated = method == CompressionMethod::DEFLATE;
            if entry.encrypted() || !(is_deflated || method == CompressionMethod::STORE) {
                return Err(io::Error::other(format!(
                    "{name:?} in it is encrypted, or compressed otherwise than by Deflate; unzip it, and name the folder"
                )));
            }
            let member = Member {
                offset: entry.data_start().unwrap_or(u64::MAX),
                stored_bytes: entry.compressed_size(),
                bytes: entry.size(),
                is_deflated,
                crc: Some(entry.crc32()),
            };
            self.insert(Path::new(&name), member)?;
        }
        Ok(())
    }

    fn index_tar(&mut self, file: &File) -> io::Result<()> {
        each_tar_file(file, &self.located.clone(), &mut |entry| {
            let member = Member {
                offset: entry.raw_file_position(),
                stored_bytes: entry.size(),
                bytes: entry.size(),
                is_deflated: false,
                crc: None,
            };
            self.insert(Path::new(OsStr::from_bytes(&entry.path_bytes())), member)
        })
    }

    fn insert(&mut self, name: &Path, member: Member) -> io::Result<()> {
        if member.offset.saturating_add(member.stored_bytes) > self.version.0 {
            return Err(io::Error::other("it is cut off: fetch it again"));
        }
        let name = normalised(name).filter(|name| (1..=MAX_DEPTH).contains(&name.iter().count()));
        let Some(name) = name else {
            return Ok(());
        };
        let (mut child, mut is_folder) = (name.as_path(), false);
        while let Some((folder, own)) = child.parent().zip(child.file_name()) {
            let children = self.folders.entry(folder.to_path_buf()).or_default();
            if children.insert(own.into(), is_folder).is_some() {
                break;
            }
            (child, is_folder) = (folder, true);
        }
        self.members.insert(name, member);
        Ok(())
    }

    pub(super) fn has_file(&self, name: &Path) -> bool {
        self.members.contains_key(name)
    }

    pub(super) fn children(&self, folder: &Path) -> Option<&BTreeMap<PathBuf, bool>> {
        self.folders.get(folder)
    }

    /// The content of a member and its length. A wrong checksum is an error at its end.
    pub(super) fn stream(&self, name: &Path) -> io::Result<(Box<dyn Read>, u64)> {
        let member = *self.members.get(name).ok_or(io::ErrorKind::NotFound)?;
        let mut file = File::open(&self.located)?;
        if version(&file.metadata()?) != self.version {
            let reason = "its archive was replaced after it was opened";
            return Err(io::Error::other(reason));
        }
        file.seek(SeekFrom::Start(member.offset))?;
        let stored = file.take(member.stored_bytes);
        let content: Box<dyn Read> = match member.is_deflated {
            true => Box::new(DeflateDecoder::new(stored).take(member.bytes)),
            false => Box::new(stored),
        };
        let Some(expected) = member.crc else {
            return Ok((content, member.bytes));
        };
        let checked = Checked {
            content,
            crc: Crc::new(),
            expected,
        };
        Ok((Box::new(checked), member.bytes))
    }
}

/// Visits the regular files of a tar archive, and warns if it does not end as a whole one does.
pub(crate) fn each_tar_file(
    mut file: &File,
    path: &Path,
    visit: &mut dyn FnMut(&mut tar::Entry<'_, &File>) -> io::Result<()>,
) -> io::Result<()> {
    let (length, mut end) = (file.metadata()?.len(), 0);
    for entry in tar::Archive::new(file).entries_with_seek()? {
        super::advance()?;
        let mut entry = entry.map_err(|error| {
            io::Error::other(match end {
                0 => {
                    format!("it is no tar archive ({error}); if it is compressed, gunzip it first")
                }
                _ => {
                    format!("it is cut off or damaged after {end} bytes ({error}): fetch it again")
                }
            })
        })?;
        let is_file = entry.header().entry_type().is_file();
        let bytes = if is_file {
            entry.size()
        } else {
            entry.header().entry_size()?
        };
        end = entry.raw_file_position().saturating_add(bytes);
        if end > length {
            return Err(io::Error::other("it is cut off: fetch it again"));
        }
        if is_file {
            visit(&mut entry)?;
        }
    }
    let mut rest = Vec::new();
    file.seek(SeekFrom::Start(end.next_multiple_of(TAR_BLOCK_BYTES)))?;
    file.take(MAX_TAR_END_BYTES + 1).read_to_end(&mut rest)?;
    if (rest.len() as u64) < TAR_BLOCK_BYTES {
        super::audit::note(format!(
            "{path:?} ends after {length} bytes without tar's end marker, so it is probably cut off and lacks files: fetch or write it again"
        ));
    } else if rest.len() as u64 > MAX_TAR_END_BYTES || rest.iter().any(|byte| *byte != 0) {
        super::audit::note(format!(
            "{path:?} ends early, after {end} of its {length} bytes: fetch it again, or unpack joined archives with `tar --ignore-zeros -xf`"
        ));
    }
    Ok(())
}

struct Checked {
    content: Box<dyn Read>,
    crc: Crc,
    expected: u32,
}

impl Read for Checked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buffer)?;
        self.crc.update(&buffer[..read]);
        if read == 0 && !buffer.is_empty() && self.crc.sum() != self.expected {
            let reason = "its checksum in the archive is wrong; fetch the archive again";
            return Err(io::Error::other(reason));
        }
        Ok(read)
    }
}
