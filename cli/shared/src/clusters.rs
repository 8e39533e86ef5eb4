//! Determines which cluster a command connects to, and with which credentials. In order of
//! precedence: flags, environment variables, the configuration file, and the coordinator on
//! localhost.

use std::env::var_os;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use convoy_access::tls::{Authority, Credentials, Identity};
use convoy_access::tokens::KeyTokens;
use convoy_access::{ClusterKey, TOKEN_VARIABLE, Token};
use convoy_client::{CoordinatorAddress, DEFAULT_ADDRESS, Endpoints};
use convoy_common::config::{ClientConfig, ClusterConfig};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::nearest;

use crate::failure::UsageError;

/// Overrides the path of the configuration file.
const CONFIG_VARIABLE: &str = "CONVOY_CONFIG";
const COORDINATORS_VARIABLE: &str = "CONVOY_COORDINATORS";
const CLUSTER_VARIABLE: &str = "CONVOY_CLUSTER";
const CLUSTER_KEY_VARIABLE: &str = "CONVOY_CLUSTER_KEY";

/// The size limit of a token, several times that of the longest real one.
pub const MAX_TOKEN_BYTES: u64 = 8 << 10;

/// Lifetime of the certificate that a command issues to itself from a coordinator's credentials.
const COMMAND_LIFETIME_S: u64 = 86_400;

/// The cluster settings from one source: flags or environment variables.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterSelection {
    pub(crate) coordinators: Option<Vec<CoordinatorAddress>>,
    /// The cluster's name in the configuration file.
    pub(crate) cluster: Option<String>,
    pub(crate) key: Option<PathBuf>,
}

/// Resolves the cluster and reads its credentials. `credentials_dir` is a coordinator's credentials
/// folder, from `--credentials`.
///
/// # Errors
/// If the selection is invalid, or the configuration file or the credentials can't be read.
pub(crate) fn endpoints(
    flags: ClusterSelection,
    credentials_dir: Option<&Path>,
) -> anyhow::Result<Endpoints> {
    let has_explicit_key = flags.key.is_some() || non_empty_var(CLUSTER_KEY_VARIABLE).is_some();
    let ClusterConfig {
        coordinators,
        cluster_key: key,
        token_file,
    } = resolve_target(flags, selection_from_env()?, load_configuration)?;
    let credentials =
        Credentials::default().with_key(key.as_deref().map(ClusterKey::read).transpose()?);
    let stored_token_file = || token_file.or_else(|| find_token_file(&coordinators));
    // A token derived from a cluster key is only for the status API, which commands don't use.
    let is_login_token = |token: &OsString| !KeyTokens::is_key_token(&token.to_string_lossy());
    // In order of precedence: `--credentials`, the token variable, a key that the user named, and a
    // saved login.
    let credentials = if let Some(folder) = credentials_dir {
        credentials.with_identity(Identity::coordinator(
            Authority::read(folder)?,
            "localhost",
            COMMAND_LIFETIME_S,
        )?)
    } else if let Some(token) = non_empty_var(TOKEN_VARIABLE).filter(is_login_token) {
        let token = token.to_string_lossy().parse();
        credentials.with_token(token.map_err(|error| {
            let diagnostic =
                Diagnostic::error(Code::ACCESS_DENIED, format!("{TOKEN_VARIABLE}: {error}"));
            UsageError(diagnostic.hint(format!("to use your saved login, unset {TOKEN_VARIABLE}")))
        })?)
    } else if !has_explicit_key && let Some(file) = stored_token_file() {
        credentials
            .with_token(read_token_file(&file)?)
            .saved_in(file)
    } else {
        credentials
    };
    let endpoints = Endpoints::new(coordinators)?.with_credentials(credentials);
    // A follower can forward a call to the leader if it carries a token, but not if it is
    // authenticated by a client certificate.
    Ok(if credentials_dir.is_some() {
        endpoints
    } else {
        endpoints.with_forwarding()
    })
}

/// The token file of a saved login to one of these addresses. An invalid configuration is ignored.
fn find_token_file(coordinators: &[CoordinatorAddress]) -> Option<PathBuf> {
    let mut clusters = load_configuration().ok()?.clusters.clusters.into_values();
    clusters
        .find(|cluster| {
            cluster.coordinators.iter().any(|saved| {
                (coordinators.iter())
                    .any(|named| named.clone().with_https() == saved.clone().with_https())
            })
        })?
        .token_file
}

pub(crate) fn read_token_file(path: &Path) -> anyhow::Result<Token> {
    let mut text = String::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_TOKEN_BYTES).read_to_string(&mut text));
    let token = read
        .map_err(anyhow::Error::new)
        .and_then(|_| Ok(text.parse()?));
    token.map_err(|error| {
        let headline = format!("cannot use the token in {}", path.display());
        let diagnostic = Diagnostic::error(Code::ACCESS_DENIED, headline).cause(error);
        diagnostic
            .hint("run `convoy login` to store a new one")
            .into()
    })
}

