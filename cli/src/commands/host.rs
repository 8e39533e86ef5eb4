//! Code shared by `convoy cluster init` and `convoy join`: locates the files of this host's
//! coordinator or agent, and starts it.

mod init;
mod join;
mod network;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use convoy_access::Fingerprint;
use convoy_access::tls::{fingerprint_in, has_trusted};
use convoy_cli::config_file::ConfigFile;
use convoy_cli::failure::UsageError;
use convoy_common::accounts::HostRole;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::document::Document;
use convoy_output::eprint_line;

pub(crate) use init::{create_cluster, init};
pub(crate) use join::join;

use crate::arguments::HostOptions;

/// Paths used by the systemd units of the .deb.
const SYSTEM_CONFIG: &str = "/etc/convoy";
const SYSTEM_LOGS: &str = "/var/log/convoy-agent";
const SYSTEM_KEY: &str = "/etc/convoy/cluster.key";

/// How the program is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServiceStart {
    Foreground,
    Systemd,
    /// The user restarts the program (`--config`).
    External,
}

/// How the host was set up before this command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExistingSetup {
    Nothing,
    /// The host belongs to a shared-key cluster that is migrating to certificates.
    ClusterKey,
    /// The host already has certificate credentials.
    Credentials,
}

/// The coordinator or the agent of this host.
struct Host {
    /// `convoy-coordinator` or `convoy-agent`: also the name of its unit and its user.
    program: String,
    start_mode: ServiceStart,
    existing: ExistingSetup,
    config: ConfigFile,
    /// The coordinator's data folder or the agent's work folder.
    state_dir: PathBuf,
    credentials: PathBuf,
}

impl Host {
    /// Locates the configuration and folders for `role`. Clears a configuration that belongs to no
    /// cluster yet, such as the example of the .deb.
    fn find(role: HostRole, options: &HostOptions) -> anyhow::Result<Self> {
        network::check_advertised(options)?;
        let (service, state_name) = match role {
            HostRole::Coordinator => ("coordinator", "data"),
            HostRole::Node => ("agent", "work"),
        };
        // `file` is the configuration file; `home` holds the credentials and the state folder.
        let (start_mode, file, home) = match (&options.config, options.systemd) {
            (Some(file), _) => {
                let file = std::path::absolute(file)?;
                (
                    ServiceStart::External,
                    file.clone(),
                    file.with_extension("d"),
                )
            }
            (None, true) => {
                let is_root = rustix::process::geteuid().is_root();
                ensure!(
                    is_root,
                    UsageError::new("--systemd needs root").hint("run it with sudo")
                );
                let file = Path::new(SYSTEM_CONFIG).join(format!("{service}.toml"));
                ensure!(
                    Path::new(SYSTEM_CONFIG).is_dir(),
                    Diagnostic::error(
                        Code::FILE_NOT_FOUND,
                        format!("{SYSTEM_CONFIG} does not exist")
                    )
                    .hint("install Convoy's .deb package, or omit --systemd")
                );
                (
                    ServiceStart::Systemd,
                    file,
                    format!("/var/lib/convoy-{service}").into(),
                )
            }
            (None, false) => {
                let home = state_folder(options)?.join(role.to_string());
                (
                    ServiceStart::Foreground,
                    home.join(format!("{service}.toml")),
                    home,
                )
            }
        };
        let mut config = ConfigFile::open(file)?;
        let existing = existing_setup(&config, start_mode);
        if existing == ExistingSetup::Nothing {
            check_unused(&config, start_mode)?;
            config.clear();
        }
        Ok(Self {
            program: format!("convoy-{service}"),
            start_mode,
            existing,
            // Hidden, because an agent under systemd may use its home as its work folder.
            credentials: config
                .path("credentials")
                .unwrap_or_else(|| home.join(".credentials")),
            state_dir: home.join(state_name),
            config,
        })
    }

    /// Fails if the host has credentials of another cluster, so that they are never overwritten.
    fn check_cluster(&self, expected: Fingerprint) -> anyhow::Result<()> {
        let credentials = self.credentials.display();
        ensure!(
            fingerprint_in(&self.credentials).is_none_or(|actual| actual == expected)
                // The token may name an earlier certificate authority of this host's cluster.
                || has_trusted(&self.credentials, expected),
            Diagnostic::error(Code::OTHER, "this host belongs to another cluster")
                .hint(format!(
                    "choose another --dir, or leave that cluster by removing {}, {credentials} and \
                     {}",
                    self.config.file().display(),
                    self.state_dir.display()
                ))
                .hint(format!(
                    "if this is the same cluster and the node only missed a rotation of the \
                     certificate authority, remove just {credentials}"
                ))
        );
        Ok(())
    }

