//! Defines a sandbox's `Policy`: which paths of the host it can access and how, its limits, and the
//! program that it runs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The folders with programs, libraries and hardware information.
const SYSTEM_FOLDERS: [&str; 8] = [
    "/bin",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/sbin",
    "/sys",
    "/usr",
];

/// The entries of `/etc` that libraries read. The rest may hold secrets.
const SYSTEM_SETTINGS: [&str; 21] = [
    "alternatives",
    "fonts",
    "gai.conf",
    "group",
    "host.conf",
    "hosts",
    "ld.so.cache",
    "libibverbs.d",
    "localtime",
    "mime.types",
    "nccl.conf",
    "nsswitch.conf",
    "os-release",
    "passwd",
    "pki/ca-trust",
    "pki/tls/cert.pem",
    "pki/tls/certs",
    "protocols",
    "resolv.conf",
    "services",
    "ssl/certs",
];

const SYSTEM_DEVICES: [&str; 5] = ["full", "null", "random", "urandom", "zero"];

/// What a program may do with a file, or below a folder. Ordered by precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    /// Read files whose names it knows; folders can't be listed.
    ReadByName,
    /// Read, list and execute.
    Read,
    /// Read and write devices.
    Device,
    /// No access: the path appears empty, even though a folder above it is granted.
    Hidden,
    /// Also create and change files and folders, but no links, pipes or sockets. Those could
    /// mislead or block a process outside the sandbox that uses the folder.
    WriteFiles,
    /// Anything.
    Write,
}

impl Access {
    pub(crate) fn is_writable(self) -> bool {
        self >= Self::WriteFiles
    }
}

/// A path of the host that appears in the sandbox. A missing path is ignored unless the grant is
/// writable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub source: PathBuf,
    /// Where it appears; by default at `source`. Rights add up from parent folders, so
    /// [`Access::ReadByName`] needs a target that lies below no other grant.
    pub target: Option<PathBuf>,
    pub access: Access,
}

/// The program to run in a sandbox. Its parent is the sandbox's init process (pid 1), and it
/// inherits only its standard streams.
#[derive(Clone, Serialize, Deserialize)]
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<OsString>,
    /// May hold secrets.
    pub environment: BTreeMap<String, OsString>,
    pub working_dir: PathBuf,
    /// Whether its standard input is the launcher's socket. Otherwise that is empty.
    pub has_socket: bool,
}

/// Everything that exists in a sandbox, besides its own `/proc` and an empty `/tmp`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Policy {
    pub grants: Vec<Grant>,
    /// Paths whose symlinks are recreated in the sandbox. This grants no access to their targets.
    pub linked_paths: Vec<PathBuf>,
    /// The capacity of `/tmp`, which is in memory.
    pub tmp_bytes: u64,
    /// A limit on processes and threads that needs no cgroup. The kernel does not apply it to root.
    pub max_processes: u64,
    /// The TCP ports to which it can't connect, at any address. Needs Linux 6.7 unless it is empty.
    pub closed_ports: Vec<u16>,
    /// If `None`, the sandbox exits as soon as it is built.
    pub program: Option<Program>,
}

impl Policy {
    /// A policy that grants only the system's libraries, public settings and harmless devices.
    #[must_use]
    pub fn system() -> Self {
        let mut policy = Self {
            grants: Vec::new(),
            linked_paths: Vec::new(),
            tmp_bytes: 1 << 20,
            max_processes: 16,
            closed_ports: crate::metadata_ports(),
            program: None,
        };
        policy.grant(Access::Read, SYSTEM_FOLDERS);
        let settings = SYSTEM_SETTINGS.map(|name| Path::new("/etc").join(name));
        policy.grant(Access::Read, settings);
        let devices = SYSTEM_DEVICES.map(|name| Path::new("/dev").join(name));
        policy.grant(Access::Device, devices);
        policy
    }

    /// Makes the absolute `paths` appear at the same locations in the sandbox.
    pub fn grant(&mut self, access: Access, paths: impl IntoIterator<Item: Into<PathBuf>>) {
        self.grants.extend(paths.into_iter().map(|path| Grant {
            source: path.into(),
            target: None,
            access,
        }));
    }

    /// Makes `source` appear at `target`.
    pub fn grant_at(&mut self, access: Access, source: PathBuf, target: impl Into<PathBuf>) {
        self.grants.push(Grant {
            source,
            target: Some(target.into()),
            access,
        });
    }

    /// Encodes the policy for the launcher's socket: one byte that tells the launcher to begin,
    /// then a line of JSON that the init process reads.
    ///
    /// # Errors
    /// If a path is not valid UTF-8.
    pub fn message(&self) -> serde_json::Result<Vec<u8>> {
        Ok(format!(" {}\n", serde_json::to_string(self)?).into_bytes())
    }
}
