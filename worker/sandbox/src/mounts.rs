//! Builds a sandbox's file system: an empty root with the granted paths mounted into it.
//!
//! Only fully resolved paths are mounted. Any symlinks that a granted path leads through are
//! recreated in the sandbox. Read-only mounts protect what Landlock does not, such as file modes
//! and timestamps.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use procfs::process::Process;
use rustix::fs::StatVfsMountFlags;
use rustix::process::{chdir, pivot_root};

use crate::policy::{Access, Policy};

/// Where the host's root and the sandbox's root are mounted while the sandbox is being built.
const HOST_ROOT: &str = "/host";
const NEW_ROOT: &str = "/sandbox";

pub(crate) const PROC: &str = "/proc";
const TMP: &str = "/tmp";
const TERMINALS: &str = "/dev/pts";
/// Limits each sandbox's pseudo-terminals, because all share the kernel's limit (4,096 by default).
const MAX_TERMINALS: u32 = 64;

/// Folders that are excluded even if the host's whole root is granted.
const NEVER_GRANTED: [&str; 3] = ["/dev", PROC, "/run"];

const DEVICE_LINKS: [(&str, &str); 5] = [
    ("/dev/ptmx", "pts/ptmx"),
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

const NONE: Option<&str> = None;

/// The mounts and symlinks to create. Both maps are keyed by the path in the sandbox, so parents
/// sort before their children.
#[derive(Default)]
struct Layout {
    /// Each mount's access and its resolved source on the host.
    mounts: BTreeMap<PathBuf, (Access, PathBuf)>,
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Layout {
    fn new(policy: &Policy) -> Result<Self> {
        let mut layout = Self::default();
        let links = DEVICE_LINKS.map(|(link, target)| (link.into(), target.into()));
        layout.links.extend(links);
        for grant in &policy.grants {
            layout.add(&grant.source, grant.target.as_deref(), grant.access)?;
        }
        (policy.linked_paths.iter()).for_each(|path| layout.add_links(path));
        Ok(layout)
    }

    /// Records each symlink among `path` and its ancestors, with its resolved target.
    fn add_links(&mut self, path: &Path) {
        let resolve = |link: &Path| {
            let location = link.parent()?.canonicalize().ok()?.join(link.file_name()?);
            Some((location, link.canonicalize().ok()?))
        };
        let links = path.ancestors().filter(|ancestor| ancestor.is_symlink());
        self.links.extend(links.filter_map(resolve));
    }

    /// Adds a grant. A missing source is an error only if the grant is writable.
    fn add(&mut self, source: &Path, target: Option<&Path>, access: Access) -> Result<()> {
        let real = match source.canonicalize() {
            Err(_) if !access.is_writable() => return Ok(()),
            real => real.with_context(|| format!("cannot find {}", source.display()))?,
        };
        // A grant of `/` is expanded into grants of its entries. Entries that resolve to `/` again
        // are left out, since they would recurse forever.
        if real.parent().is_none() {
            let entries = fs::read_dir(real)?.flatten().map(|entry| entry.path());
            return entries
                .filter(|path| !NEVER_GRANTED.iter().any(|never| path == Path::new(never)))
                .filter(|path| {
                    path.canonicalize()
                        .is_ok_and(|real| real.parent().is_some())
                })
                .try_for_each(|path| self.add(&path, None, access));
        }
        if target.is_none() && access != Access::Hidden {
            self.add_links(source);
        }
        // If a path is granted twice, keep the first source and the access with the higher
        // precedence.
        let mount = self.mounts.entry(target.unwrap_or(&real).to_owned());
        let (granted, _) = mount.or_insert((access, real));
        *granted = access.max(*granted);
        Ok(())
    }
}

/// Makes the policy's file system the root of this process, and returns the access to its paths.
pub(crate) fn enter(policy: &Policy) -> Result<BTreeMap<PathBuf, Access>> {
    let layout = Layout::new(policy)?;
    move_host_root().context("cannot mount the sandbox's root folder")?;
    mount_proc()
        .context("cannot mount /proc, perhaps because parts of the host's /proc are masked")?;
    let tmp_options = format!("mode=1777,size={}", policy.tmp_bytes);
    mount_tmpfs(&below(NEW_ROOT, Path::new(TMP)), &tmp_options)?;
    let mut paths = BTreeMap::from([(PathBuf::from(TMP), Access::WriteFiles)]);
    for (target, (access, source)) in layout.mounts {
        let inside = below(NEW_ROOT, &target);
        let mounted = match access == Access::Hidden {
            true => hide(&inside),
            false => bind(&below(HOST_ROOT, &source), &inside),
        };
        mounted.with_context(|| format!("cannot mount {}", source.display()))?;
        paths.insert(target, access);
    }
    // Training needs no terminals, so the sandbox still works on a host that forbids this mount.
    if mount_terminals().is_ok() {
        paths.insert(TERMINALS.into(), Access::Device);
    }
    chdir(NEW_ROOT)?;
    // This stacks the old root on the new one; see pivot_root(2).
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    chdir("/")?;
    for (link, target) in layout.links {
        // Ignore errors, since a granted folder may already contain the link.
        let _ = fs::create_dir_all(link.with_file_name("")).and_then(|()| symlink(target, link));
    }
    // Make every mount read-only unless it is a writable grant or `/proc` itself. This includes
    // mounts that came along below a granted folder.
    for info in Process::myself()?.mountinfo()? {
        let path = unescape(&info.mount_point);
        let is_writable = paths.get(&path).is_some_and(|access| access.is_writable());
        if !is_writable && path != Path::new(PROC) {
            make_read_only(&path)
                .with_context(|| format!("cannot make {} read-only", path.display()))?;
        }
    }
    Ok(paths)
}

/// Changes to a temporary root that holds [`HOST_ROOT`] and an empty [`NEW_ROOT`].
fn move_host_root() -> Result<()> {
    // Keep the mounts made here from propagating to the host.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    let host_root = below(TMP, Path::new(HOST_ROOT));
    mount_tmpfs(Path::new(TMP), "mode=755")?;
    fs::create_dir(&host_root)?;
    pivot_root(TMP, &host_root)?;
    chdir("/")?;
    mount_tmpfs(Path::new(NEW_ROOT), "mode=755")
}

/// Mounts `/proc`. Only the per-process folders stay writable, because CUDA names its threads
/// there. Every other entry is bind-mounted onto itself, so that `enter` makes it read-only.
fn mount_proc() -> Result<()> {
    let folder = below(NEW_ROOT, Path::new(PROC));
    fs::create_dir(&folder)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), &folder, Some("proc"), flags, NONE)?;
    for entry in fs::read_dir(&folder)? {
        let path = entry?.path();
        // "1" is the folder of this process, the only one in the new PID namespace so far.
        if !path.is_symlink() && !path.ends_with("1") {
            bind(&path, &path)?;
        }
    }
    Ok(())
}

