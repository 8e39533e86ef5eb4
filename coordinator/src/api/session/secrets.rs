//! Adds revocations, worker tokens and ring keys to the directives of authenticated sessions. A
//! ring key protects the connections between the workers of one job (their ring). Adding the
//! secrets here keeps them out of the leader loop.

use std::io;
use std::sync::LazyLock;

use convoy_access::Nonce;
use convoy_access::gate::{Audience, Claims, Principal, Rule};
use convoy_access::tls::Identity;
use convoy_common::accounts::Accounts;
use convoy_common::ids::{JobId, NodeId};
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::worker_directive::Directive as ToWorker;
use futures::{Stream, StreamExt, future, stream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use crate::api::{Api, ResponseStream, convert};
use crate::leader::{RingSecurity, WorkerDirective};

/// Supplies worker tokens and revocations to the session of an agent that has a certificate.
pub(super) struct AgentSecrets {
    identity: Identity,
    accounts: watch::Receiver<Accounts>,
    node: NodeId,
    /// How often the node had been revoked when its certificate was issued. Worker tokens carry it,
    /// so that revoking the node invalidates them too.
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
        let (Principal::Node { node, epoch }, Some(identity)) =
            (caller, api.gate.access().identity())
        else {
            return Ok(None);
        };
        if node != claimed {
            return Err(Status::permission_denied(format!(
                "this agent's certificate was issued to node {node}, not to {claimed}; set \
                 node_id = \"{node}\", or run `convoy join` with --name {claimed}"
            )));
        }
        Ok(Some(Self {
            identity: identity.clone(),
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
        let (accounts, identity) = (self.accounts.clone(), self.identity.clone());
        // Send the revocations once at the start, and again whenever the accounts or the trusted
        // keys change.
        let changes = stream::select(
            WatchStream::new(accounts.clone()).map(drop),
            WatchStream::from_changes(identity.trust_changes()),
        );
        let revocations = changes.map(move |()| {
            convert::revocations(accounts.borrow().revocations(), identity.trust_stamp())
        });
        let directives = interleave(directives, revocations);
        Box::pin(directives.map(move |directive| self.with_tokens(directive?)))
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
            let principal = Principal::Worker {
                job: convert::job_id(job)?,
                node: self.node.clone(),
                epoch: self.epoch,
            };
            assignment.token = worker_token(&self.identity, principal)?;
        }
        Ok(directive)
    }
}

/// Supplies ring keys and new tokens to the session of a worker that has a token. Both come from
/// the certificate authority that is current when the directive is sent.
pub(super) struct WorkerSecrets {
    identity: Identity,
    principal: Principal,
    job: JobId,
}

impl WorkerSecrets {
    /// None if the worker didn't authenticate with a token.
    ///
    /// # Errors
    /// If the token is for another job.
    pub(super) fn new(
        api: &Api,
        caller: &Principal,
        claimed: &JobId,
    ) -> Result<Option<Self>, Status> {
        let (Principal::Worker { job, .. }, Some(identity)) =
            (caller, api.gate.access().identity())
        else {
            return Ok(None);
        };
        if job != claimed {
            return Err(Rule::Worker.denied(caller).into());
        }
        Ok(Some(Self {
            identity: identity.clone(),
            principal: caller.clone(),
            job: job.clone(),
        }))
    }

    /// Converts `directives`, and adds a `Welcome` with a new token whenever the authority changes.
    pub(super) fn add_to(
        self,
        directives: ResponseStream<WorkerDirective>,
    ) -> ResponseStream<v1::WorkerDirective> {
        let welcomes = WatchStream::from_changes(self.identity.trust_changes()).map(|()| {
            // This `Welcome` only carries the token. Workers ignore the term, and keep their list
            // of coordinators if the new list is empty.
            let (term, members) = (0, Default::default());
            WorkerDirective::Welcome { term, members }
        });
        let directives = interleave(directives, welcomes);
        Box::pin(directives.map(move |directive| self.convert(directive?)))
    }

    fn convert(&self, directive: WorkerDirective) -> Result<v1::WorkerDirective, Status> {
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
        if let Some(ring_key) = ring_key_field(&mut message)
            && let Some(authority) = self.identity.authority().filter(|_| needs_key)
        {
            *ring_key = authority.ring_key(&self.job).to_vec();
        }
        if let Some(ToWorker::Welcome(welcome)) = &mut message.directive {
            welcome.trust_stamp = self.identity.trust_stamp();
            welcome.token = worker_token(&self.identity, self.principal.clone())?;
        }
        Ok(message)
    }
}

/// Converts `directives` for a local `convoy run` that admits only its own Unix user. A random ring
/// key stops the machine's other users from connecting to the workers. The key is per process,
/// which is enough because one leader prepares all members of a ring.
pub(super) fn convert_with_run_key(
    directives: ResponseStream<WorkerDirective>,
) -> ResponseStream<v1::WorkerDirective> {
    static KEY: LazyLock<io::Result<Nonce>> = LazyLock::new(Nonce::fresh);
    Box::pin(directives.map(|directive| {
        let mut message = convert::worker_directive(directive?);
        if let Some(ring_key) = ring_key_field(&mut message) {
            let no_key = |error| {
                Status::internal(format!(
                    "cannot generate an encryption key for the workers: {error}"
                ))
            };
            *ring_key = KEY.as_ref().map_err(no_key)?.0.to_vec();
        }
        Ok(message)
    }))
}

/// The message's ring key field, or `None` if the directive does not set up a ring.
fn ring_key_field(message: &mut v1::WorkerDirective) -> Option<&mut Vec<u8>> {
    let (ToWorker::Prepare(v1::Prepare { ring_key, .. })
    | ToWorker::PrepareNext(v1::PrepareNext { ring_key, .. })) = message.directive.as_mut()?
    else {
        return None;
    };
    Some(ring_key)
}

fn worker_token(identity: &Identity, principal: Principal) -> Result<String, Status> {
    let claims = Claims {
        principal,
        expires_unix_s: None,
        audience: Audience::All,
    };
    let token = identity
        .authority()
        .and_then(|authority| authority.sign(&claims).ok());
    let token = token.ok_or_else(|| Status::unavailable("a worker's token could not be signed"))?;
    Ok(token.expose().to_owned())
}

/// Merges `updates` into `directives`. The merged stream ends when `directives` ends.
fn interleave<M: Send + 'static>(
    directives: ResponseStream<M>,
    updates: impl Stream<Item = M>,
) -> impl Stream<Item = Result<M, Status>> {
    // The updates never end, so items are wrapped in `Some`, and a `None` is appended to the
    // directives. `scan` ends the merged stream at that `None`.
    let directives = directives.map(Some).chain(stream::iter([None]));
    let merged = stream::select(directives, updates.map(|update| Some(Ok(update))));
    merged.scan((), |(), next| future::ready(next))
}
