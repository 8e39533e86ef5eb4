//! Stores a login in the configuration of the command line. The token gets a file of its own, which
//! only its owner can read.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_access::{Fingerprint, Token};
use convoy_client::CoordinatorAddress;
use convoy_common::config::{ClientConfig, ClusterConfig};
use toml_edit::{Array, Item, value};

use crate::clusters::config_file;
use crate::config_file::ConfigFile;

/// Several times the longest token.
pub const MAX_TOKEN_BYTES: u64 = 8 << 10;

/// What later commands need.
#[derive(Debug)]
pub struct Login<'a> {
    /// For a cluster that the configuration does not have yet.
    pub name: &'a str,
    /// Where it is reached.
    pub coordinators: Vec<CoordinatorAddress>,
    /// The user's.
    pub token: &'a Token,
    /// For coordinators that have no certificate yet.
    pub cluster_key: Option<&'a Path>,
}

/// Where a login went; shown as the end of a sentence.
#[derive(Debug)]
pub struct Saved {
    name: String,
    file: PathBuf,
    is_default: bool,
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, file) = (&self.name, self.file.display());
        match self.is_default {
            true => write!(f, "{name} is the default cluster in {file}"),
            false => write!(
                f,
                "add --cluster {name} to commands, or make it the default in {file}"
            ),
        }
    }
}

/// Replaces an earlier login to the same cluster, and never that to another.
///
/// # Errors
/// If there is no home folder, or the configuration can't be read or written.
pub fn save(login: &Login<'_>) -> anyhow::Result<Saved> {
    let file = config_file()
        .context("there is no home folder: name a configuration file in CONVOY_CONFIG")?;
    let mut config = ConfigFile::open(std::path::absolute(&file)?)?;
    let known: ClientConfig = config.checked()?;
    let name = choose_name(&known, login);
    let token_file = format!("{name}.token");
    let cluster = config.cluster(&name);
    cluster["coordinators"] = value(Array::from_iter(
        login.coordinators.iter().map(ToString::to_string),
    ));
    cluster["token_file"] = value(&token_file);
    // With a key, whoever sits in between could make commands speak plaintext.
    cluster["cluster_key"] = (login.cluster_key.and_then(Path::to_str)).map_or(Item::None, value);
    config.set_default("default", &name);
    config.checked::<ClientConfig>()?;
    let token_file = config.file().with_file_name(token_file);
    convoy_files::ensure_folder(token_file.parent().unwrap_or(Path::new(".")))?;
    convoy_files::replace_private(&token_file, |file| {
        writeln!(file, "{}", login.token.expose())
    })?;
    config.save()?;
    let is_default = known.default.is_none_or(|default| default == name);
    Ok(Saved {
        name,
        file,
        is_default,
    })
}

/// Replaces an address in the logins to the cluster with this certificate authority.
///
/// # Errors
/// If the configuration can't be read or written.
pub fn move_coordinator(
    authority: Fingerprint,
    old: &CoordinatorAddress,
    new: &CoordinatorAddress,
) -> anyhow::Result<()> {
    let Some(file) = config_file() else {
        return Ok(());
    };
    let mut config = ConfigFile::open(std::path::absolute(file)?)?;
    for (name, cluster) in config.checked::<ClientConfig>()?.clusters {
        let token = cluster.token_file.as_deref().map(read_token_file);
        let is_same = matches!(token, Some(Ok(token)) if token.fingerprint() == authority);
        if is_same && cluster.coordinators.contains(old) {
            let others = cluster
                .coordinators
                .iter()
                .filter(|one| ![old, new].contains(one));
            let all = others.chain([new]).map(ToString::to_string);
            config.cluster(&name)["coordinators"] = value(Array::from_iter(all));
            config.save()?;
        }
    }
    Ok(())
}

fn choose_name(known: &ClientConfig, login: &Login<'_>) -> String {
    let is_same = |cluster: &ClusterConfig| match cluster.token_file.as_deref().map(read_token_file)
    {
        Some(Ok(token)) if token.fingerprint() == login.token.fingerprint() => true,
        // Whatever stood at these addresses was replaced by this cluster.
        Some(_) | None => cluster
            .coordinators
            .iter()
            .any(|address| !address.is_loopback() && login.coordinators.contains(address)),
    };
    if let Some((name, _)) = known.clusters.iter().find(|(_, cluster)| is_same(cluster)) {
        return name.clone();
    }
    let plain = login.name.replace(
        |letter: char| !letter.is_ascii_alphanumeric() && letter != '_',
        "-",
    );
    let plain = if plain.is_empty() { "convoy" } else { &plain };
    match known.clusters.contains_key(plain) {
        true => format!("{plain}-{:.8}", login.token.fingerprint().to_string()),
        false => plain.to_owned(),
    }
}

pub(crate) fn read_token_file(path: &Path) -> anyhow::Result<Token> {
    let mut text = String::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_TOKEN_BYTES).read_to_string(&mut text));
    let token = read
        .map_err(anyhow::Error::new)
        .and_then(|_| Ok(text.parse()?));
    token.with_context(|| {
        format!(
            "cannot use the token in {}; `convoy login` stores a new one",
            path.display()
        )
    })
}
