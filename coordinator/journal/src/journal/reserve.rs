//! Maintains the reserve: a preallocated segment (file) of the Raft log that lets Raft keep writing
//! when the disk is full.

use std::io;

use super::Journal;
use super::segment::{RESERVE, TEMP_RESERVE};
use super::write::create_or_replace;
use crate::disk::{Disk, DiskFile};
use crate::error::{self, JournalError};
use crate::limits::JournalSpace;

impl<D: Disk> Journal<D> {
    /// Reports the free space, after recreating a missing reserve if there is space for it.
    pub(super) fn measure_space(&mut self) -> io::Result<JournalSpace> {
        let limits = self.limits;
        let needed = limits.min_free_bytes.saturating_add(limits.reserve_bytes);
        let needs_reserve = self.reserve_bytes < limits.reserve_bytes;
        if needs_reserve && self.state.identity.is_some() && self.disk.free_bytes()? >= needed {
            self.create_reserve()?;
        }
        Ok(JournalSpace {
            free_bytes: self.disk.free_bytes()?,
            min_free_bytes: limits.min_free_bytes,
            reserve_bytes: self.reserve_bytes,
            reserve_target_bytes: limits.reserve_bytes,
        })
    }

    /// Creates the reserve. A full disk is not an error: another process may have just taken the
    /// space.
    fn create_reserve(&mut self) -> io::Result<()> {
        let bytes = self.limits.reserve_bytes;
        let result = create_or_replace(&*self.disk, TEMP_RESERVE, bytes)
            .and_then(|mut file| file.sync())
            .and_then(|()| self.disk.rename(TEMP_RESERVE, RESERVE))
            .and_then(|()| self.disk.sync_folder());
        match result {
            Ok(()) => self.reserve_bytes = bytes,
            Err(error) if error::is_full(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reuses the reserve of an earlier process if it has the configured size, and removes it
    /// otherwise.
    pub(super) fn load_reserve(&mut self) -> Result<(), JournalError> {
        let read_error = |source| JournalError::io("read", RESERVE, source);
        let file = match self.disk.open(RESERVE) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(read_error(error)),
        };
        let bytes = file.len().map_err(read_error)?;
        if bytes == self.limits.reserve_bytes {
            self.reserve_bytes = bytes;
            return Ok(());
        }
        drop(file);
        self.disk
            .remove(RESERVE)
            .map_err(|source| JournalError::io("remove", RESERVE, source))
    }
}
