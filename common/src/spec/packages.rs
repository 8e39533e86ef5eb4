//! The job spec's `[packages]` table: the Python environment of a script or command.

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::JobSpec;
use super::rules::job_name;
use crate::document::file_path;
use crate::scheduling::glibc_minor_version;

/// The limit on `extras`, far more than any project has.
const MAX_EXTRAS: usize = 100;

/// The job's Python environment. Set either `file` or `environment`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct PackagesSpec {
    /// A `uv.lock`, `requirements.txt`, `pyproject.toml` or `pylock.toml`, or a script with inline
    /// metadata. Relative to the folder of the job's code. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    pub file: Option<PathBuf>,
    /// With `file`, a version such as `"3.12"`. Default: the version in `.python-version`, or else
    /// that of the submitter's Python.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(minor_version)))]
    pub python_version: Option<String>,
    /// With `file`, the oldest glibc of the job's nodes, such as `"manylinux_2_35"` for Ubuntu
    /// 22.04. The job avoids older nodes, and a `requirements.txt` or `pyproject.toml` is resolved
    /// to wheels that fit it. Default: `"manylinux_2_28"`, on any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(platform_tag)))]
    pub platform: Option<String>,
    /// With the `uv.lock` of a workspace, the project to install. Default: the root project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(job_name)))]
    pub workspace_member: Option<String>,
    /// With a `uv.lock` or `pyproject.toml`, the optional dependencies to install. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_EXTRAS), inner(custom(job_name)))]
    pub extras: Vec<String>,
    /// Instead of `file`, the name of an environment that an admin has installed on the nodes.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(job_name)))]
    pub environment: Option<String>,
}

impl JobSpec {
    /// The file that lists the job's own packages, if it has one.
    #[must_use]
    pub fn packages_file(&self) -> Option<&PathBuf> {
        self.packages.as_ref()?.file.as_ref()
    }

    /// The name of the preinstalled environment that the job runs in, if it selects one.
    #[must_use]
    pub fn environment_name(&self) -> Option<&str> {
        self.packages.as_ref()?.environment.as_deref()
    }
}

/// Whether `text` is a minor version of Python 3, such as `3.12`.
#[must_use]
pub fn is_python_version(text: &str) -> bool {
    text.strip_prefix("3.").is_some_and(|minor| {
        (1..=2).contains(&minor.len()) && minor.bytes().all(|byte| byte.is_ascii_digit())
    })
}

fn minor_version(text: &str, (): &()) -> garde::Result {
    if is_python_version(text) {
        return Ok(());
    }
    Err(garde::Error::new(
        "must be a MAJOR.MINOR version, such as \"3.12\"",
    ))
}

fn platform_tag(text: &str, (): &()) -> garde::Result {
    let error = || garde::Error::new("must name a version of glibc, such as \"manylinux_2_35\"");
    glibc_minor_version(text).map(drop).ok_or_else(error)
}
