//! Size-limited readers and writers for the codec. They remember the I/O error that MessagePack's
//! own errors would hide.

use std::io::{self, BufReader, BufWriter, Read, Write};

use super::CodecError;

/// MessagePack reads and writes a few bytes at a time, so it needs buffering.
const BUFFER_BYTES: usize = 64 << 10;

/// Writes at most `max_bytes`. Wraps a trait object so that serializers are compiled only once.
pub(super) struct LimitedWriter<'a> {
    output: BufWriter<&'a mut dyn Write>,
    remaining: u64,
    max_bytes: u64,
    failure: Option<Failure>,
}

/// Reads at most `max_bytes`.
pub(super) struct LimitedReader<'a> {
    input: BufReader<&'a mut dyn Read>,
    remaining: u64,
    max_bytes: u64,
    failure: Option<Failure>,
}

enum Failure {
    TooLarge,
    Io(io::Error),
}

impl Failure {
    fn into_error(self, subject: &'static str, max_bytes: u64) -> CodecError {
        match self {
            Self::TooLarge => CodecError::TooLarge { subject, max_bytes },
            Self::Io(source) => CodecError::Io { subject, source },
        }
    }
}

impl<'a> LimitedWriter<'a> {
    pub(super) fn new(output: &'a mut dyn Write, max_bytes: u64) -> Self {
        Self {
            output: BufWriter::with_capacity(BUFFER_BYTES, output),
            remaining: max_bytes,
            max_bytes,
            failure: None,
        }
    }

    /// Flushes the buffer. A recorded failure takes precedence over the encoding error that it
    /// caused.
    pub(super) fn finish(
        mut self,
        subject: &'static str,
        written: Result<(), CodecError>,
    ) -> Result<(), CodecError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure.into_error(subject, self.max_bytes));
        }
        written?;
        self.output
            .flush()
            .map_err(|source| CodecError::Io { subject, source })
    }

    fn fail(&mut self, failure: Failure) -> io::Error {
        let kind = match &failure {
            Failure::TooLarge => io::ErrorKind::FileTooLarge,
            Failure::Io(error) => error.kind(),
        };
        self.failure.get_or_insert(failure);
        kind.into()
    }
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len() as u64;
        if length > self.remaining {
            return Err(self.fail(Failure::TooLarge));
        }
        match self.output.write(bytes) {
            Ok(written) => {
                self.remaining -= written as u64;
                Ok(written)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => Err(self.fail(Failure::Io(error))),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl<'a> LimitedReader<'a> {
    pub(super) fn new(input: &'a mut dyn Read, max_bytes: u64) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            remaining: max_bytes,
            max_bytes,
            failure: None,
        }
    }

    /// A recorded failure takes precedence over the decoding error that it caused.
    pub(super) fn finish<T>(
        self,
        subject: &'static str,
        read: Result<T, CodecError>,
    ) -> Result<T, CodecError> {
        match self.failure {
            Some(failure) => Err(failure.into_error(subject, self.max_bytes)),
            None => read,
        }
    }
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 && !bytes.is_empty() {
            self.failure = Some(Failure::TooLarge);
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let max_bytes = usize::try_from(self.remaining)
            .map_or(bytes.len(), |remaining| remaining.min(bytes.len()));
        match self.input.read(&mut bytes[..max_bytes]) {
            Ok(read) => {
                self.remaining -= read as u64;
                Ok(read)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => {
                let kind = error.kind();
                self.failure = Some(Failure::Io(error));
                Err(kind.into())
            }
        }
    }
}
