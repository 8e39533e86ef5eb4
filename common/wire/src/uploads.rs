//! Protobuf conversions for the progress of a job's uploads to its bucket.

use convoy_common::bucket::{UploadNote, UploadedCheckpoint};
use convoy_common::ids::{Generation, StepIndex};
use convoy_proto::v1;

#[must_use]
pub fn upload_note(note: &UploadNote) -> v1::UploadNote {
    v1::UploadNote {
        address: note.address.clone(),
        step: note.newest.step.0,
        generation: note.newest.generation.map(|generation| generation.0),
        missing_steps: note.missing_steps.clone(),
    }
}

#[must_use]
pub fn parse_upload_note(note: v1::UploadNote) -> UploadNote {
    UploadNote {
        address: note.address,
        newest: UploadedCheckpoint {
            step: StepIndex(note.step),
            generation: note.generation.map(Generation),
        },
        missing_steps: note.missing_steps,
    }
}
