//! The log's write path: appends records, and rolls over to a new segment when the active one is
//! full.

use super::Journal;
use super::active::ActiveSegment;
use super::record::Record;
use super::segment::{self, Header, RESERVE, TEMP_SEGMENT};
use crate::disk::{Disk, DiskFile};
use crate::error::{self, JournalError};
use crate::types::Identity;

impl<D: Disk> Journal<D> {
    /// Writes `records` with as few writes as possible: a single one if they fit in the active
    /// segment or in a new one.
    pub(super) fn write(&mut self, records: &[Record<'_>], sync: bool) -> Result<(), JournalError> {
        let total: usize = records.iter().map(Record::encoded_len).sum();
        let fits_new_segment = total as u64 <= segment::record_capacity(self.limits.segment_bytes);
        // Start a new segment if the log must restart after an installed snapshot, or if that
        // avoids splitting the records between two segments.
        if self.restart_pending || (fits_new_segment && !self.active()?.fits(total)) {
            self.roll()?;
        }
        let mut rest = records;
        while !rest.is_empty() {
            let count = self.active()?.count_fitting(rest);
            let (batch, remaining) = rest.split_at(count);
            if batch.is_empty() {
                self.roll()?;
            } else {
                self.write_to_active(batch)?;
                rest = remaining;
            }
        }
        if sync {
            self.sync()?;
        }
        Ok(())
    }

    pub(super) fn active(&mut self) -> Result<&mut ActiveSegment<D::File>, JournalError> {
        self.active.as_mut().ok_or_else(|| {
            JournalError::misuse(
                "the log",
                "it was not initialised, so nothing can be written",
            )
        })
    }

    /// Appends `records`, which must fit in the active segment, with one write.
    fn write_to_active(&mut self, records: &[Record<'_>]) -> Result<(), JournalError> {
        // The buffer is moved out and put back, because `active()` borrows all of `self`.
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let active = self.active()?;
        // `chain` is the checksum of the last encoded record, to which the next record will link.
        let chain = active.encode(records, &mut buffer);
        let (offset, bytes) = (active.offset() as u64, buffer.len());
        let written = active.file.write_at(offset, &buffer);
        self.buffer = buffer;
        if let Err(source) = written {
            // A partial write is harmless: the next write starts at the same offset, and the
            // checksum chain invalidates any leftover records.
            let name = self.active()?.name.clone();
            return Err(self.on_io_error("write", &name, bytes as u64, source));
        }
        let active = self.active()?;
        active.advance(bytes, chain);
        let used = active.offset() as u64;
        let is_half_full = active.is_half_full();
        self.state.segments.set_used_bytes(used);
        for record in records {
            if let Err(reason) = self.state.apply(record) {
                return Err(self.poison_with(JournalError::misuse("the log", reason)));
            }
        }
        // Have the next segment's file prepared in advance, so that the rollover is quick.
        if is_half_full && !self.is_next_prepared {
            self.is_next_prepared = true;
            self.disk.prepare(self.limits.segment_bytes);
        }
        Ok(())
    }

    /// Makes everything written durable.
    pub(super) fn sync(&mut self) -> Result<(), JournalError> {
        let active = self.active()?;
        if active.is_synced() {
            return Ok(());
        }
        if let Err(source) = active.file.sync() {
            let name = active.name.clone();
            return Err(self.poison_with(JournalError::fatal("sync", &name, source)));
        }
        active.mark_synced();
        Ok(())
    }

    /// Ends the active segment with a seal record and starts the next. Recovery relies on the order
    /// of the syncs:
    ///
    /// 1. The next segment is durable before the seal. So if the last segment is sealed, its
    ///    successor was lost.
    /// 2. The seal is durable before any further record is written. So the segment after an
    ///    unsealed one must be blank.
    fn roll(&mut self) -> Result<(), JournalError> {
        let Some(identity) = self.state.identity else {
            return Err(JournalError::misuse("the log", "it was not initialised"));
        };
        let active = self.active()?;
        let sequence = active.sequence + 1;
        // The seal is encoded now but written later: the next segment's header needs its checksum.
        let mut seal = Vec::new();
        let chain = active.encode(&[Record::Seal { next: sequence }], &mut seal);
        let next = self.create_segment(sequence, chain, identity)?;
        let active = self.active()?;
        if let Err(source) = active.file.write_at(active.offset() as u64, &seal) {
            let name = active.name.clone();
            return Err(self.on_io_error("write", &name, seal.len() as u64, source));
        }
        active.advance(seal.len(), chain);
        let used = active.offset() as u64;
        self.state.segments.set_used_bytes(used);
        self.sync()?;
        self.activate_segment(next);
        if self.restart_pending {
            self.restart_pending = false;
            self.remove_obsolete_segments()?;
        }
        Ok(())
    }

    /// Switches to a segment returned by [`create_segment`](Self::create_segment).
    pub(super) fn activate_segment(&mut self, (header, active): (Header, ActiveSegment<D::File>)) {
        self.state.start_segment(&header, active.offset());
        self.active = Some(active);
        self.is_next_prepared = false;
    }

    /// Durably creates a segment file with its header. If the disk is full, uses the reserve, a
    /// file that was preallocated for that case.
    pub(super) fn create_segment(
        &mut self,
        sequence: u64,
        chain: u32,
        identity: Identity,
    ) -> Result<(Header, ActiveSegment<D::File>), JournalError> {
        let name = segment::name(sequence);
        let bytes = self.limits.segment_bytes;
        let (mut file, temporary) = match create_or_replace(&*self.disk, TEMP_SEGMENT, bytes) {
            Err(source) if error::is_full(&source) && self.reserve_bytes > 0 => {
                let file = self.disk.open(RESERVE);
                let file = file.map_err(|source| self.on_io_error("open", RESERVE, 0, source))?;
                (file, RESERVE)
            }
            created => {
                let file =
                    created.map_err(|source| self.on_io_error("create", &name, bytes, source))?;
                (file, TEMP_SEGMENT)
            }
        };
        let length = file.len();
        let header = Header {
            sequence,
            length_bytes: length.map_err(|source| self.on_io_error("read", &name, 0, source))?,
            identity,
            hard_state: self.state.hard_state,
            start: self.state.log_index.start(),
            last: self.state.log_index.last(),
            chain,
            restarts: self.restart_pending,
        };
        let (encoded, seed) = header.encode();
        file.write_at(0, &encoded)
            .map_err(|source| self.on_io_error("write", &name, encoded.len() as u64, source))?;
        let published = file
            .sync()
            .and_then(|()| self.disk.rename(temporary, &name))
            .and_then(|()| self.disk.sync_folder());
        if let Err(source) = published {
            return Err(self.poison_with(JournalError::fatal("create", &name, source)));
        }
        if temporary == RESERVE {
            self.reserve_bytes = 0;
        }
        let active = ActiveSegment::new(&header, seed, file);
        Ok((header, active))
    }

    /// Converts the error of an operation that touched no durable data. A full disk leaves the log
    /// usable; any other error poisons it.
    pub(super) fn on_io_error(
        &mut self,
        operation: &'static str,
        file: &str,
        needed_bytes: u64,
        source: std::io::Error,
    ) -> JournalError {
        if error::is_full(&source) {
            return JournalError::Full {
                file: file.to_owned(),
                needed_bytes,
                free_bytes: self.disk.free_bytes().unwrap_or(0),
            };
        }
        self.poison_with(JournalError::fatal(operation, file, source))
    }

    /// Records a fatal error, so that all later calls fail, and returns it.
    pub(super) fn poison_with(&mut self, error: JournalError) -> JournalError {
        self.poison = Some(error.to_string());
        error
    }
}

/// Creates a file, replacing any that an earlier attempt left.
pub(super) fn create_or_replace<D: Disk>(
    disk: &D,
    name: &str,
    bytes: u64,
) -> std::io::Result<D::File> {
    match disk.create(name, bytes) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
            disk.remove(name)?;
            disk.create(name, bytes)
        }
        created => created,
    }
}