    /// Adds the credentials path to the configuration, then parses and validates it.
    fn validated_config<D: Document>(&mut self) -> anyhow::Result<D> {
        self.config
            .set_default("credentials", path_str(&self.credentials)?);
        self.config.validate()
    }

    /// Starts the program. In foreground mode this calls `exec` and returns only on failure.
    fn run(self) -> anyhow::Result<ExitCode> {
        let (program, file) = (&self.program, self.config.file());
        match self.start_mode {
            ServiceStart::External => {
                eprint_line(format_args!("restart {program} to use the credentials"))
            }
            ServiceStart::Systemd => {
                // This command runs as root, so pass what it has created to the service's user.
                let has_new_state_dir =
                    self.existing == ExistingSetup::Nothing && self.state_dir.exists();
                let owned_paths = [&self.credentials]
                    .into_iter()
                    .chain(has_new_state_dir.then_some(&self.state_dir));
                execute(
                    Command::new("chown")
                        .args(["-hR", &format!("{program}:")])
                        .args(owned_paths),
                )?;
                execute(Command::new("systemctl").args(["enable", "--quiet", program]))?;
                execute(Command::new("systemctl").args(["restart", program]))?;
                eprint_line(format_args!(
                    "{program} is running with {}; see its log with `journalctl -u {program}`",
                    file.display()
                ));
            }
            ServiceStart::Foreground => {
                let binary = convoy_process::sibling_binary(program)?;
                eprint_line(format_args!(
                    "{program} is running with {} until Ctrl-C; rerun this command to restart it",
                    file.display()
                ));
                let error = Command::new(&binary).arg("--config").arg(file).exec();
                return Err(error).with_context(|| format!("cannot start {}", binary.display()));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn existing_setup(config: &ConfigFile, start_mode: ServiceStart) -> ExistingSetup {
    // The examples that the .deb installs name a key that does not exist.
    let has_key = (config.path("cluster_key"))
        .is_some_and(|key| start_mode != ServiceStart::Systemd || system_key(&key).exists());
    match (config.path("credentials"), has_key) {
        (Some(_), _) => ExistingSetup::Credentials,
        (None, true) => ExistingSetup::ClusterKey,
        (None, false) => ExistingSetup::Nothing,
    }
}

/// Prevents overwriting the configuration of a cluster that runs without credentials.
fn check_unused(config: &ConfigFile, start_mode: ServiceStart) -> Result<(), UsageError> {
    let file = config.file().display();
    match start_mode {
        ServiceStart::External => Err(UsageError::new(format!(
            "--config is for migrating from a shared key to certificates, but {file} has no \
             cluster_key"
        ))
        .hint("omit --config")),
        ServiceStart::Systemd | ServiceStart::Foreground if config.has("insecure") => {
            Err(UsageError::new(format!(
                "{file} belongs to a cluster with `insecure = true`"
            ))
            .hint(
                "give that cluster a cluster_key first, or remove that setting to let this command \
                 replace the file",
            ))
        }
        ServiceStart::Systemd | ServiceStart::Foreground => Ok(()),
    }
}

/// The key file that the systemd unit uses: [`SYSTEM_KEY`] if it exists, otherwise `configured`.
fn system_key(configured: &Path) -> &Path {
    let key = Path::new(SYSTEM_KEY);
    if key.exists() { key } else { configured }
}

/// Returns `--dir`, or the default from the XDG base directory specification.
fn state_folder(options: &HostOptions) -> anyhow::Result<PathBuf> {
    if let Some(folder) = &options.dir {
        return Ok(std::path::absolute(folder)?);
    }
    let configured = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|folder| folder.is_absolute());
    let folder = configured.or_else(|| Some(std::env::home_dir()?.join(".local/state")));
    Ok(folder
        .ok_or_else(|| {
            UsageError::new("cannot find the home folder").hint("specify a folder with --dir")
        })?
        .join("convoy"))
}

fn path_str(path: &Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| {
        format!(
            "{} is not valid UTF-8: choose another folder with --dir",
            path.display()
        )
    })
}

/// Whether `folder` has no entries. A missing or unreadable folder counts as empty.
pub(super) fn is_empty(folder: &Path) -> bool {
    fs::read_dir(folder).map_or(true, |mut entries| entries.next().is_none())
}

fn execute(command: &mut Command) -> anyhow::Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed with {status}");
    Ok(())
}