/// Flags override variables, which override the file. The file is read only if needed, and a key in
/// it applies only to its own cluster.
fn resolve_target(
    flags: ClusterSelection,
    variables: ClusterSelection,
    file: impl FnOnce() -> anyhow::Result<Configuration>,
) -> anyhow::Result<ClusterConfig> {
    let without_credentials = |coordinators| ClusterConfig {
        coordinators,
        cluster_key: None,
        token_file: None,
    };
    let is_cluster_from_flag = flags.cluster.is_some();
    // If a flag selects the cluster, the variables that select one are ignored.
    let (coordinators, name) = match (flags.coordinators, flags.cluster) {
        (None, None) => (variables.coordinators, variables.cluster),
        (Some(coordinators), _) => (Some(coordinators), None),
        (None, name) => (None, name),
    };
    let mut target = match (coordinators, name) {
        (Some(_), Some(_)) => bail!(
            UsageError::new(format!(
                "{COORDINATORS_VARIABLE} and {CLUSTER_VARIABLE} are both set"
            ))
            .hint("unset one of them")
        ),
        (Some(coordinators), None) => without_credentials(coordinators),
        (None, Some(name)) => file()?.cluster(&name)?,
        (None, None) => match file()?.default_cluster() {
            Some(cluster) => cluster,
            None => without_credentials(vec![DEFAULT_ADDRESS.parse()?]),
        },
    };
    // If `--cluster` selected the cluster, its configured key takes precedence over the environment
    // variable.
    target.cluster_key = match is_cluster_from_flag {
        true => flags.key.or(target.cluster_key).or(variables.key),
        false => flags.key.or(variables.key).or(target.cluster_key),
    };
    Ok(target)
}

/// Whether `endpoints` is the localhost address used when no cluster is selected.
#[must_use]
pub fn is_default(endpoints: &Endpoints) -> bool {
    matches!(endpoints.addresses(), [only] if only.to_string() == DEFAULT_ADDRESS)
}

fn selection_from_env() -> anyhow::Result<ClusterSelection> {
    let text = |name: &str| {
        let value = non_empty_var(name).map(OsString::into_string).transpose();
        value.map_err(|_| UsageError::new(format!("{name} is not valid UTF-8")))
    };
    let coordinators = text(COORDINATORS_VARIABLE)?;
    let coordinators = coordinators.map(|list| list.parse::<Endpoints>());
    let coordinators = coordinators.transpose().context(COORDINATORS_VARIABLE)?;
    Ok(ClusterSelection {
        coordinators: coordinators.map(|list| list.addresses().to_vec()),
        cluster: text(CLUSTER_VARIABLE)?,
        key: non_empty_var(CLUSTER_KEY_VARIABLE).map(PathBuf::from),
    })
}

/// Treats an empty environment variable as unset.
fn non_empty_var(name: &str) -> Option<OsString> {
    var_os(name).filter(|value| !value.is_empty())
}

/// The configuration file's contents and path. The file may not exist.
#[derive(Clone, Debug, Default)]
struct Configuration {
    file: PathBuf,
    clusters: ClientConfig,
}

impl Configuration {
    fn cluster(mut self, name: &str) -> Result<ClusterConfig, UsageError> {
        if let Some(configured) = self.clusters.clusters.remove(name) {
            return Ok(configured);
        }
        let names = self.clusters.clusters.keys().map(String::as_str);
        let hint = match nearest(name, names.clone()) {
            Some(suggestion) => format!("did you mean {suggestion}?"),
            None if names.len() == 0 => {
                "no clusters are configured; add one with `convoy login ADDRESS`".to_owned()
            }
            None => format!(
                "configured clusters: {}",
                names.collect::<Vec<_>>().join(", ")
            ),
        };
        let file = match self.file.to_str() {
            Some("") => "~/.config/convoy/config.toml".to_owned(),
            Some(_) | None => self.file.display().to_string(),
        };
        let headline = format!("there is no cluster {name:?} in {file}");
        Err(UsageError(
            Diagnostic::error(Code::NO_CLUSTER, headline).hint(hint),
        ))
    }

    fn default_cluster(mut self) -> Option<ClusterConfig> {
        self.clusters.clusters.remove(&self.clusters.default?)
    }
}

/// The path of the configuration file, which may not exist.
pub(crate) fn config_file() -> Option<PathBuf> {
    let named = non_empty_var(CONFIG_VARIABLE).map(PathBuf::from);
    named.or_else(|| default_config_file(non_empty_var("XDG_CONFIG_HOME"), non_empty_var("HOME")))
}

fn load_configuration() -> anyhow::Result<Configuration> {
    let Some(file) = config_file() else {
        // Without a home folder there is no configuration. The working directory is not searched.
        return Ok(Configuration::default());
    };
    let clusters = read(&file, non_empty_var(CONFIG_VARIABLE).is_some())?;
    Ok(Configuration { file, clusters })
}

