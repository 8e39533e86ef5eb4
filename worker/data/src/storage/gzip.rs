//! Decompresses a gzipped IDX file once, to the same name without `.gz`. The first process writes
//! the copy; later ones verify and reuse it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

use convoy_files::{CreateOutcome, FileError};
use flate2::Crc;
use flate2::bufread::GzDecoder;

use super::{FileBytes, NamedFile, check_regular, map};
use crate::error::DataError;
use crate::files::Files;
use crate::idx::{Content, Header, checked_header};
use crate::problem::FileProblem;

/// Maximum decompressed size on disk. DEFLATE compresses up to 1,032:1, so a small file could fill
/// a disk. The largest datasets stored as one array (ImageNet at 64 x 64) take 16 GB.
pub const MAX_DECOMPRESSED_BYTES: u64 = 32 << 30;

/// Maximum decompressed size in memory, where each worker on a machine holds its own copy.
pub const MAX_IN_MEMORY_BYTES: u64 = 2 << 30;

/// Bytes at the end of a gzip member: CRC-32 and length modulo 2^32 (RFC 1952, section 2.3.1).
const TRAILER_BYTES: u64 = 8;

/// Large enough that per-call overhead is negligible.
const CHUNK_BYTES: usize = 64 << 10;

/// Returns the decompressed content of `gz`, cached in the file `plain`.
pub(super) fn open_gz(
    files: &Files,
    gz: &NamedFile<'_>,
    plain: &Path,
    content: Content,
) -> Result<FileBytes, DataError> {
    let plain = NamedFile {
        key: gz.key,
        path: plain,
    };
    match check_regular(plain.path) {
        Err(FileProblem::Missing) => {
            let copy = decompress_to_disk(files, gz.path, plain.path, content);
            match copy.map_err(|problem| problem.in_file(gz))? {
                DiskCopy::Written => {
                    return map(plain.path).map_err(|problem| problem.in_file(&plain));
                }
                // Another process wrote the copy meanwhile. It is verified below.
                DiskCopy::AlreadyExists => {}
                DiskCopy::NotWritable(error) => {
                    return decompress_to_memory(files, gz, content, &error);
                }
            }
        }
        // Some tools unpack into a folder that has the file's name.
        Err(FileProblem::NotAFile) => {
            return decompress_to_memory(
                files,
                gz,
                content,
                &"the output path is not a regular file",
            );
        }
        // Any other problem is reported by the second check below.
        Ok(()) | Err(_) => {}
    }
    check_regular(plain.path).map_err(|problem| problem.in_file(&plain))?;
    let bytes = map(plain.path).map_err(|problem| problem.in_file(&plain))?;
    check_fresh(files, gz.path, &bytes, content).map_err(|problem| {
        let at_fault = if matches!(problem, FileProblem::Stale { .. }) {
            &plain
        } else {
            gz
        };
        problem.in_file(at_fault)
    })?;
    Ok(bytes)
}

/// The outcome of trying to write the decompressed copy next to the `.gz`.
enum DiskCopy {
    Written,
    AlreadyExists,
    NotWritable(FileError),
}

fn decompress_to_disk(
    files: &Files,
    gz: &Path,
    plain: &Path,
    content: Content,
) -> Result<DiskCopy, FileProblem> {
    // `create_new` only passes on I/O errors, so a problem with the source is stashed here.
    let mut problem = None;
    let create_outcome = convoy_files::create_new(plain, |file| {
        decompress(files, gz, content, MAX_DECOMPRESSED_BYTES, "on disk", file).map_err(
            |decompress_error| match decompress_error {
                DecompressError::Write(error) => error,
                DecompressError::Source(source_problem) => {
                    problem = Some(source_problem);
                    io::Error::other("cannot read the .gz file")
                }
            },
        )
    });
    match (create_outcome, problem) {
        (_, Some(problem)) => Err(problem),
        (Ok(CreateOutcome::New), None) => {
            tracing::info!(from = %gz.display(), to = %plain.display(), "decompressed");
            Ok(DiskCopy::Written)
        }
        (Ok(CreateOutcome::AlreadyExists), None) => Ok(DiskCopy::AlreadyExists),
        (Err(error), None) if is_not_writable(&error) => Ok(DiskCopy::NotWritable(error)),
        (Err(error), None) => Err(FileProblem::Decompressed(error)),
    }
}

pub(super) fn is_not_writable(error: &FileError) -> bool {
    matches!(
        error.source.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
    )
}

pub(super) fn decompress_to_memory(
    files: &Files,
    gz: &NamedFile<'_>,
    content: Content,
    cause: &dyn Display,
) -> Result<FileBytes, DataError> {
    let mut bytes = Vec::new();
    match decompress(
        files,
        gz.path,
        content,
        MAX_IN_MEMORY_BYTES,
        "in memory",
        &mut bytes,
    ) {
        Ok(()) => {}
        Err(DecompressError::Source(problem)) => return Err(problem.in_file(gz)),
        Err(DecompressError::Write(source)) => {
            return Err(FileProblem::Io {
                operation: "decompress into memory",
                source,
            }
            .in_file(gz));
        }
    }
    tracing::info!(file = %gz.path.display(), bytes = bytes.len(), reason = %cause, "decompressed into memory");
    Ok(FileBytes::InMemory(bytes))
}

/// Which end of the copy failed.
enum DecompressError {
    Source(FileProblem),
    Write(io::Error),
}

impl From<FileProblem> for DecompressError {
    fn from(problem: FileProblem) -> Self {
        DecompressError::Source(problem)
    }
}

