//! Which cluster is meant: by flags, by variables, by the configuration file, or else the coordinator on this machine.

use std::env::var_os;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_access::tls::{Authority, Credentials, Identity};
use convoy_access::tokens::KeyTokens;
use convoy_access::{ClusterKey, TOKEN_VARIABLE};
use convoy_client::{CoordinatorAddress, Endpoints};
use convoy_common::config::{ClientConfig, ClusterConfig};
use convoy_common::nearest;

use crate::failure::Misuse;
use crate::profile::read_token_file;

/// Names another configuration file.
const CONFIG: &str = "CONVOY_CONFIG";
const COORDINATORS: &str = "CONVOY_COORDINATORS";
const CLUSTER: &str = "CONVOY_CLUSTER";
const CLUSTER_KEY: &str = "CONVOY_CLUSTER_KEY";

/// Of the certificate that a command makes for itself from a coordinator's credentials.
const COMMAND_LIFETIME_S: u64 = 86_400;

/// What somebody said about a cluster, in flags or in variables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choice {
    pub(crate) coordinators: Option<Vec<CoordinatorAddress>>,
    /// Its name in the configuration file.
    pub(crate) cluster: Option<String>,
    pub(crate) key: Option<PathBuf>,
}

/// How to reach the cluster that is meant.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    coordinators: Vec<CoordinatorAddress>,
    key: Option<PathBuf>,
    token_file: Option<PathBuf>,
}

/// The cluster that `flags` mean, or what is said elsewhere; with its credentials, which are read.
/// `authority` is the folder of a coordinator's.
///
/// # Errors
/// If what is said names none, or the configuration file or the credentials can't be read.
pub(crate) fn endpoints(flags: Choice, authority: Option<&Path>) -> anyhow::Result<Endpoints> {
    let is_key_named = flags.key.is_some() || set(CLUSTER_KEY).is_some();
    let Target {
        coordinators,
        key,
        token_file,
    } = target(flags, variables()?, configuration)?;
    let credentials =
        Credentials::default().with_key(key.as_deref().map(ClusterKey::read).transpose()?);
    let stored = || {
        token_file
            .or_else(|| token_file_of(&coordinators))
            .filter(|_| !is_key_named)
    };
    // One made with a cluster key is for the status API, which commands don't use.
    let is_for_commands = |token: &OsString| !KeyTokens::is_key_token(&token.to_string_lossy());
    let credentials = if let Some(folder) = authority {
        credentials.with_identity(Identity::coordinator(
            Authority::read(folder)?,
            "localhost",
            COMMAND_LIFETIME_S,
        )?)
    } else if let Some(token) = set(TOKEN_VARIABLE).filter(is_for_commands) {
        let token = token.to_string_lossy().parse();
        credentials.with_token(token.map_err(|error| Misuse(format!("{TOKEN_VARIABLE}: {error}")))?)
    } else if let Some(file) = stored() {
        credentials.with_token(read_token_file(&file)?)
    } else {
        credentials
    };
    let endpoints = Endpoints::new(coordinators)?.with_credentials(credentials);
    // A certificate, unlike a token, is not passed on with a call.
    Ok(if authority.is_some() {
        endpoints
    } else {
        endpoints.with_forwarding()
    })
}

/// That of a login to one of these addresses. A broken configuration has none.
fn token_file_of(coordinators: &[CoordinatorAddress]) -> Option<PathBuf> {
    let mut clusters = configuration().ok()?.clusters.clusters.into_values();
    clusters
        .find(|cluster| {
            cluster.coordinators.iter().any(|one| {
                (coordinators.iter())
                    .any(|named| named.clone().with_https() == one.clone().with_https())
            })
        })?
        .token_file
}

