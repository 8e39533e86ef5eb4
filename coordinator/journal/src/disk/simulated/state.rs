//! The file system behind the simulated disk. It tracks which changes are durable and which a crash
//! may lose.

mod crash;
mod faults;
mod inode;

use std::collections::BTreeMap;
use std::io;

use rustix::io::Errno;

pub(super) use faults::Faults;
use inode::Inode;

pub(super) struct DiskState {
    rng_state: u64,
    inodes: BTreeMap<u64, Inode>,
    /// The folder as it is visible now: each file name with its inode number.
    names: BTreeMap<String, u64>,
    /// The folder as of its last sync.
    durable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<NameChange>,
    next_inode: u64,
    /// The counter that orders all unsynced changes, to both contents and names.
    next_change: u64,
    pub(super) capacity: Option<u64>,
    pub(super) faults: Faults,
}

/// One atomic change to the folder: a create, rename or remove.
struct NameChange {
    order: u64,
    /// Each affected name with its new inode, or `None` if the name is removed.
    bindings: Vec<(String, Option<u64>)>,
    /// The sync of this change failed, so no later sync makes it durable.
    sync_failed: bool,
}

impl DiskState {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng_state: seed,
            inodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            unsynced_names: Vec::new(),
            next_inode: 1,
            next_change: 0,
            capacity: None,
            faults: Faults::default(),
        }
    }

    /// The next random number (SplitMix64).
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.rng_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `limit`, which is not 0.
    fn random_below(&mut self, limit: u64) -> u64 {
        self.next_random() % limit
    }

    fn next_order(&mut self) -> u64 {
        self.next_change += 1;
        self.next_change
    }

    fn used_bytes(&self) -> u64 {
        self.inodes
            .values()
            .map(|inode| inode.bytes.len() as u64)
            .sum()
    }

    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        self.faults.check_running()?;
        Ok(self.capacity.map_or(u64::MAX / 2, |capacity| {
            capacity.saturating_sub(self.used_bytes())
        }))
    }

    fn check_space(&self, bytes: u64) -> io::Result<()> {
        if bytes > 0 && bytes > self.free_bytes()? {
            return Err(Errno::NOSPC.into());
        }
        Ok(())
    }

    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        self.faults.check_running()?;
        Ok(self.names.keys().cloned().collect())
    }

    fn find(&self, name: &str) -> io::Result<u64> {
        self.names.get(name).copied().ok_or_else(not_found)
    }

    fn inode(&mut self, inode: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&inode).ok_or_else(not_found)
    }

    pub(super) fn open(&mut self, name: &str) -> io::Result<u64> {
        self.faults.check_running()?;
        let inode = self.find(name)?;
        self.inode(inode)?.handles += 1;
        Ok(inode)
    }

    pub(super) fn create(&mut self, name: &str, zeroed_bytes: u64) -> io::Result<u64> {
        self.faults.check_running()?;
        if self.names.contains_key(name) {
            return Err(Errno::EXIST.into());
        }
        self.check_space(zeroed_bytes)?;
        // If the machine crashes during a change, the change is still applied as an unsynced one,
        // and `end_change` then returns the error. A later `crash` decides how much of it survives.
        let crashes = self.faults.begin_change()?;
        let number = self.next_inode;
        self.next_inode += 1;
        let mut inode = Inode {
            // The caller gets an open handle only if the call succeeds.
            handles: u32::from(!crashes),
            ..Inode::default()
        };
        inode.resize(self.next_order(), usize_from(zeroed_bytes));
        self.inodes.insert(number, inode);
        self.set_names(vec![(name.to_owned(), Some(number))]);
        self.faults.end_change(crashes)?;
        Ok(number)
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.faults.check_running()?;
        let inode = self.find(from)?;
        let crashes = self.faults.begin_change()?;
        self.set_names(vec![(from.to_owned(), None), (to.to_owned(), Some(inode))]);
        self.faults.end_change(crashes)
    }

    pub(super) fn remove(&mut self, name: &str) -> io::Result<()> {
        self.faults.check_running()?;
        self.find(name)?;
        let crashes = self.faults.begin_change()?;
        self.set_names(vec![(name.to_owned(), None)]);
        self.faults.end_change(crashes)
    }

    fn set_names(&mut self, bindings: Vec<(String, Option<u64>)>) {
        for (name, inode) in &bindings {
            set_name(&mut self.names, name, *inode);
        }
        let order = self.next_order();
        self.unsynced_names.push(NameChange {
            order,
            bindings,
            sync_failed: false,
        });
    }

    pub(super) fn sync_folder(&mut self) -> io::Result<()> {
        let crashes = self.faults.begin_change()?;
        // A crash during a sync makes nothing durable.
        if crashes {
            return self.faults.end_change(crashes);
        }
        // `begin_sync` returns true if this sync is to fail.
        if self.faults.begin_sync() {
            for change in &mut self.unsynced_names {
                change.sync_failed = true;
            }
            return Err(Errno::IO.into());
        }
        let changes = std::mem::take(&mut self.unsynced_names);
        for change in changes {
            if change.sync_failed {
                self.unsynced_names.push(change);
                continue;
            }
            for (name, inode) in &change.bindings {
                set_name(&mut self.durable_names, name, *inode);
            }
        }
        self.free_unreachable_inodes();
        Ok(())
    }

    /// Frees the inodes that have no open handle and no name, whether visible, durable or unsynced.
    fn free_unreachable_inodes(&mut self) {
        let pending = &self.unsynced_names;
        let (names, durable) = (&self.names, &self.durable_names);
        self.inodes.retain(|number, inode| {
            let points_to_inode = |(_, target): &(&String, &u64)| *target == number;
            inode.handles > 0
                || names.iter().any(|entry| points_to_inode(&entry))
                || durable.iter().any(|entry| points_to_inode(&entry))
                || pending
                    .iter()
                    .flat_map(|change| &change.bindings)
                    .any(|(_, target)| *target == Some(*number))
        });
    }

    pub(super) fn close(&mut self, inode: u64) {
        if let Some(inode) = self.inodes.get_mut(&inode) {
            inode.handles = inode.handles.saturating_sub(1);
        }
    }

    pub(super) fn read_at(&self, inode: u64, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        self.faults.check_running()?;
        let bytes = &self.inodes.get(&inode).ok_or_else(not_found)?.bytes;
        let rest = bytes.get(usize_from(offset)..).unwrap_or_default();
        let count = rest.len().min(out.len());
        out[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    pub(super) fn write_at(&mut self, inode: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.check_running()?;
        let length = self.inode(inode)?.bytes.len();
        let end = usize_from(offset) + bytes.len();
        self.check_space(end.saturating_sub(length) as u64)?;
        let crashes = self.faults.begin_change()?;
        if end > length {
            let order = self.next_order();
            self.inode(inode)?.resize(order, end);
        }
        let order = self.next_order();
        self.inode(inode)?.write(order, usize_from(offset), bytes);
        // A failed write stays applied, as an unsynced change.
        if self.faults.write_fails() {
            return Err(Errno::IO.into());
        }
        self.faults.end_change(crashes)
    }

    pub(super) fn len(&self, inode: u64) -> io::Result<u64> {
        self.faults.check_running()?;
        let inode = self.inodes.get(&inode).ok_or_else(not_found)?;
        Ok(inode.bytes.len() as u64)
    }

    pub(super) fn set_len(&mut self, inode: u64, bytes: u64) -> io::Result<()> {
        self.faults.check_running()?;
        let length = self.inode(inode)?.bytes.len() as u64;
        self.check_space(bytes.saturating_sub(length))?;
        let crashes = self.faults.begin_change()?;
        let order = self.next_order();
        self.inode(inode)?.resize(order, usize_from(bytes));
        self.faults.end_change(crashes)
    }

    pub(super) fn sync(&mut self, inode: u64) -> io::Result<()> {
        let crashes = self.faults.begin_change()?;
        if crashes {
            return self.faults.end_change(crashes);
        }
        let fails = self.faults.begin_sync();
        let unsynced = &mut self.inode(inode)?.unsynced;
        if fails {
            for change in unsynced {
                change.sync_failed = true;
            }
            return Err(Errno::IO.into());
        }
        // Everything is durable now, except for changes whose earlier sync failed.
        unsynced.retain(|change| change.sync_failed);
        Ok(())
    }

    pub(super) fn flip_bit(&mut self, name: &str, bit: u64) {
        let Ok(inode) = self.find(name) else { return };
        let Some(inode) = self.inodes.get_mut(&inode) else {
            return;
        };
        if let Some(byte) = inode.bytes.get_mut(usize_from(bit / 8)) {
            *byte ^= 1 << (bit % 8);
        }
    }

    pub(super) fn flip_random_bit(&mut self) -> Option<(String, u64)> {
        let files: Vec<(String, u64)> = self
            .names
            .iter()
            .filter_map(|(name, inode)| {
                let bits = self.inodes.get(inode)?.bytes.len() as u64 * 8;
                (bits > 0).then(|| (name.clone(), bits))
            })
            .collect();
        if files.is_empty() {
            return None;
        }
        let chosen = self.random_below(files.len() as u64);
        let (name, bits) = files[usize_from(chosen)].clone();
        let bit = self.random_below(bits);
        self.flip_bit(&name, bit);
        Some((name, bit))
    }

    pub(super) fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let inode = self.names.get(name)?;
        Some(self.inodes.get(inode)?.bytes.clone())
    }

    pub(super) fn put(&mut self, name: &str, bytes: &[u8]) {
        let number = self.next_inode;
        self.next_inode += 1;
        let inode = Inode {
            bytes: bytes.to_vec(),
            ..Inode::default()
        };
        self.inodes.insert(number, inode);
        self.names.insert(name.to_owned(), number);
        self.durable_names.insert(name.to_owned(), number);
    }
}

fn set_name(names: &mut BTreeMap<String, u64>, name: &str, inode: Option<u64>) {
    match inode {
        Some(inode) => names.insert(name.to_owned(), inode),
        None => names.remove(name),
    };
}

fn not_found() -> io::Error {
    Errno::NOENT.into()
}

/// Simulated files are held in memory, so their sizes fit in `usize`.
fn usize_from(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
