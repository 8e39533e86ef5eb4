//! The variables that configure access, as a value, so that tests need not change their own.

use std::collections::HashMap;
use std::env;
use std::path::PathBuf;

use crate::proxy::Proxies;

/// Variables, home folder and proxy. A variable that is empty counts as unset.
#[derive(Clone)]
pub struct Environment {
    pub(crate) variables: HashMap<String, String>,
    pub(crate) home: Option<PathBuf>,
    pub(crate) proxies: Proxies,
}

impl Environment {
    /// That of this process.
    #[must_use]
    pub fn from_process() -> Self {
        let variables = env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let environment = Self::from_variables(variables);
        Self {
            home: env::home_dir(),
            proxies: Proxies::new(&environment),
            ..environment
        }
    }

    /// These variables alone: the home folder is `HOME` among them, and there is no proxy.
    pub fn from_variables(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut variables: HashMap<String, String> = variables.into_iter().collect();
        variables.retain(|_, value| !value.trim().is_empty());
        Self {
            home: variables.get("HOME").map(PathBuf::from),
            proxies: Proxies::default(),
            variables,
        }
    }

    /// With these variables on top, as the `[env]` of a job has them. The proxy stays.
    #[must_use]
    pub fn overridden_by(self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let all = Self::from_variables(self.variables.into_iter().chain(variables));
        Self {
            home: all.home.or(self.home),
            proxies: self.proxies,
            variables: all.variables,
        }
    }

    /// The value of a variable.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Whether a variable is `1`, `on`, `yes` or `true`.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().trim().to_lowercase();
        ["1", "on", "y", "yes", "true"].contains(&&*value)
    }

    /// The path in a variable, with the home folder for a leading `~`.
    #[must_use]
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name).map(|path| self.expand_home(path))
    }

    pub(crate) fn expand_home(&self, path: &str) -> PathBuf {
        match (path.strip_prefix("~/"), &self.home) {
            (Some(rest), Some(home)) => home.join(rest),
            (None, _) | (_, None) => PathBuf::from(path),
        }
    }

    /// The value of the first of these variables that is set.
    pub(crate) fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    pub(crate) fn in_home(&self, path: &str) -> Option<PathBuf> {
        self.home.as_ref().map(|home| home.join(path))
    }
}