/// What was typed comes before variables, and these come before the file, which is read only where it is needed. The file's key of a
/// cluster goes with that cluster alone.
fn target(
    flags: Choice,
    variables: Choice,
    file: impl FnOnce() -> anyhow::Result<Configuration>,
) -> anyhow::Result<Target> {
    if let Some(coordinators) = flags.coordinators {
        let key = flags.key.or(variables.key);
        return Ok(Target {
            coordinators,
            key,
            token_file: None,
        });
    }
    if let Some(name) = flags.cluster {
        let ClusterConfig {
            coordinators,
            cluster_key,
            token_file,
        } = file()?.cluster(&name)?;
        let key = flags.key.or(cluster_key).or(variables.key);
        return Ok(Target {
            coordinators,
            key,
            token_file,
        });
    }
    let key = flags.key.or(variables.key);
    let known = match (variables.coordinators, variables.cluster) {
        (Some(_), Some(_)) => {
            let both = format!("{COORDINATORS} and {CLUSTER} are both set: unset one of them");
            return Err(Misuse(both).into());
        }
        (Some(coordinators), None) => {
            return Ok(Target {
                coordinators,
                key,
                token_file: None,
            });
        }
        (None, Some(name)) => Some(file()?.cluster(&name)?),
        (None, None) => file()?.default_cluster(),
    };
    Ok(match known {
        Some(known) => Target {
            coordinators: known.coordinators,
            key: key.or(known.cluster_key),
            token_file: known.token_file,
        },
        None => Target {
            coordinators: vec![DEFAULT.parse()?],
            key,
            token_file: None,
        },
    })
}

/// Where nothing names a cluster.
const DEFAULT: &str = "http://127.0.0.1:7700";

/// Whether this is the cluster that commands look for where none is named.
#[must_use]
pub fn is_default(endpoints: &Endpoints) -> bool {
    matches!(endpoints.addresses(), [only] if only.to_string() == DEFAULT)
}

fn variables() -> anyhow::Result<Choice> {
    let text = |name: &str| {
        let value = set(name).map(OsString::into_string).transpose();
        value.map_err(|_| Misuse(format!("{name} is no text")))
    };
    let coordinators = text(COORDINATORS)?;
    let coordinators = coordinators.map(|list| list.parse::<Endpoints>());
    let coordinators = coordinators.transpose().context(COORDINATORS)?;
    Ok(Choice {
        coordinators: coordinators.map(|list| list.addresses().to_vec()),
        cluster: text(CLUSTER)?,
        key: set(CLUSTER_KEY).map(PathBuf::from),
    })
}

/// A variable that is set to nothing is as good as none.
fn set(name: &str) -> Option<OsString> {
    var_os(name).filter(|value| !value.is_empty())
}

/// What the configuration file says, and where it lies or would lie.
#[derive(Clone, Debug, Default)]
struct Configuration {
    file: PathBuf,
    clusters: ClientConfig,
}

impl Configuration {
    fn cluster(mut self, name: &str) -> Result<ClusterConfig, Misuse> {
        if let Some(known) = self.clusters.clusters.remove(name) {
            return Ok(known);
        }
        let names = self.clusters.clusters.keys().map(String::as_str);
        let hint = match nearest(name, names.clone()) {
            Some(meant) => format!("; did you mean {meant}?"),
            None if names.len() == 0 => ", which names none".to_owned(),
            None => format!(", only {}", names.collect::<Vec<_>>().join(", ")),
        };
        let file = match self.file.to_str() {
            Some("") => "~/.config/convoy/config.toml".to_owned(),
            Some(_) | None => self.file.display().to_string(),
        };
        Err(Misuse(format!(
            "there is no cluster {name:?} in {file}{hint}"
        )))
    }

    fn default_cluster(mut self) -> Option<ClusterConfig> {
        self.clusters.clusters.remove(&self.clusters.default?)
    }
}

/// Where the configuration lies or would lie.
pub(crate) fn config_file() -> Option<PathBuf> {
    let named = set(CONFIG).map(PathBuf::from);
    named.or_else(|| usual_file(set("XDG_CONFIG_HOME"), set("HOME")))
}

fn configuration() -> anyhow::Result<Configuration> {
    let Some(file) = config_file() else {
        // Who has no home has no configuration, and nothing is looked for where this was started.
        return Ok(Configuration::default());
    };
    let clusters = read(&file, set(CONFIG).is_some())?;
    Ok(Configuration { file, clusters })
}

