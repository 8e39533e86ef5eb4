//! Size-limited readers and writers for the codec. They remember the I/O error that MessagePack's
//! own errors would hide.

use std::io::{self, BufReader, BufWriter, Read, Write};

use super::CodecError;

/// MessagePack reads and writes a few bytes at a time, so it needs buffering.
const BUFFER_BYTES: usize = 64 << 10;

/// A stream that fails once more than `max_bytes` are read or written. `subject` names the data in
/// error messages.
pub(super) struct Limited<S> {
    stream: S,
    remaining: u64,
    max_bytes: u64,
    subject: &'static str,
    /// The first error, which takes precedence over the MessagePack error that it caused.
    failure: Option<CodecError>,
}

/// This type and the reader below wrap a trait object, so that serializers are compiled only once.
pub(super) type LimitedWriter<'a> = Limited<BufWriter<&'a mut dyn Write>>;
pub(super) type LimitedReader<'a> = Limited<BufReader<&'a mut dyn Read>>;

impl<S> Limited<S> {
    fn wrap(subject: &'static str, stream: S, max_bytes: u64) -> Self {
        Self {
            stream,
            remaining: max_bytes,
            max_bytes,
            subject,
            failure: None,
        }
    }

    /// Returns the recorded failure, if there is one, and otherwise `result`.
    pub(super) fn finish<T>(self, result: Result<T, CodecError>) -> Result<T, CodecError> {
        self.failure.map_or(result, Err)
    }

    fn too_large(&mut self) -> io::Error {
        let (subject, max_bytes) = (self.subject, self.max_bytes);
        self.failure
            .get_or_insert(CodecError::TooLarge { subject, max_bytes });
        io::ErrorKind::FileTooLarge.into()
    }

    /// Counts the bytes of a read or write, or records its error.
    fn record(&mut self, result: io::Result<usize>) -> io::Result<usize> {
        match result {
            Ok(bytes) => {
                self.remaining -= bytes as u64;
                Ok(bytes)
            }
            // Callers retry after an interruption, so it is not recorded as a failure.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(source) => {
                let (subject, kind) = (self.subject, source.kind());
                self.failure
                    .get_or_insert(CodecError::Io { subject, source });
                Err(kind.into())
            }
        }
    }
}

impl<'a> LimitedWriter<'a> {
    pub(super) fn new(subject: &'static str, output: &'a mut dyn Write, max_bytes: u64) -> Self {
        Self::wrap(
            subject,
            BufWriter::with_capacity(BUFFER_BYTES, output),
            max_bytes,
        )
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.max_bytes - self.remaining
    }
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.remaining {
            return Err(self.too_large());
        }
        let written = self.stream.write(bytes);
        self.record(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl<'a> LimitedReader<'a> {
    pub(super) fn new(subject: &'static str, input: &'a mut dyn Read, max_bytes: u64) -> Self {
        Self::wrap(
            subject,
            BufReader::with_capacity(BUFFER_BYTES, input),
            max_bytes,
        )
    }
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 && !bytes.is_empty() {
            return Err(self.too_large());
        }
        let length = self.remaining.min(bytes.len() as u64) as usize;
        let read = self.stream.read(&mut bytes[..length]);
        self.record(read)
    }
}
