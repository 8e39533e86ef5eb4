//! HTTP handlers for the images that a job's training script has reported. The image files are
//! stored on the job's nodes, and are read through those nodes' agents.
//!
//! **Invariant:** a file is served only as `image/png`, and only if it begins like a PNG file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use convoy_common::ids::JobId;
use convoy_common::output_files::{ImageId, MAX_IMAGE_BYTES, check_png};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::{ImageSeries, Images};
use convoy_wire::redirect::Redirect;
use futures::{StreamExt, stream};
use serde::Deserialize;
use tokio::time::sleep;
use tonic::{Code, Status};
use utoipa::{IntoParams, ToSchema};

use super::super::{Api, convert};
use super::extract::Checked;
use super::problem::{ApiError, ErrorResponses};

/// The number of image requests that are served at once; others wait. This bounds the memory used
/// for images, and leaves agents with capacity to serve log reads.
pub(in crate::api) const MAX_IMAGE_REQUESTS: usize = 3;
/// How many nodes are asked for their images concurrently, so that a large job is listed quickly.
const MAX_NODES_AT_ONCE: usize = 8;
/// The limit per node and request. It allows 16 images at each of 6,250 evaluations.
const MAX_LISTED_IMAGES: usize = 100_000;
/// Reads from a busy agent are retried for about a second, because browsers don't retry an image.
const MAX_ATTEMPTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Browsers cache an image long enough for the user to move the dashboard's step slider back and
/// forth, but no longer, because a step that is repeated may replace the image.
const CACHING: &str = "private, max-age=60";

/// Which images to list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    /// Only the images of this step and later ones.
    from_step: Option<u64>,
}

/// Which image to get. The name is not part of the path, where browsers would resolve `..`.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ImageParams {
    /// The image's name, as it is listed.
    name: String,
}

/// A PNG file.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(
    dead_code,
    reason = "only describes a response in the OpenAPI document"
)]
struct Png(Vec<u8>);

/// The images that the nodes of a job have.
#[derive(Default)]
struct Listing {
    /// The file of each image. If a step was repeated on another node, the newer file is listed.
    files: BTreeMap<ImageId, NodeFile>,
    warnings: Vec<String>,
}

struct NodeFile {
    node: String,
    file: v1::OutputFile,
}

/// List the names and steps of the images that a job's script has reported
#[utoipa::path(
    get, path = "/v1/jobs/{job}/images", tag = "jobs",
    params(("job" = String, Path, description = "Its id"), ListParams),
    responses((status = 200, body = Images), ErrorResponses)
)]
pub(super) async fn images(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(params)): Checked<Query<ListParams>>,
) -> Result<Json<Images>, ApiError> {
    let job = convert::job_id(&job)?;
    // Only Python scripts report images, so the nodes of other jobs need not be asked.
    let spec = JobSpec::from_json(&api.spec_json(&job).await?);
    if spec.is_ok_and(|spec| spec.python.is_none()) {
        return Ok(Json(Images::default()));
    }
    let _permit = api.image_permits.acquire().await;
    let steps = v1::StepRange {
        first: params.from_step.unwrap_or(0),
        last: u64::MAX,
    };
    let Listing { files, warnings } = list(&api, &job, steps).await?;
    let mut steps_by_name = BTreeMap::<String, BTreeSet<u64>>::new();
    for ImageId { step, name } in files.into_keys() {
        steps_by_name.entry(name).or_default().insert(step);
    }
    let series = |(name, steps)| ImageSeries {
        name,
        steps: Vec::from_iter(steps),
    };
    let images = steps_by_name.into_iter().map(series).collect();
    Ok(Json(Images { images, warnings }))
}

/// Get one image of a job from the node that holds it
#[utoipa::path(
    get, path = "/v1/jobs/{job}/images/{step}", tag = "jobs",
    params(("job" = String, Path, description = "Its id"), ("step" = u64, Path, description = "The image's step"), ImageParams),
    responses((status = 200, body = Png, content_type = "image/png"), ErrorResponses)
)]
pub(super) async fn image(
    State(api): State<Api>,
    Checked(Path((job, step))): Checked<Path<(String, u64)>>,
    Checked(Query(ImageParams { name })): Checked<Query<ImageParams>>,
) -> Result<Response, ApiError> {
    let job = convert::job_id(&job)?;
    let _permit = api.image_permits.acquire().await;
    let steps = v1::StepRange {
        first: step,
        last: step,
    };
    let listing = list(&api, &job, steps).await?;
    let subject = format!("image {name:?} of step {step}");
    let Some(source) = listing.files.get(&ImageId { step, name }) else {
        let mut sentences = vec![format!("job {job} has no {subject}")];
        sentences.extend(listing.warnings);
        return Err(ApiError::not_found(sentences.join("; ")));
    };
    let bytes = download(&api, &job, source).await?;
    check_png(&bytes).map_err(|error| {
        Status::failed_precondition(format!("{subject} can't be shown: {error}"))
    })?;
    let headers = [(CONTENT_TYPE, "image/png"), (CACHE_CONTROL, CACHING)];
    Ok((headers, bytes).into_response())
}

