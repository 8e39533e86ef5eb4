//! The configuration file, log file and command line of a coordinator process. The testbed and the
//! test harness share this code, but each supervises its processes in its own way.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

/// The files of coordinator `id`, in a folder that it shares with its peers.
#[derive(Clone, Copy, Debug)]
pub struct CoordinatorFiles<'a> {
    pub folder: &'a Path,
    pub id: u64,
}

impl CoordinatorFiles<'_> {
    pub fn config(self) -> PathBuf {
        self.folder.join(format!("coordinator-{}.toml", self.id))
    }

    pub fn log(self) -> PathBuf {
        self.config().with_extension("log")
    }

    /// `settings` are lines of TOML, which must include `data_dir`. `peers` are ids and addresses.
    pub fn write_config(
        self,
        listen: SocketAddr,
        settings: &str,
        peers: impl Iterator<Item = (u64, SocketAddr)>,
    ) -> anyhow::Result<()> {
        let mut text = format!("id = {}\nlisten = \"{listen}\"\n{settings}", self.id);
        for (id, address) in peers {
            text += &format!("[[peers]]\nid = {id}\naddress = \"http://{address}\"\n");
        }
        let path = self.config();
        std::fs::write(&path, text).with_context(|| format!("can't write {}", path.display()))
    }

    /// The command that runs `program` as this coordinator, without the flags for a first start.
    pub fn command(self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.arg("--config").arg(self.config());
        command
    }
}
