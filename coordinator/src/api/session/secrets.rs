//! Adds revocations, worker tokens and ring keys to the directives of sessions that authenticated
//! with a certificate or token. This keeps the secrets out of the leader loop.

use convoy_access::gate::{Audience, Claims, Principal, Rule};
use convoy_access::tls::Authority;
use convoy_common::accounts::Accounts;
use convoy_common::ids::{JobId, NodeId};
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::worker_directive::Directive as ToWorker;
use futures::{StreamExt, future, stream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use crate::api::{Api, ResponseStream, convert};
use crate::leader::{RingSecurity, WorkerDirective};

/// Supplies worker tokens and revocations to the session of an agent that has a certificate.
pub(super) struct AgentSecrets {
    authority: Authority,
    accounts: watch::Receiver<Accounts>,
    node: NodeId,
    epoch: u32,
}

impl AgentSecrets {
    /// None for an agent without a certificate.
    ///
    /// # Errors
    /// If the claimed node id differs from the one in the certificate.
    pub(super) fn new(
        api: &Api,
        caller: &Principal,
        claimed: &NodeId,
    ) -> Result<Option<Self>, Status> {
        let (Principal::Node { node, epoch }, Some(authority)) = (caller, api.authority()) else {
            return Ok(None);
        };
        if node != claimed {
            return Err(Status::permission_denied(format!(
                "the certificate is that of node {node}, not of {claimed}: set node_id = \"{node}\", or run `convoy join` with --name {claimed}"
            )));
        }
        Ok(Some(Self {
            authority: authority.clone(),
            accounts: api.gate.accounts().clone(),
            node: node.clone(),
            epoch: *epoch,
        }))
    }

    /// Fills in the worker tokens of `directives`, and interleaves revocation updates.
    pub(super) fn add_to(
        self,
        directives: ResponseStream<v1::AgentDirective>,
    ) -> ResponseStream<v1::AgentDirective> {
        let revocations = WatchStream::new(self.accounts.clone());
        let revocations =
            revocations.map(|accounts| Some(Ok(convert::revocations(accounts.revocations()))));
        let directives = directives
            .map(move |directive| Some(directive.and_then(|message| self.with_tokens(message))));
        // The revocations never end, so items are wrapped in `Some`, and a `None` is appended to
        // the directives. `scan` ends the merged stream at that `None`.
        let merged = stream::select(directives.chain(stream::iter([None])), revocations);
        Box::pin(merged.scan((), |(), next| future::ready(next)))
    }

    fn with_tokens(&self, mut directive: v1::AgentDirective) -> Result<v1::AgentDirective, Status> {
        let Some(ToAgent::Desired(desired)) = &mut directive.directive else {
            return Ok(directive);
        };
        for assignment in &mut desired.workers {
            let job = assignment
                .worker
                .as_ref()
                .map_or("", |worker| &worker.job_id);
            let claims = Claims {
                principal: Principal::Worker {
                    job: convert::job_id(job)?,
                    node: self.node.clone(),
                    epoch: self.epoch,
                },
                expires_unix_s: None,
                audience: Audience::All,
            };
            let token = self
                .authority
                .sign(&claims)
                .map_err(|error| Status::unavailable(error.to_string()))?;
            token.expose().clone_into(&mut assignment.token);
        }
        Ok(directive)
    }
}

/// The job's ring key, or `None` if the worker didn't authenticate with a token.
///
/// # Errors
/// If the token is for another job.
pub(super) fn ring_key(
    api: &Api,
    caller: &Principal,
    claimed: &JobId,
) -> Result<Option<[u8; 32]>, Status> {
    let Principal::Worker { job, .. } = caller else {
        return Ok(None);
    };
    match job == claimed {
        true => Ok(api.authority().map(|authority| authority.ring_key(job))),
        false => Err(Rule::Worker.denied(caller).into()),
    }
}

pub(super) fn with_ring_key(
    directive: WorkerDirective,
    key: Option<[u8; 32]>,
) -> v1::WorkerDirective {
    let needs_key = matches!(
        directive,
        WorkerDirective::Prepare {
            security: RingSecurity::JobKey | RingSecurity::Encrypted { .. },
            ..
        } | WorkerDirective::PrepareNext {
            security: RingSecurity::JobKey | RingSecurity::Encrypted { .. },
            ..
        }
    );
    let mut message = convert::worker_directive(directive);
    if let Some(
        ToWorker::Prepare(v1::Prepare { ring_key, .. })
        | ToWorker::PrepareNext(v1::PrepareNext { ring_key, .. }),
    ) = &mut message.directive
        && let Some(key) = key.filter(|_| needs_key)
    {
        *ring_key = key.to_vec();
    }
    message
}