/// As the XDG base directory specification has it: a relative folder is not valid.
fn usual_file(config_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let config_home = config_home.map(PathBuf::from);
    let config_home = config_home.filter(|folder| folder.is_absolute());
    let folder = config_home.or_else(|| Some(PathBuf::from(home?).join(".config")))?;
    Some(folder.join("convoy/config.toml"))
}

/// Nobody needs a configuration; but one that was named must be there.
fn read(path: &Path, is_named: bool) -> anyhow::Result<ClientConfig> {
    match path.try_exists() {
        Ok(false) if !is_named => Ok(ClientConfig::default()),
        Ok(_) | Err(_) => convoy_documents::read(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "default = \"lab\"\n\
        [clusters.lab]\ncoordinators = [\"http://lab:1\"]\ncluster_key = \"/lab.key\"\n\
        [clusters.open]\ncoordinators = [\"http://open:1\"]\n";

    /// As `host key`, or why nothing is meant; `said` has pairs of what is said and where.
    fn meant(flags: &Choice, variables: &Choice) -> String {
        let file = || {
            Ok(Configuration {
                file: "config.toml".into(),
                clusters: ClientConfig::parse(FILE, "config.toml")?,
            })
        };
        match target(flags.clone(), variables.clone(), file) {
            Ok(Target {
                coordinators, key, ..
            }) => {
                let key = key.map_or_else(|| "-".to_owned(), |key| key.display().to_string());
                format!("{} {key}", coordinators[0].host())
            }
            Err(error) => error.to_string(),
        }
    }

    fn coordinators(host: &str) -> Choice {
        Choice {
            coordinators: Some(vec![format!("http://{host}:1").parse().unwrap()]),
            ..Choice::default()
        }
    }

    fn cluster(name: &str) -> Choice {
        Choice {
            cluster: Some(name.to_owned()),
            ..Choice::default()
        }
    }

    fn with_key(said: Choice, key: &str) -> Choice {
        Choice {
            key: Some(key.into()),
            ..said
        }
    }

    #[test]
    fn what_was_typed_comes_before_variables_and_these_before_the_file() {
        let (nothing, typed, set) = (
            Choice::default(),
            coordinators("typed"),
            coordinators("set"),
        );
        assert_eq!(meant(&nothing, &nothing), "lab /lab.key");
        assert_eq!(meant(&nothing, &cluster("open")), "open -");
        assert_eq!(meant(&nothing, &set), "set -");
        assert_eq!(meant(&typed, &set), "typed -");
        assert_eq!(meant(&cluster("lab"), &set), "lab /lab.key");
    }

    #[test]
    fn key_goes_with_the_cluster_that_is_meant() {
        let key_set = with_key(Choice::default(), "set.key");
        let both_set = with_key(coordinators("set"), "set.key");
        assert_eq!(meant(&coordinators("typed"), &key_set), "typed set.key");
        assert_eq!(meant(&Choice::default(), &key_set), "lab set.key");
        assert_eq!(meant(&cluster("lab"), &both_set), "lab /lab.key");
        let typed = with_key(cluster("lab"), "typed.key");
        assert_eq!(meant(&typed, &both_set), "lab typed.key");
    }

    #[test]
    fn cluster_that_nobody_named_is_refused() {
        let refused = meant(&cluster("labs"), &Choice::default());
        assert_eq!(
            refused,
            "there is no cluster \"labs\" in config.toml; did you mean lab?"
        );
        let refused = meant(&cluster("prod"), &Choice::default());
        assert_eq!(
            refused,
            "there is no cluster \"prod\" in config.toml, only lab, open"
        );
        let both = Choice {
            cluster: Some("lab".to_owned()),
            ..coordinators("set")
        };
        assert!(meant(&Choice::default(), &both).ends_with("are both set: unset one of them"));
    }

    #[test]
    fn file_lies_where_the_specification_says() {
        let file = |config_home: Option<&str>, home: Option<&str>| {
            let file = usual_file(config_home.map(Into::into), home.map(Into::into));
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