/// Follows the XDG base directory specification, which ignores a relative `XDG_CONFIG_HOME`.
fn default_config_file(config_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let config_home = config_home.map(PathBuf::from);
    let config_home = config_home.filter(|folder| folder.is_absolute());
    let folder = config_home.or_else(|| Some(PathBuf::from(home?).join(".config")))?;
    Some(folder.join("convoy/config.toml"))
}

/// Unless `must_exist`, a missing file counts as an empty configuration.
fn read(path: &Path, must_exist: bool) -> anyhow::Result<ClientConfig> {
    match path.try_exists() {
        Ok(false) if !must_exist => Ok(ClientConfig::default()),
        Ok(_) | Err(_) => convoy_toml_files::read(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "default = \"lab\"\n\
        [clusters.lab]\ncoordinators = [\"http://lab:1\"]\ncluster_key = \"/lab.key\"\n\
        [clusters.open]\ncoordinators = [\"http://open:1\"]\n";

    /// Returns the selected cluster as `"HOST KEY"`, or the error message.
    fn resolve(flags: &ClusterSelection, variables: &ClusterSelection) -> String {
        let file = || {
            Ok(Configuration {
                file: "config.toml".into(),
                clusters: ClientConfig::parse(FILE, "config.toml")?,
            })
        };
        match resolve_target(flags.clone(), variables.clone(), file) {
            Ok(ClusterConfig {
                coordinators,
                cluster_key: key,
                ..
            }) => {
                let key = key.map_or_else(|| "-".to_owned(), |key| key.display().to_string());
                format!("{} {key}", coordinators[0].host())
            }
            Err(error) => error.to_string(),
        }
    }

    fn coordinators(host: &str) -> ClusterSelection {
        ClusterSelection {
            coordinators: Some(vec![format!("http://{host}:1").parse().unwrap()]),
            ..ClusterSelection::default()
        }
    }

    fn cluster(name: &str) -> ClusterSelection {
        ClusterSelection {
            cluster: Some(name.to_owned()),
            ..ClusterSelection::default()
        }
    }

    fn with_key(selection: ClusterSelection, key: &str) -> ClusterSelection {
        ClusterSelection {
            key: Some(key.into()),
            ..selection
        }
    }

    #[test]
    fn flags_override_variables_and_variables_override_the_file() {
        let (empty, from_flags, from_env) = (
            ClusterSelection::default(),
            coordinators("typed"),
            coordinators("set"),
        );
        assert_eq!(resolve(&empty, &empty), "lab /lab.key");
        assert_eq!(resolve(&empty, &cluster("open")), "open -");
        assert_eq!(resolve(&empty, &from_env), "set -");
        assert_eq!(resolve(&from_flags, &from_env), "typed -");
        assert_eq!(resolve(&cluster("lab"), &from_env), "lab /lab.key");
    }

    #[test]
    fn key_matches_the_selected_cluster() {
        let key_set = with_key(ClusterSelection::default(), "set.key");
        let both_set = with_key(coordinators("set"), "set.key");
        assert_eq!(resolve(&coordinators("typed"), &key_set), "typed set.key");
        assert_eq!(
            resolve(&ClusterSelection::default(), &key_set),
            "lab set.key"
        );
        assert_eq!(resolve(&cluster("lab"), &both_set), "lab /lab.key");
        let from_flags = with_key(cluster("lab"), "typed.key");
        assert_eq!(resolve(&from_flags, &both_set), "lab typed.key");
    }

    #[test]
    fn unknown_or_ambiguous_cluster_is_rejected() {
        let error = resolve(&cluster("labs"), &ClusterSelection::default());
        assert_eq!(
            error,
            "there is no cluster \"labs\" in config.toml; did you mean lab?"
        );
        let error = resolve(&cluster("prod"), &ClusterSelection::default());
        assert_eq!(
            error,
            "there is no cluster \"prod\" in config.toml; configured clusters: lab, open"
        );
        let both = ClusterSelection {
            cluster: Some("lab".to_owned()),
            ..coordinators("set")
        };
        assert!(
            resolve(&ClusterSelection::default(), &both)
                .ends_with("are both set; unset one of them")
        );
    }

    #[test]
    fn default_file_follows_the_xdg_specification() {
        let file = |config_home: Option<&str>, home: Option<&str>| {
            let file = default_config_file(config_home.map(Into::into), home.map(Into::into));
            file.map(|file| file.display().to_string())
        };
        let at_home = Some("/h/.config/convoy/config.toml".to_owned());
        assert_eq!(file(None, Some("/h")), at_home);
        assert_eq!(file(Some("x"), Some("/h")), at_home);
        assert_eq!(
            file(Some("/x"), None),
            Some("/x/convoy/config.toml".to_owned())
        );
        assert_eq!(file(None, None), None);
    }
}
