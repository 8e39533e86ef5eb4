//! Names and texts for checkpoints in object storage (S3 or GCS buckets), shared by job specs,
//! coordinators and the CLI.

mod uploads;

use crate::limits::MAX_MESSAGE_BYTES;
pub use uploads::{UPLOADED_ANNOTATION, UploadNote, UploadProblem, UploadedCheckpoint};

/// The job annotation with a digest of the data files, if the submitter had them.
pub const DATA_ANNOTATION: &str = "data-digest";

/// The size limit of a job's *record*: the history in the bucket from which a new job can continue
/// it. The record must fit into one message together with the spec and a checkpoint manifest.
pub const MAX_RECORD_BYTES: usize = MAX_MESSAGE_BYTES / 2;

#[must_use]
pub fn is_bucket(address: &str) -> bool {
    address.starts_with("s3://") || address.starts_with("gs://")
}

/// A garde validator: accepts `s3://` or `gs://`, a bucket, and optional plain folder names.
pub(crate) fn bucket_address(address: &str, (): &()) -> garde::Result {
    // Skip the scheme and the empty part between its slashes, leaving the bucket and the folders.
    let mut parts = address.trim_end_matches('/').split('/').skip(2).peekable();
    let is_plain = |part: &str| !["", ".", ".."].contains(&part) && !part.contains(['?', '%']);
    match is_bucket(address) && parts.peek().is_some() && parts.all(is_plain) {
        true => Ok(()),
        false => Err(garde::Error::new(
            "a checkpoint URL must be s3://BUCKET/FOLDER or gs://BUCKET/FOLDER, without ?, %, // \
             or ..",
        )),
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{JobSpec, SpecErrors};

    fn parse(folder: &str) -> Result<JobSpec, SpecErrors> {
        let text = format!(
            "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = '{folder}'\n\
             training = {{ epochs = 1, global_batch = 8 }}"
        );
        JobSpec::parse(&text, "job.toml")
    }

    #[test]
    fn address_is_stored_under_a_key_of_its_own() {
        let json = parse("s3://b/runs").unwrap().to_json().unwrap();
        assert!(json.contains(r#""bucket":"s3://b/runs""#), "{json}");
        assert!(json.contains(r#""folder":"checkpoints""#), "{json}");
    }

    #[test]
    fn address_that_cannot_be_written_is_rejected() {
        for folder in [
            "https://a/b",
            "az://a/b",
            "s3://",
            "s3://b/../c",
            "gs://b//c",
        ] {
            assert!(parse(folder).is_err(), "{folder}");
        }
    }
}
