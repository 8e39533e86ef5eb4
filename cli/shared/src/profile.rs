//! Stores a login in the CLI's configuration file. The token goes into a separate file that only
//! its owner can read.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_access::{Fingerprint, Token};
use convoy_client::CoordinatorAddress;
use convoy_common::config::{ClientConfig, ClusterConfig};
use toml_edit::{Array, Item, value};

use crate::clusters::{config_file, read_token_file};
use crate::config_file::ConfigFile;

/// What later commands need to connect to a cluster.
#[derive(Debug)]
pub struct Login<'a> {
    /// The name to use if the cluster is not in the configuration yet.
    pub name: &'a str,
    pub coordinators: Vec<CoordinatorAddress>,
    pub token: &'a Token,
    /// Needed for coordinators that have no certificate yet.
    pub cluster_key: Option<&'a Path>,
}

/// Where a login was stored. Its `Display` output is a hint to append to a message for the user.
#[derive(Debug)]
pub struct SavedLogin {
    name: String,
    file: PathBuf,
    is_default: bool,
}

impl fmt::Display for SavedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, file) = (&self.name, self.file.display());
        match self.is_default {
            true => write!(f, "{name} is the default cluster in {file}"),
            false => write!(
                f,
                "to use this cluster, add --cluster {name} to commands, or make it the default \
                 in {file}"
            ),
        }
    }
}

/// Stores the login. Replaces an earlier one for the same cluster, but never one for another
/// cluster.
///
/// # Errors
/// If there is no home folder, or the configuration can't be read or written.
pub fn save(login: &Login<'_>) -> anyhow::Result<SavedLogin> {
    let file = config_file().context(
        "cannot find the home folder; set CONVOY_CONFIG to the path of a configuration file",
    )?;
    let mut config = ConfigFile::open(std::path::absolute(&file)?)?;
    let existing: ClientConfig = config.validate()?;
    let name = choose_name(&existing, login);
    let token_file = format!("{name}.token");
    let cluster = config.cluster(&name);
    cluster["coordinators"] = value(Array::from_iter(
        login.coordinators.iter().map(ToString::to_string),
    ));
    cluster["token_file"] = value(&token_file);
    // Remove a key that is not needed: it would let a man in the middle downgrade commands to
    // plaintext.
    cluster["cluster_key"] = (login.cluster_key.and_then(Path::to_str)).map_or(Item::None, value);
    config.set_default("default", &name);
    config.validate::<ClientConfig>()?;
    let token_file = config.file().with_file_name(token_file);
    convoy_files::ensure_folder(token_file.parent().unwrap_or(Path::new(".")))?;
    convoy_files::replace_private(&token_file, |file| {
        writeln!(file, "{}", login.token.expose())
    })?;
    config.save()?;
    let is_default = existing.default.is_none_or(|default| default == name);
    Ok(SavedLogin {
        name,
        file,
        is_default,
    })
}

/// Replaces a coordinator's address in the saved logins for the cluster whose certificate authority
/// has this fingerprint.
///
/// # Errors
/// If the configuration can't be read or written.
pub fn move_coordinator(
    ca_fingerprint: Fingerprint,
    old: &CoordinatorAddress,
    new: &CoordinatorAddress,
) -> anyhow::Result<()> {
    let Some(file) = config_file() else {
        return Ok(());
    };
    let mut config = ConfigFile::open(std::path::absolute(file)?)?;
    for (name, cluster) in config.validate::<ClientConfig>()?.clusters {
        let token = cluster.token_file.as_deref().map(read_token_file);
        let is_same_cluster =
            matches!(token, Some(Ok(token)) if token.fingerprint() == ca_fingerprint);
        if is_same_cluster && cluster.coordinators.contains(old) {
            let others = cluster
                .coordinators
                .iter()
                .filter(|address| ![old, new].contains(address));
            let addresses = others.chain([new]).map(ToString::to_string);
            config.cluster(&name)["coordinators"] = value(Array::from_iter(addresses));
            config.save()?;
        }
    }
    Ok(())
}

/// The name of this cluster's existing entry, if it has one. Otherwise the login's name, with part
/// of the fingerprint appended if another cluster has that name.
fn choose_name(existing: &ClientConfig, login: &Login<'_>) -> String {
    let is_same_cluster =
        |cluster: &ClusterConfig| match cluster.token_file.as_deref().map(read_token_file) {
            Some(Ok(token)) if token.fingerprint() == login.token.fingerprint() => true,
            // An entry with the same non-loopback address is for a cluster that this one replaced.
            Some(_) | None => cluster
                .coordinators
                .iter()
                .any(|address| !address.is_loopback() && login.coordinators.contains(address)),
        };
    if let Some((name, _)) = existing
        .clusters
        .iter()
        .find(|(_, cluster)| is_same_cluster(cluster))
    {
        return name.clone();
    }
    let sanitized = login.name.replace(
        |letter: char| !letter.is_ascii_alphanumeric() && letter != '_',
        "-",
    );
    let sanitized = if sanitized.is_empty() {
        "convoy"
    } else {
        &sanitized
    };
    match existing.clusters.contains_key(sanitized) {
        true => format!("{sanitized}-{:.8}", login.token.fingerprint().to_string()),
        false => sanitized.to_owned(),
    }
}