/// Mounts a private `/dev/pts`, which shows none of the host's pseudo-terminals.
fn mount_terminals() -> Result<()> {
    let folder = below(NEW_ROOT, Path::new(TERMINALS));
    fs::create_dir_all(&folder)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let options = format!("newinstance,ptmxmode=666,max={MAX_TERMINALS}");
    let kind = Some("devpts");
    Ok(mount(kind, &folder, kind, flags, Some(options.as_str()))?)
}

fn mount_tmpfs(folder: &Path, options: &str) -> Result<()> {
    fs::create_dir_all(folder)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let kind = Some("tmpfs");
    Ok(mount(kind, folder, kind, flags, Some(options))?)
}

fn bind(source: &Path, target: &Path) -> Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        fs::create_dir_all(target.with_file_name(""))?;
        File::create_new(target)?;
    }
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(mount(Some(source), target, NONE, flags, NONE)?)
}

/// Hides `path` under an empty mount, if an earlier mount has made it visible.
fn hide(path: &Path) -> Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => mount_tmpfs(path, "mode=755"),
        Ok(_) => bind(&below(HOST_ROOT, Path::new("/dev/null")), path),
        Err(_) => Ok(()),
    }
}

/// Remounts `path` read-only. Does nothing if the mount is covered by another or is inaccessible.
fn make_read_only(path: &Path) -> Result<()> {
    let Ok(status) = rustix::fs::statvfs(path) else {
        return Ok(());
    };
    let mut flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    // Repeat the existing flags, because the kernel refuses to drop restrictions set by the host.
    for (found, kept) in [
        (StatVfsMountFlags::NOSUID, MsFlags::MS_NOSUID),
        (StatVfsMountFlags::NODEV, MsFlags::MS_NODEV),
        (StatVfsMountFlags::NOEXEC, MsFlags::MS_NOEXEC),
    ] {
        flags.set(kept, status.f_flag.contains(found));
    }
    match mount(NONE, path, NONE, flags, NONE) {
        Ok(()) | Err(Errno::EINVAL) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Reverses the octal escapes of proc_pid_mountinfo(5).
fn unescape(path: &Path) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    let text = path.to_string_lossy().into_owned();
    let replace = |text: String, (escape, plain)| text.replace(escape, plain);
    escapes.into_iter().fold(text, replace).into()
}

fn below(root: &str, path: &Path) -> PathBuf {
    Path::new(root).join(path.strip_prefix("/").unwrap_or(path))
}
