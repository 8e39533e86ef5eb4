//! A snapshot of the environment variables that configure remote access. It is passed as a value,
//! so tests need not modify the process environment.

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

    /// Uses only `variables`. The home folder comes from their `HOME`, and no proxy is used.
    pub fn from_variables(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut variables: HashMap<String, String> = variables.into_iter().collect();
        variables.retain(|_, value| !value.trim().is_empty());
        Self {
            home: variables.get("HOME").map(PathBuf::from),
            proxies: Proxies::default(),
            variables,
        }
    }

    /// Applies overrides, such as a job's `[env]`. The proxy settings are not changed.
    #[must_use]
    pub fn overridden_by(self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let merged = Self::from_variables(self.variables.into_iter().chain(variables));
        Self {
            home: merged.home.or(self.home),
            proxies: self.proxies,
            variables: merged.variables,
        }
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Whether a variable is `1`, `on`, `y`, `yes` or `true`, ignoring case.
    #[must_use]
    pub fn is_enabled(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().trim().to_lowercase();
        ["1", "on", "y", "yes", "true"].contains(&&*value)
    }

    /// The path in a variable, with a leading `~` expanded.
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
    pub(crate) fn first_set(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    pub(crate) fn in_home(&self, path: &str) -> Option<PathBuf> {
        self.home.as_ref().map(|home| home.join(path))
    }
}
