//! Stores a job's inputs (its code or network, starting weights and the index of streamed data)
//! next to its checkpoints, so that a new machine needs only the bucket to resume the job. Each
//! input is bundled into a single object, which keeps listings short.

use std::path::Path;
use std::{io, thread};

use anyhow::ensure;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::inputs::{Digest, InputKind, Pins};
use convoy_common::spec::{JobSpec, is_remote};
use convoy_inputs::{BundleReader, Claim, FileList, MAX_LIST_BYTES, Progress, Store};
use convoy_stores::{Cancellation, MAX_CONNECTIONS, RemoteFile, StoreError, UploadOptions};

use crate::listing::DATA_LIST;
use crate::{CheckpointBucket, JobFolder};

const PREFIX: &str = "input-";

#[derive(Clone, Debug)]
pub(crate) struct StoredInput {
    pub(crate) kind: InputKind,
    pub(crate) id: Digest,
    pub(crate) file: RemoteFile,
}

/// Parses an object name of the form `input-KIND-DIGEST`.
pub(crate) fn parse_input_name(name: &str) -> Option<(InputKind, Digest)> {
    let (kind_name, id) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let mut kinds = InputKind::ALL.into_iter();
    let kind = kinds.find(|kind| kind.to_string() == kind_name)?;
    Some((kind, id.parse().ok()?))
}

/// Whether the job's bucket stores its input of this kind. The data input is stored only if the
/// data is streamed, because it then consists of indexes and labels but no images.
#[must_use]
pub fn keeps_input(spec: &JobSpec, kind: InputKind) -> bool {
    spec.checkpoints.bucket.is_some()
        && spec.input_kinds().contains(&kind)
        && (kind != InputKind::Data || spec.streaming().is_some())
}

/// Whether the job's bucket stores the list of its data files. It does if any data is remote.
#[must_use]
pub fn keeps_data_list(spec: &JobSpec) -> bool {
    spec.checkpoints.bucket.is_some() && spec.data_locations().iter().any(|path| is_remote(path))
}

impl JobFolder {
    /// Whether this folder has each kind of input that `other` has, and a data list if `other` has
    /// one.
    #[must_use]
    pub fn has_inputs_like(&self, other: &Self) -> bool {
        let own = self.pins();
        let has_data_list = self.data_list.is_some() || other.data_list.is_none();
        has_data_list && other.pins().keys().all(|kind| own.contains_key(kind))
    }

    /// The id of each input that the folder has, by kind.
    #[must_use]
    pub fn pins(&self) -> Pins {
        Pins::from_iter(self.inputs.iter().map(|input| (input.kind, input.id)))
    }
}

impl CheckpointBucket {
    /// Uploads an input to `folder`. Does nothing if it is already there, or if the local `store`
    /// has no complete copy of it.
    pub fn upload_input(
        &self,
        folder: &JobFolder,
        kind: InputKind,
        id: Digest,
        store: &Store,
        cancellation: &Cancellation,
    ) -> anyhow::Result<()> {
        if folder.pins().get(&kind) == Some(&id) || !store.is_complete(&id) {
            return Ok(());
        }
        let claim = store.claim(id)?;
        let Some(mut bundle) = BundleReader::open(&claim)? else {
            return Ok(());
        };
        let name = format!("{}/{PREFIX}{kind}-{id}", folder.name);
        let options = UploadOptions {
            cancellation: cancellation.clone(),
            ..UploadOptions::default()
        };
        let bytes = bundle.bytes;
        Ok(self.writer.create(&name, &mut bundle, bytes, &options)?)
    }

    /// Uploads the file list `id` of the job's data, unless `folder` has it or `store` lacks it.
    pub fn upload_data_list(
        &self,
        folder: &JobFolder,
        id: Digest,
        store: &Store,
    ) -> anyhow::Result<()> {
        if folder.data_list.is_none()
            && let Some(list) = store.list(&id)?
        {
            self.put(&format!("{}/{DATA_LIST}", folder.name), list.as_bytes())?;
        }
        Ok(())
    }

    /// The file list of a job's data, if its `folder` has it.
    pub fn read_data_list(&self, folder: &JobFolder) -> anyhow::Result<Option<FileList>> {
        let Some(file) = &folder.data_list else {
            return Ok(None);
        };
        let damaged = || {
            let headline = format!("{} is damaged", self.address_of(&file.name));
            Diagnostic::error(Code::REMOTE_STORE, headline).hint("delete it")
        };
        ensure!(
            file.bytes.is_some_and(|bytes| bytes <= MAX_LIST_BYTES),
            damaged()
        );
        let mut bytes = Vec::new();
        self.reader.download(file, MAX_CONNECTIONS, &mut bytes)?;
        let list = FileList::parse(bytes).map_err(|error| damaged().cause(error))?;
        Ok(Some(list))
    }

    /// Downloads the input that `claim` refers to into the local store, from whichever of `folders`
    /// has it. Returns false if none has it. `noun` names the input in progress messages.
    pub fn download_input(
        &self,
        folders: &[JobFolder],
        claim: &Claim,
        noun: &str,
        progress: &Progress,
    ) -> anyhow::Result<bool> {
        let mut result = Ok(false);
        let inputs = folders.iter().flat_map(|folder| &folder.inputs);
        // Try each stored copy in turn. If all fail, return the last error.
        for input in inputs.filter(|input| input.id == claim.id()) {
            let stage = format!("downloading the {noun} from the bucket");
            progress.start_stage(stage, input.file.bytes.unwrap_or(0));
            match self.import(&input.file, claim, progress) {
                Ok(()) => return Ok(true),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Downloads a bundle on one thread while unpacking it on this one.
    fn import(&self, file: &RemoteFile, claim: &Claim, progress: &Progress) -> anyhow::Result<()> {
        let (mut reader, mut writer) = io::pipe()?;
        let address = self.address_of(&file.name);
        thread::scope(|scope| {
            let download =
                scope.spawn(move || self.reader.download(file, MAX_CONNECTIONS, &mut writer));
            let imported = claim.import_bundle(Path::new(&address), &mut reader, progress);
            // Close the pipe, so that the download stops if the import failed early. The download
            // then fails with `StoreError::Sink`, and the import's error is the one to report.
            drop(reader);
            match download.join() {
                Ok(Ok(()) | Err(StoreError::Sink { .. })) => Ok(imported?),
                Ok(Err(error)) => Err(error.into()),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }
}
