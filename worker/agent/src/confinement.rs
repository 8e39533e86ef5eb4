//! What the jobs of members may read and write on this node.
//!
//! **Invariant:** a path counts by where it leads, after `..` and links. The agent's own files are
//! closed to members even below a folder of `member_folders`.

mod addresses;
mod credentials;
mod paths;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use convoy_checkpoint::fallback_root_name;
use convoy_common::confinement::{MemberSpecError, check_member_spec};
use convoy_common::ids::JobId;
use convoy_common::inputs::InputKind;
use convoy_common::owner::OwnerToken;
use convoy_common::redaction::redacted;
use convoy_common::spec::{JobSpec, WeightsSource, is_remote};
use convoy_inputs::{EntryKind, FileList, Progress};

pub(crate) use credentials::CredentialFiles;
pub(crate) use paths::{Paths, is_job_id};

/// The agent's configuration, as far as it confines members. All paths are absolute.
#[derive(Clone, Debug, Default)]
pub(crate) struct Confinement {
    folders: Vec<PathBuf>,
    addresses: Vec<String>,
    work_dir: PathBuf,
    /// Logs, the input store, keys and credentials.
    private: Vec<PathBuf>,
}

/// What a member's job may not do here. `key` is that of the spec.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Denied {
    #[error(transparent)]
    Spec(#[from] MemberSpecError),
    #[error(
        "members may not read {0:?} on this node, as it does not lead into the agent's member_folders: send the files with `convoy submit --upload`, or ask an admin to add their folder"
    )]
    Read(PathBuf),
    #[error(
        "members may not read {0:?} with this node's credentials and network: send the files with `convoy submit --upload`, or ask an admin to add the address to the agent's member_folders"
    )]
    Address(String),
    #[error(
        "{0:?} is named like a key or token of Convoy, and is not read for another host: rename it if it is none"
    )]
    Credential(PathBuf),
    #[error(
        "{key} = {path:?}: members may not write there on this node, as it is not in the agent's member_folders, or belongs to the agent or another job: name a plain relative folder such as \"checkpoints\", or ask an admin to add this one"
    )]
    Write { key: &'static str, path: PathBuf },
}

impl Confinement {
    /// `member_folders` is the key of the configuration, with folders and addresses.
    pub(crate) fn new(
        member_folders: &[PathBuf],
        work_dir: PathBuf,
        private: Vec<PathBuf>,
    ) -> anyhow::Result<Self> {
        let mut confinement = Self {
            work_dir,
            private,
            ..Self::default()
        };
        for entry in member_folders {
            match entry.to_str().filter(|text| text.contains("://")) {
                Some(address) => confinement.addresses.push(addresses::prefix(address)?),
                None => confinement.folders.push(std::path::absolute(entry)?),
            }
        }
        Ok(confinement)
    }

    /// The folders as their links lead at this moment. Blocks, as do all checks.
    pub(crate) fn paths(&self) -> Paths {
        Paths::new(self)
    }

    /// Checks all that a spec with resolved paths names, but for its uploads.
    pub(crate) fn check_job(
        &self,
        spec: &JobSpec,
        job: &JobId,
        token: OwnerToken,
    ) -> Result<(), Denied> {
        check_member_spec(spec)?;
        for kind in spec.input_kinds() {
            if !spec.inputs.contains_key(&kind) {
                self.check_input(spec, kind)?;
            }
        }
        let paths = self.paths();
        let outputs = [
            ("checkpoints.folder", Some(&spec.checkpoints.folder)),
            ("logging.tensorboard", spec.logging.tensorboard.as_ref()),
        ];
        let usual = Path::new(job.as_str());
        let own = [
            usual.to_owned(),
            Path::new(&fallback_root_name(token)).join(usual),
        ];
        for (key, root) in outputs {
            if let Some(path) = root.filter(|root| !paths.may_write(root, &own)).cloned() {
                return Err(Denied::Write { key, path });
            }
        }
        Ok(())
    }

    /// Checks where one input comes from. The files that its tables name are checked by
    /// [`Confinement::paths`] while it is listed.
    pub(crate) fn check_input(&self, spec: &JobSpec, kind: InputKind) -> Result<(), Denied> {
        check_member_spec(spec)?;
        let (paths, model) = (self.paths(), &spec.model);
        let check = |location: &PathBuf| match location.to_str().filter(|_| is_remote(location)) {
            Some(address) if self.lists(address) => Ok(()),
            Some(address) => Err(Denied::Address(redacted(address))),
            None => paths.check_read(location),
        };
        match (kind, &model.file, &model.init) {
            (InputKind::Data, _, _) => spec.data.files.locations().iter().try_for_each(check),
            (InputKind::Network, Some(path), _) if model.network_sha256().is_none() => {
                paths.check_read(path)
            }
            (InputKind::Weights, _, Some(WeightsSource::File(path))) => paths.check_read(path),
            (InputKind::Network | InputKind::Weights, _, _) => Ok(()),
        }
    }

    /// Checks the files that a list leaves in place, with relative paths starting from `base`: a
    /// spec can name any list by its digest, and another node may have made it.
    pub(crate) fn check_list(
        &self,
        list: &FileList,
        base: &Path,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let paths = self.paths();
        for (_, entry) in list.entries() {
            if let EntryKind::InPlace(_) = entry.kind {
                progress.advance(0)?;
                paths.check_read(&list.origin().location(entry.name, base))?;
            }
        }
        Ok(())
    }

    /// Hides the node's token from the download of weights on the Hub, unless their repository is
    /// listed. The spec is not to be checked or passed on afterwards.
    pub(crate) fn withhold_hub_token(&self, spec: &mut JobSpec) {
        let Some(WeightsSource::Hub(address)) = &spec.model.init else {
            return;
        };
        let repository = address
            .file()
            .map(|file| format!("hf://{}", file.repository));
        if repository.is_ok_and(|repository| self.lists(&repository)) {
            return;
        }
        // An empty variable counts as unset, and an empty file as no token.
        for (name, value) in [
            ("HF_TOKEN", ""),
            ("HUGGING_FACE_HUB_TOKEN", ""),
            ("HF_TOKEN_PATH", "/dev/null"),
        ] {
            spec.env.entry(name.to_owned()).or_insert(value.to_owned());
        }
    }

    fn lists(&self, address: &str) -> bool {
        let mut prefixes = self.addresses.iter();
        prefixes.any(|prefix| addresses::is_within(address, prefix))
    }
}