async fn list(api: &Api, job: &JobId, steps: v1::StepRange) -> Result<Listing, Status> {
    let nodes = api.output_nodes(job).await?;
    let mut listing = Listing::default();
    for node in nodes.absent_node_ids {
        let warning =
            format!("images stored only on node {node} are unavailable while it is offline");
        listing.warnings.push(warning);
    }
    let list_one = |node: String| async move {
        let files = list_node(api, job, &node, steps).await;
        (node, files)
    };
    let lists = stream::iter(nodes.node_ids).map(list_one);
    let mut lists = lists.buffered(MAX_NODES_AT_ONCE);
    while let Some((node, files)) = lists.next().await {
        match files {
            Ok(files) => listing.add(&node, files),
            // A change of leader fails the whole request, so that it is retried at the new leader.
            // The error of a single node is only a warning.
            Err(status) if Redirect::from_status(&status).is_some() => return Err(status),
            Err(status) => listing.warnings.push(status.message().to_owned()),
        }
    }
    Ok(listing)
}

impl Listing {
    fn add(&mut self, node: &str, files: Vec<v1::OutputFile>) {
        for file in files {
            let Some(image) = ImageId::from_path(OsStr::from_bytes(&file.path).as_ref()) else {
                continue;
            };
            let known = self.files.get(&image);
            let is_newer = |known: &NodeFile| known.file.modified_unix_s < file.modified_unix_s;
            if file.bytes <= MAX_IMAGE_BYTES && known.is_none_or(is_newer) {
                let node = node.to_owned();
                self.files.insert(image, NodeFile { node, file });
            }
        }
    }
}

async fn list_node(
    api: &Api,
    job: &JobId,
    node: &str,
    steps: v1::StepRange,
) -> Result<Vec<v1::OutputFile>, Status> {
    let mut part = v1::OutputsPart {
        images: Some(steps),
        ..Default::default()
    };
    let mut files = Vec::new();
    while files.len() <= MAX_LISTED_IMAGES {
        let page = read_with_retries(api, job, node, &part).await?;
        let next = page.files.last().filter(|_| page.has_more);
        let next = next.map(|last| last.path.clone());
        files.extend(page.files);
        match next {
            Some(path) => part.list_after = path,
            None => return Ok(files),
        }
    }
    Err(Status::failed_precondition(format!(
        "the images on node {node} are not listed, because there are over {MAX_LISTED_IMAGES}: \
         delete some, or use `from_step` to list only those of later steps"
    )))
}

async fn download(api: &Api, job: &JobId, source: &NodeFile) -> Result<Vec<u8>, Status> {
    let mut part = v1::OutputsPart {
        path: source.file.path.clone(),
        ..Default::default()
    };
    let mut bytes = Vec::new();
    while part.offset < source.file.bytes {
        let reply = read_with_retries(api, job, &source.node, &part).await?;
        // Each reply repeats the file's entry, which must still be the one that was listed.
        if reply.files.first() != Some(&source.file) || reply.bytes.is_empty() {
            return Err(Status::unavailable(
                "the image changed while it was being read: try again",
            ));
        }
        bytes.extend(reply.bytes);
        part.offset = bytes.len() as u64;
    }
    Ok(bytes)
}

async fn read_with_retries(
    api: &Api,
    job: &JobId,
    node: &str,
    part: &v1::OutputsPart,
) -> Result<v1::OutputsReply, Status> {
    let is_busy = |status: &Status| {
        status.code() == Code::Unavailable && Redirect::from_status(status).is_none()
    };
    for _ in 1..MAX_ATTEMPTS {
        match api.read_output_part(job, node, part).await {
            Err(status) if is_busy(&status) => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    api.read_output_part(job, node, part).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_step_shows_its_newer_image_unless_that_is_too_large() {
        let file = |modified_unix_s, bytes| v1::OutputFile {
            path: b"images/step-00000005/a.png".to_vec(),
            bytes,
            modified_unix_s,
            version: 0,
        };
        let mut listing = Listing::default();
        listing.add("n1", vec![file(1, 10)]);
        listing.add("n2", vec![file(3, 10)]);
        listing.add("n3", vec![file(2, 10)]);
        listing.add("n4", vec![file(4, MAX_IMAGE_BYTES + 1)]);
        let nodes = listing.files.values().map(|source| source.node.as_str());
        assert_eq!(Vec::from_iter(nodes), ["n2"]);
    }
}
