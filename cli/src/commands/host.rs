//! `convoy cluster init` and `convoy join`: where a host keeps its files, and how its program starts.

mod init;
mod join;
mod network;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use convoy_access::Fingerprint;
use convoy_access::tls::fingerprint_in;
use convoy_cli::config_file::ConfigFile;
use convoy_cli::failure::UsageError;
use convoy_common::accounts::HostRole;
use convoy_common::document::Document;
use convoy_output::eprint_line;

pub(crate) use init::{create_cluster, init};
pub(crate) use join::{add_coordinator, host_name, join};
pub(crate) use network::default_address;

use crate::arguments::HostOptions;

/// Where the units of the .deb look.
const SYSTEM_CONFIG: &str = "/etc/convoy";
const SYSTEM_LOGS: &str = "/var/log/convoy-agent";
const SYSTEM_KEY: &str = "/etc/convoy/cluster.key";

/// How the program is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Foreground,
    Systemd,
    /// By whoever runs it today.
    ByItsOwner,
}

/// What was found on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    /// It is part of a cluster with a key, which moves to certificates.
    Key,
    /// It was set up before.
    Credentials,
}

/// The coordinator or the agent of this host.
struct Host {
    /// `convoy-coordinator` or `convoy-agent`: also the name of its unit and its user.
    program: String,
    start: Start,
    found: Found,
    config: ConfigFile,
    /// For its data or its jobs.
    state: PathBuf,
    credentials: PathBuf,
}

impl Host {
    fn find(role: HostRole, options: &HostOptions) -> anyhow::Result<Self> {
        network::check_advertised(options)?;
        let (service, state_name) = match role {
            HostRole::Coordinator => ("coordinator", "data"),
            HostRole::Node => ("agent", "work"),
        };
        let (start, file, home) = match (&options.config, options.systemd) {
            (Some(file), _) => {
                let file = std::path::absolute(file)?;
                (Start::ByItsOwner, file.clone(), file.with_extension("d"))
            }
            (None, true) => {
                let is_root = rustix::process::geteuid().is_root();
                ensure!(
                    is_root,
                    UsageError("--systemd needs root: run it with sudo".to_owned())
                );
                let file = Path::new(SYSTEM_CONFIG).join(format!("{service}.toml"));
                ensure!(
                    Path::new(SYSTEM_CONFIG).is_dir(),
                    "there is no {SYSTEM_CONFIG}: install the .deb, or leave --systemd out"
                );
                (
                    Start::Systemd,
                    file,
                    format!("/var/lib/convoy-{service}").into(),
                )
            }
            (None, false) => {
                let home = state_folder(options)?.join(role.to_string());
                (
                    Start::Foreground,
                    home.join(format!("{service}.toml")),
                    home,
                )
            }
        };
        let mut config = ConfigFile::open(file)?;
        // The examples that the .deb installs name a key that does not exist.
        let has_key = (config.path("cluster_key"))
            .is_some_and(|key| start != Start::Systemd || system_key(&key).exists());
        let found = match (config.path("credentials"), has_key) {
            (Some(_), _) => Found::Credentials,
            (None, true) => Found::Key,
            (None, false) => Found::Nothing,
        };
        if found == Found::Nothing {
            check_unused(&config, start)?;
            config.clear();
        }
        Ok(Self {
            program: format!("convoy-{service}"),
            start,
            found,
            // Hidden, since a unit's agent may work in its home.
            credentials: config
                .path("credentials")
                .unwrap_or_else(|| home.join(".credentials")),
            state: home.join(state_name),
            config,
        })
    }

    /// Credentials are never replaced by those of another cluster.
    fn check_cluster(&self, wanted: Fingerprint) -> anyhow::Result<()> {
        ensure!(
            fingerprint_in(&self.credentials).is_none_or(|own| own == wanted),
            "this host belongs to another cluster: choose another --dir, or leave that cluster by removing {}, {} and {}",
            self.config.file().display(),
            self.credentials.display(),
            self.state.display()
        );
        Ok(())
    }

    /// The configuration with the credentials in it, checked.
    fn checked<D: Document>(&mut self) -> anyhow::Result<D> {
        self.config
            .set_default("credentials", text(&self.credentials)?);
        self.config.validate()
    }

    /// Does not return in the foreground, unless the program can't be started.
    fn run(self) -> anyhow::Result<ExitCode> {
        let (program, file) = (&self.program, self.config.file());
        match self.start {
            Start::ByItsOwner => {
                eprint_line(format_args!("restart {program} to use the credentials"))
            }
            Start::Systemd => {
                let is_new_state = self.found == Found::Nothing && self.state.exists();
                let owned = [&self.credentials]
                    .into_iter()
                    .chain(is_new_state.then_some(&self.state));
                execute(
                    Command::new("chown")
                        .args(["-hR", &format!("{program}:")])
                        .args(owned),
                )?;
                execute(Command::new("systemctl").args(["enable", "--quiet", program]))?;
                execute(Command::new("systemctl").args(["restart", program]))?;
                eprint_line(format_args!(
                    "{program} runs with {}; `journalctl -u {program}` has its log",
                    file.display()
                ));
            }
            Start::Foreground => {
                let binary = convoy_process::sibling_binary(program)?;
                eprint_line(format_args!(
                    "{program} runs with {} until Ctrl-C; this command starts it again",
                    file.display()
                ));
                let error = Command::new(&binary).arg("--config").arg(file).exec();
                return Err(error).with_context(|| format!("cannot start {}", binary.display()));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Fails for the configuration of a cluster without credentials, which a new one would replace.
fn check_unused(config: &ConfigFile, start: Start) -> Result<(), UsageError> {
    let file = config.file().display();
    match start {
        Start::ByItsOwner => Err(UsageError(format!(
            "{file} names no cluster_key, so there is nothing to move: leave --config out"
        ))),
        Start::Systemd | Start::Foreground if config.has("insecure") => Err(UsageError(format!(
            "{file} is that of a cluster with `insecure = true`: give that cluster a cluster_key first, or remove the setting to replace the file"
        ))),
        Start::Systemd | Start::Foreground => Ok(()),
    }
}

/// The key that a unit uses, whose configuration names this one.
fn system_key(named: &Path) -> &Path {
    Some(Path::new(SYSTEM_KEY))
        .filter(|key| key.exists())
        .unwrap_or(named)
}

/// As the XDG base directory specification has it.
fn state_folder(options: &HostOptions) -> anyhow::Result<PathBuf> {
    if let Some(folder) = &options.dir {
        return Ok(std::path::absolute(folder)?);
    }
    let named = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|folder| folder.is_absolute());
    let folder = named.or_else(|| Some(std::env::home_dir()?.join(".local/state")));
    Ok(folder
        .ok_or_else(|| UsageError("there is no home folder: name a folder with --dir".to_owned()))?
        .join("convoy"))
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| {
        format!(
            "{} is no UTF-8: name another folder with --dir",
            path.display()
        )
    })
}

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
