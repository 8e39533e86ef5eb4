//! The `Removals` gRPC service: removes ended jobs and deletes their files from nodes.

use convoy_access::gate::Rule;
use convoy_common::accounts::Role;
use convoy_common::limits::MAX_NAMED_JOBS;
use convoy_proto::v1;
use convoy_proto::v1::removals_server::Removals;
use convoy_state_machine::Command;
use prost::Message;
use tonic::{Request, Response, Status};

use super::{Api, callers, convert};
use crate::leader::{CleanDirective, CleanOptions, CleanupRequest, Event, LiveRequest, RemovedJob};

#[tonic::async_trait]
impl Removals for Api {
    async fn remove_job(
        &self,
        request: Request<v1::RemoveJobRequest>,
    ) -> Result<Response<v1::RemoveJobReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let (job, models) = (convert::job_id(&request.job_id)?, request.models);
        self.change_state(Command::RemoveJob { job, models }, origin)
            .await?;
        Ok(Response::new(v1::RemoveJobReply {}))
    }

    async fn clean_node(
        &self,
        request: Request<v1::CleanNodeRequest>,
    ) -> Result<Response<v1::CleanNodeReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let options = request.options.unwrap_or_default();
        if !options.list_after.is_empty() {
            // The job id is only validated here; it is passed to the agent as text.
            convert::job_id(&options.list_after)?;
        }
        let jobs = request.job_ids.iter().take(MAX_NAMED_JOBS);
        let clean_request = CleanupRequest {
            node: convert::node_id(request.node_id)?,
            jobs: jobs
                .map(|job| convert::job_id(job))
                .collect::<Result<_, _>>()?,
            options: CleanOptions {
                dry_run: options.dry_run,
                models: options.models,
                forgotten_idle_s: options.forgotten_idle_s,
                list_after: options.list_after,
                uploads_idle_s: options.uploads_idle_s,
                output_files: options.output_files,
                keeps_unfinished: options.keeps_unfinished,
            },
        };
        // These options delete files that belong to no known job. There is no owner to check, so
        // only admins may use them.
        if clean_request.options.forgotten_idle_s.is_some()
            || clean_request.options.uploads_idle_s.is_some()
        {
            Rule::User(Role::Admin).check(&caller)?;
        }
        for job in &clean_request.jobs {
            self.check_manages_job(&caller, job).await?;
        }
        let clean = |reply| {
            Event::client(LiveRequest::Clean {
                cleanup: clean_request,
                reply,
            })
        };
        let reply = v1::CleanNodeReply::decode(self.call_leader(clean).await?.as_slice());
        let malformed = |error| format!("the agent's answer is malformed: {error}");
        let reply = reply.map_err(|error| Status::failed_precondition(malformed(error)))?;
        Ok(Response::new(reply))
    }
}

/// Converts a cleanup order to the message that tells an agent which jobs' files to delete.
pub(super) fn directive(
    CleanDirective {
        request,
        jobs,
        options,
        known_inputs,
    }: CleanDirective,
) -> v1::Clean {
    let removed_job = |job: RemovedJob| v1::RemovedJob {
        spec_json: job.spec_json.to_string(),
        owner_token: job.token.0,
        inputs: job.inputs.iter().map(|id| id.0.to_vec()).collect(),
        adopts_logs: job.adopts_logs,
        is_confined: job.is_confined,
        keeps_models: job.removed.keeps_models,
        kept_steps: job.retained_steps.iter().map(|step| step.0).collect(),
        weights_sha256: job
            .removed
            .weights_sha256
            .into_iter()
            .map(|digest| digest.0)
            .collect(),
        checkpoint_folders: job
            .removed
            .folders
            .into_iter()
            .map(|(_, folder)| folder)
            .collect(),
    };
    let jobs = jobs.into_iter().map(|(id, record)| v1::JobToClean {
        job_id: id.to_string(),
        known: record.map(removed_job),
    });
    v1::Clean {
        request,
        jobs: jobs.collect(),
        options: Some(v1::CleanOptions {
            dry_run: options.dry_run,
            models: options.models,
            forgotten_idle_s: options.forgotten_idle_s,
            list_after: options.list_after,
            uploads_idle_s: options.uploads_idle_s,
            output_files: options.output_files,
            keeps_unfinished: options.keeps_unfinished,
        }),
        known_inputs: known_inputs.iter().map(|id| id.0.to_vec()).collect(),
    }
}
