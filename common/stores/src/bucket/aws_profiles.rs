//! Reads the profiles in `~/.aws/config` and `~/.aws/credentials`.

use std::fs::File;
use std::path::PathBuf;

use ini::{Ini, ParseOption, Properties};

use super::platform::read_limited;
use crate::Environment;

/// The two parsed profile files. A file that can't be opened counts as empty, as in AWS's own
/// tools.
pub(super) struct Profiles {
    config: Ini,
    credentials: Ini,
    /// The name of the profile to use.
    pub(super) selected: String,
}

impl Profiles {
    /// Fails if a file is malformed, or if the requested profile is in neither file.
    pub(super) fn load(environment: &Environment) -> Result<Self, String> {
        let path = |variable, default_path| {
            environment
                .path(variable)
                .or(environment.in_home(default_path))
        };
        let config = path("AWS_CONFIG_FILE", ".aws/config");
        let credentials = path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let requested = environment.first_set(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]);
        let profiles = Self {
            config: read(config.as_ref())?,
            credentials: read(credentials.as_ref())?,
            selected: requested.unwrap_or("default").to_owned(),
        };
        match requested {
            Some(name) if name != "default" && profiles.sections(name).next().is_none() => {
                Err(format!(
                    "there is no AWS profile {name:?} in {:?} or {:?}; add it, or unset AWS_PROFILE",
                    config.unwrap_or_default(),
                    credentials.unwrap_or_default(),
                ))
            }
            Some(_) | None => Ok(profiles),
        }
    }

    pub(super) fn get(&self, profile: &str, key: &str) -> Option<&str> {
        let mut pairs = self.sections(profile).flat_map(Properties::iter);
        let entry = pairs.find(|(name, value)| name.eq_ignore_ascii_case(key) && !value.is_empty());
        entry.map(|(_, value)| value)
    }

    /// Looks up a setting of the selected profile: in its `services` section, then in its `s3`
    /// block, then at its top level. An `s3` block is one value of indented lines:
    ///
    /// ```text
    /// s3 =
    ///   addressing_style = virtual
    /// ```
    pub(super) fn s3_setting(&self, name: &str) -> Option<&str> {
        let get = |key| self.get(&self.selected, key);
        let services =
            get("services").and_then(|id| self.config.section(Some(format!("services {id}"))));
        let blocks = [services.and_then(|section| section.get("s3")), get("s3")];
        let mut settings = blocks.into_iter().flatten().flat_map(str::lines);
        let nested = settings.find_map(|line| {
            let (key, value) = line.split_once('=')?;
            key.trim()
                .eq_ignore_ascii_case(name)
                .then_some(value.trim())
        });
        nested.or(get(name))
    }

    /// The profile's sections, in order of precedence.
    fn sections(&self, profile: &str) -> impl Iterator<Item = &Properties> + use<'_> {
        let sections = [
            self.credentials.section(Some(profile)),
            self.config.section(Some(format!("profile {profile}"))),
            self.config
                .section(Some("default"))
                .filter(|_| profile == "default"),
        ];
        sections.into_iter().flatten()
    }
}

fn read(path: Option<&PathBuf>) -> Result<Ini, String> {
    let Some((path, Ok(file))) = path.map(|path| (path, File::open(path))) else {
        return Ok(Ini::new());
    };
    let bytes = read_limited(file).map_err(|error| format!("cannot read {path:?}: {error}"))?;
    let options = ParseOption {
        enabled_quote: false,
        enabled_escape: false,
        enabled_indented_mutiline_value: true,
        ..ParseOption::default()
    };
    // Omit the parser's message, which may quote a secret.
    Ini::load_from_str_opt(&String::from_utf8_lossy(&bytes), options)
        .map_err(|error| format!("{path:?} is malformed near line {}", error.line))
}
