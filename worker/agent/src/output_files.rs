//! Lists and reads the files that a job's script has written, on behalf of clients.

use convoy_cleanup::OutputFolder;
use convoy_proto::v1;
use prost::Message;

use crate::copies::find_job_folder;
use crate::log_part::LogPart;
use crate::worker_process::WorkerContext;

/// Answers one request for a listing or for part of a file. The encoded reply is returned in the
/// form of a log part. Blocks on the file system.
pub(crate) fn read(context: &WorkerContext, wanted: v1::OutputsWanted) -> anyhow::Result<LogPart> {
    let part = v1::OutputsPart::decode(wanted.part.as_slice())?;
    let folder = find_job_folder(context, &wanted.folder.unwrap_or_default())?;
    let bytes = OutputFolder::respond(folder.as_ref(), &part)?.encode_to_vec();
    Ok(LogPart {
        offset: 0,
        length: bytes.len() as u64,
        bytes,
    })
}