/// Decompresses only the size that the IDX header declares, which stops decompression bombs.
fn decompress(
    files: &Files,
    gz: &Path,
    content: Content,
    limit: u64,
    destination: &'static str,
    target: &mut dyn Write,
) -> Result<(), DecompressError> {
    let mut decoder = open_decoder(gz)?;
    let mut prefix = Vec::new();
    decoder
        .by_ref()
        .take(Header::MAX_BYTES)
        .read_to_end(&mut prefix)
        .map_err(FileProblem::Gzip)?;
    let header = Header::parse(&prefix, content)?;
    let bytes = header.file_bytes();
    if bytes > limit {
        return Err(FileProblem::TooLarge {
            bytes,
            limit,
            destination,
        }
        .into());
    }
    target.write_all(&prefix).map_err(DecompressError::Write)?;
    // Read one byte more than declared, to detect trailing data.
    let mut rest = decoder.take((bytes + 1).saturating_sub(prefix.len() as u64));
    let mut actual = prefix.len() as u64;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = read_chunk(files, &mut rest, &mut chunk)?;
        actual += read.len() as u64;
        if read.is_empty() || actual > bytes {
            return Ok(header.check_length(actual)?);
        }
        target.write_all(read).map_err(DecompressError::Write)?;
    }
}

fn open_decoder(gz: &Path) -> Result<MultiMemberDecoder, FileProblem> {
    let file = File::open(gz).map_err(|source| FileProblem::Io {
        operation: "open",
        source,
    })?;
    let file = BufReader::with_capacity(CHUNK_BYTES, file);
    Ok(MultiMemberDecoder(Some(GzDecoder::new(file))))
}

/// Reads all members of a gzip file as one stream. Skips zero padding, which tapes and some uploads
/// add.
struct MultiMemberDecoder(Option<GzDecoder<BufReader<File>>>);

impl Read for MultiMemberDecoder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let read = member.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            // The member has ended. Start a decoder for the next one, or leave `None` at the end of
            // the file.
            let has_more = skip_zeros(member.get_mut())?;
            let finished = self.0.take().filter(|_| has_more);
            self.0 = finished.map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

/// Returns whether any data follows the zeros.
fn skip_zeros(file: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let buffered = file.fill_buf()?;
        let zeros = buffered.iter().take_while(|byte| **byte == 0).count();
        if zeros == 0 {
            return Ok(!buffered.is_empty());
        }
        file.consume(zeros);
    }
}

fn read_chunk<'a>(
    files: &Files,
    source: &mut impl Read,
    chunk: &'a mut [u8],
) -> Result<&'a [u8], FileProblem> {
    loop {
        match files.report_progress().and_then(|()| source.read(chunk)) {
            Ok(read) => return Ok(&chunk[..read]),
            // A signal interrupted the read, so it is repeated.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(FileProblem::Gzip(error)),
        }
    }
}

/// Checks that `plain` matches the content of `gz`. Otherwise a stale file with the same dimensions
/// would silently train on the wrong images.
fn check_fresh(
    files: &Files,
    gz: &Path,
    plain: &FileBytes,
    content: Content,
) -> Result<(), FileProblem> {
    if let Err(problem) = checked_header(plain, content) {
        return Err(stale(gz, problem.to_string()));
    }
    let bytes = plain.slice(0, plain.len())?;
    let mut crc = Crc::new();
    crc.update(bytes);
    let actual = Checksum {
        crc: crc.sum(),
        bytes: plain.len(),
    };
    if read_trailer(gz)? == (actual.crc, actual.bytes as u32) {
        return Ok(());
    }
    // The trailer covers only the last member, so decompress again in case there are several.
    let expected = decompressed_checksum(files, gz, actual.bytes)?;
    if expected == actual {
        return Ok(());
    }
    let difference = format!("it has {actual}, but the .gz contains {expected}");
    Err(stale(gz, difference))
}

fn stale(gz: &Path, difference: String) -> FileProblem {
    FileProblem::Stale {
        gz: gz.to_path_buf(),
        difference,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Checksum {
    crc: u32,
    bytes: u64,
}

impl std::fmt::Display for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes with CRC-32 {:08x}", self.bytes, self.crc)
    }
}

/// Returns the CRC-32 and the length (modulo 2^32) recorded at the end of the gzip file.
fn read_trailer(gz: &Path) -> Result<(u32, u32), FileProblem> {
    let read = || -> io::Result<[u8; TRAILER_BYTES as usize]> {
        let mut file = File::open(gz)?;
        file.seek(SeekFrom::End(-(TRAILER_BYTES as i64)))?;
        let mut trailer = [0; TRAILER_BYTES as usize];
        file.read_exact(&mut trailer)?;
        Ok(trailer)
    };
    let [a, b, c, d, e, f, g, h] = read().map_err(FileProblem::Gzip)?;
    Ok((
        u32::from_le_bytes([a, b, c, d]),
        u32::from_le_bytes([e, f, g, h]),
    ))
}

/// The checksum of the decompressed content. Stops one byte past `max_bytes`, where it can no
/// longer match.
fn decompressed_checksum(
    files: &Files,
    gz: &Path,
    max_bytes: u64,
) -> Result<Checksum, FileProblem> {
    let mut source = open_decoder(gz)?.take(max_bytes + 1);
    let mut crc = Crc::new();
    let mut bytes = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = read_chunk(files, &mut source, &mut chunk)?;
        if read.is_empty() {
            return Ok(Checksum {
                crc: crc.sum(),
                bytes,
            });
        }
        crc.update(read);
        bytes += read.len() as u64;
    }
}
