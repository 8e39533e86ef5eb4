//! Reads and writes *bundles*. A bundle is one of a job's inputs (its code, weights or data) packed
//! into a single byte stream, so that a bucket can store it as one object.
//!
//! A bundle consists of [`MAGIC`], the length of the input's file list as a little-endian `u64`,
//! the list, and then the contents of the list's stored files, in list order and without
//! duplicates.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use convoy_files::FileError;

use crate::{
    Claim, ContentId, EntryKind, FileList, InputError, MAX_LIST_BYTES, ObjectWriter, Progress,
    Store, stamps,
};

const MAGIC: &[u8] = b"convoy input bundle 1\n";

/// Reads an input from a store as a bundle. If a file is damaged, reading fails before that file's
/// last byte is returned.
pub struct BundleReader {
    store: Store,
    /// The length of the whole bundle.
    pub bytes: u64,
    header: Cursor<Vec<u8>>,
    current: Option<OpenObject>,
    remaining: VecDeque<ContentId>,
}

struct OpenObject {
    content: ContentId,
    file: io::Take<File>,
    hasher: blake3::Hasher,
}

fn stored_contents(list: &FileList) -> Vec<ContentId> {
    let mut seen = HashSet::new();
    let mut contents = Vec::new();
    for (_, entry) in list.entries() {
        if let EntryKind::Stored(content) = entry.kind
            && seen.insert(content.digest)
        {
            contents.push(content);
        }
    }
    contents
}

impl BundleReader {
    /// Returns `None` unless the store has all files of the input that `claim` reserves.
    ///
    /// # Errors
    /// If its list can't be read.
    pub fn open(claim: &Claim) -> Result<Option<Self>, InputError> {
        let store = claim.store();
        let list = store.list(&claim.id())?;
        let Some(list) = list.filter(|_| store.is_complete(&claim.id())) else {
            return Ok(None);
        };
        let list_bytes = list.as_bytes().len() as u64;
        let header = [MAGIC, &list_bytes.to_le_bytes(), list.as_bytes()].concat();
        let mut contents = stored_contents(&list);
        // Empty files add no bytes, and reading one would return 0, which means the end of the
        // bundle.
        contents.retain(|content| content.bytes > 0);
        let content_bytes: u64 = contents.iter().map(|content| content.bytes).sum();
        Ok(Some(Self {
            store: store.clone(),
            bytes: header.len() as u64 + content_bytes,
            header: Cursor::new(header),
            current: None,
            remaining: contents.into(),
        }))
    }

    fn open_next(&mut self) -> io::Result<Option<OpenObject>> {
        let Some(content) = self.remaining.pop_front() else {
            return Ok(None);
        };
        let file = File::open(self.store.object_path(&content.digest))?;
        Ok(Some(OpenObject {
            content,
            file: file.take(content.bytes),
            hasher: blake3::Hasher::new(),
        }))
    }
}

impl Read for BundleReader {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let count = self.header.read(output)?;
        if count > 0 || output.is_empty() {
            return Ok(count);
        }
        if self.current.is_none() {
            self.current = self.open_next()?;
        }
        let Some(object) = &mut self.current else {
            return Ok(0);
        };
        let count = object.file.read(output)?;
        object.hasher.update(&output[..count]);
        // The file is complete, or ended early. Verify it before returning these last bytes.
        if count == 0 || object.file.limit() == 0 {
            let digest = object.content.digest;
            if *object.hasher.finalize().as_bytes() != digest.0 {
                return Err(self.store.mismatch_error(&digest));
            }
            self.current = None;
        }
        Ok(count)
    }
}

impl Claim {
    /// Unpacks a bundle into the store, as the input that this claim reserves. `name` identifies
    /// the bundle in errors.
    ///
    /// # Errors
    /// If the bundle is truncated, damaged or for another input, or the input does not fit.
    pub fn import_bundle(
        &self,
        name: &Path,
        bundle: &mut dyn Read,
        progress: &Progress,
    ) -> Result<(), InputError> {
        let read_error = |source| FileError::new("read", name, source);
        let damaged = || read_error(io::Error::other("the file is damaged"));
        let list = read_list(bundle).map_err(read_error)?;
        if crate::digest_of(&list) != self.id() {
            return Err(damaged().into());
        }
        let list = FileList::parse(list)?;
        self.reserve(&list, &list.stored_indexes(), progress)?;
        let writer = ObjectWriter::new(self)?;
        for content in stored_contents(&list) {
            let mut object = writer.create(&content.digest)?;
            let mut file = bundle.take(content.bytes);
            stamps::copy(&mut file, content.bytes, &mut object, progress).map_err(read_error)?;
            if !writer.accept(object, content)? {
                return Err(damaged().into());
            }
        }
        writer.finish()?;
        self.mark_complete()
    }
}

fn read_list(bundle: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut magic = [0; MAGIC.len()];
    let mut length = [0; 8];
    bundle.read_exact(&mut magic)?;
    bundle.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if magic != MAGIC || length > MAX_LIST_BYTES {
        return Err(io::Error::other(
            "not a Convoy input bundle of format version 1",
        ));
    }
    let mut list = Vec::new();
    if bundle.take(length).read_to_end(&mut list)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    /// Returns the folder of the store too.
    fn imported(content: &[u8]) -> (Claim, TempDir) {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("weights");
        fs::write(&file, content).unwrap();
        let store = Store::new(folder.path().join("store"), None);
        let claim = store.import(&file, Path::new("weights"), "", &Progress::default());
        (claim.unwrap(), folder)
    }

    fn bundle_of(claim: &Claim) -> io::Result<Vec<u8>> {
        let mut reader = BundleReader::open(claim).unwrap().unwrap();
        let mut bytes = vec![0; reader.bytes as usize];
        reader.read_exact(&mut bytes)?;
        assert_eq!(reader.read(&mut [0])?, 0);
        Ok(bytes)
    }

    fn is_accepted(original: &Claim, mut bundle: &[u8]) -> bool {
        let folder = TempDir::new().unwrap();
        let store = Store::new(folder.path().into(), None);
        let claim = store.claim(original.id()).unwrap();
        let result = claim.import_bundle(Path::new("b"), &mut bundle, &Progress::default());
        assert_eq!(store.is_complete(&original.id()), result.is_ok());
        result.is_ok()
    }

    #[test]
    fn only_the_whole_and_unchanged_bundle_is_imported() {
        for content in [&b"seven"[..], b""] {
            let (claim, _folder) = imported(content);
            let bundle = bundle_of(&claim).unwrap();
            assert!(is_accepted(&claim, &bundle));
            for index in (0..bundle.len()).rev().step_by(7) {
                let mut changed = bundle.clone();
                changed[index] ^= 0x80;
                assert!(!is_accepted(&claim, &changed), "{index}");
                assert!(!is_accepted(&claim, &bundle[..index]), "{index}");
            }
        }
    }

    #[test]
    fn damaged_file_is_not_bundled() {
        for damaged in [&b"eight"[..], b"six"] {
            let (claim, _folder) = imported(b"seven");
            let object = claim.store().object_path(&crate::digest_of(b"seven"));
            fs::write(object, damaged).unwrap();
            let error = bundle_of(&claim).unwrap_err();
            assert!(error.to_string().contains("damaged"), "{error}");
        }
    }
}
