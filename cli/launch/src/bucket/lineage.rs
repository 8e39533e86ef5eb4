//! Submits a job that keeps its checkpoints in a bucket. The job may continue an earlier one from
//! that job's *record*: its spec and history, as stored in the bucket.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{bail, ensure};
use convoy_bucket::CheckpointBucket;
use convoy_cli::failure::emit;
use convoy_client::JobsClient;
use convoy_common::bucket::DATA_ANNOTATION;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::inputs::InputKind;
use convoy_common::redaction::ambiguous_arguments;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_common::units::short_list;
use convoy_coordinator::encode_record;
use convoy_data::DataSource;
use convoy_inputs::FileList;
use convoy_output::eprint_line;

use super::{StoredJob, locate_checkpoints};

/// The extra data with which a job that has a bucket is submitted. Other jobs use the default
/// value.
#[derive(Default)]
pub struct Lineage {
    /// The encoded record of the job to continue; empty for a new start.
    record: Vec<u8>,
    data_digest: Option<String>,
}

impl Lineage {
    /// `data` lists the job's data files, if this machine has them. Checks that the `earlier` job
    /// had the same data, and marks its newest checkpoint so that its retention policy does not
    /// delete it.
    pub fn new(
        spec: &JobSpec,
        earlier: Option<StoredJob>,
        data: Option<FileList>,
    ) -> anyhow::Result<Self> {
        if earlier.is_none() {
            check_arguments(spec)?;
        }
        let mut data_digest = data.map(|list| {
            let mut hasher = blake3::Hasher::new();
            for content in list.entries().filter_map(|(_, entry)| entry.kind.content()) {
                hasher.update(&content.digest.0);
            }
            hasher.finalize().to_string()
        });
        let mut record = Vec::new();
        if let Some(job) = &earlier {
            let address = &job.address;
            let newest = job.record.checkpoints.last().ok_or_else(|| {
                let headline = format!("{address} has lost all its checkpoints");
                Diagnostic::error(Code::STATE_LOST, headline)
                    .hint("restore them, or start over without --resume-or-start")
            })?;
            if let Some(before) = &job.record.data_digest {
                // If this machine doesn't have the data, the earlier digest is carried over
                // unchecked.
                let now = data_digest.get_or_insert_with(|| before.clone());
                ensure!(*now == *before, different_data(address));
            }
            let (id, step) = (&job.record.id, newest.key.step);
            let bucket = CheckpointBucket::for_spec(spec)?;
            bucket.mark_continued(&job.folder, step)?;
            // A running job may have deleted the checkpoint before the mark was written.
            let mut marked = job.record.clone();
            locate_checkpoints(
                &mut marked,
                &bucket,
                &job.folder,
                &bucket.list(&format!("{}-", spec.name))?,
            );
            if !marked
                .checkpoints
                .iter()
                .any(|entry| entry.key.step == step)
            {
                let headline = format!(
                    "{address} is still running, and has just deleted its checkpoint at step {step}"
                );
                let hint = "stop that job, or try again";
                bail!(Diagnostic::error(Code::JOB_STATE, headline).hint(hint));
            }
            eprint_line(format_args!(
                "continuing job {id} after step {step}, from {}",
                job.address
            ));
            newer_objects_warning(job, spec).iter().for_each(emit);
            record = encode_record(&marked)?;
        } else if let (Some(address), None) = (&spec.checkpoints.bucket, &spec.fork) {
            eprint_line(format_args!(
                "starting a new job, with checkpoints in {address}"
            ));
        }
        Ok(Self {
            record,
            data_digest,
        })
    }

    pub async fn submit(
        &self,
        jobs: &JobsClient,
        spec_json: String,
        workers: u32,
        request: &JobRequest,
    ) -> anyhow::Result<JobId> {
        let job = jobs
            .submit_continuing(spec_json, workers, request, &self.record)
            .await?;
        if let Some(digest) = &self.data_digest {
            jobs.annotate(&job, DATA_ANNOTATION, Some(digest)).await?;
        }
        Ok(job)
    }
}

/// Refuses an argument that may change the training, but whose value the bucket does not store.
/// Not even a digest can be stored, since that would let a reader test guesses of a real secret.
fn check_arguments(spec: &JobSpec) -> anyhow::Result<()> {
    let Some(argument) = ambiguous_arguments(&spec.to_json()?).pop() else {
        return Ok(());
    };
    let name = argument.name;
    let headline = format!(
        "{name:?} is named like a secret, so the bucket would not store its value, and a resumed \
         job could not notice a change"
    );
    let error = Diagnostic::error(Code::INVALID_VALUE, headline)
        .hint("if it is a secret, pass it in [env], and read it from os.environ")
        .hint("otherwise make its value the script's default, or give it a name that does not end in `key`, `token` or `pass`");
    Err(error.into())
}

fn different_data(address: &str) -> Diagnostic {
    let headline = format!("{address} can't be resumed: it was started with different data");
    Diagnostic::error(Code::DATA_MISMATCH, headline)
        .hint("restore the data, or rename the job to start over")
        .hint(format!(
            "if the number of samples is unchanged, you can also continue on the new data with \
             `convoy fork {address}`"
        ))
}

/// Warns about streamed dataset objects that were written after `job` started, since they may
/// prevent continuing it. If the job's list of objects was not saved, only a hash of their versions
/// is known, so the new job's error could not name them.
fn newer_objects_warning(job: &StoredJob, spec: &JobSpec) -> Option<Diagnostic> {
    let began = UNIX_EPOCH.checked_add(Duration::from_millis(job.record.began_unix_ms?))?;
    let data = DataSource::new(spec, Path::new("/"))?;
    // Ignore a listing error: the nodes may have other credentials than this machine.
    let objects = data.objects_written_after(began).ok()?;
    let effect = if job.record.inputs.contains_key(&InputKind::Data) {
        "New files are ignored, but an overwritten file makes the job fail"
    } else {
        "They may cause the job to fail"
    };
    (!objects.is_empty()).then(|| {
        let (objects, address) = (short_list(&objects), &job.address);
        let headline =
            format!("dataset objects were written after the job started: {objects}. {effect}");
        Diagnostic::warning(Code::DATA_MISMATCH, headline)
            .hint(format!(
                "if it fails, `convoy fork {address}` continues with the current data"
            ))
            .hint("if the number of samples has changed, start a new job with model.init instead")
    })
}
