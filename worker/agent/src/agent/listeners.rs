//! The agent's own network services: metrics, checkpoints and inputs for other nodes, and the relay
//! for chaos tests.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use convoy_access::Access;
use convoy_access::gate::Gate;
use convoy_client::Endpoints;
use convoy_common::accounts::{Accounts, Revocations};
use convoy_common::config::{AgentConfig, SpotCloud};
use convoy_proto::v1;
use tokio::sync::{mpsc, watch};

use super::Event;
use crate::chaos::{Chaos, SpotNotices};
use crate::copies::CheckpointServer;
use crate::errors::error_text;
use crate::inputs::{Inputs, StoreService};
use crate::renewal::keep_renewed;
use crate::status::{Endpoint, SharedStatus};
use crate::worker_process::WorkerContext;

/// The agent's listeners and their access control. Each serves until the runtime shuts down.
pub(crate) struct Listeners {
    gate: Gate,
    revocations: watch::Sender<Accounts>,
    /// Identifies the certificate authorities that the leader trusts, for the renewal task.
    leader_stamp: watch::Sender<Option<u64>>,
    credentials: Option<PathBuf>,
    copies_address: SocketAddr,
    metrics_address: Option<SocketAddr>,
}

impl Listeners {
    pub(crate) fn new(access: Access, config: &AgentConfig, copies_address: SocketAddr) -> Self {
        let (revocations, accounts) = watch::channel(Accounts::default());
        Self {
            gate: Gate::new(access, accounts),
            revocations,
            leader_stamp: watch::Sender::default(),
            credentials: config.credentials.clone(),
            copies_address,
            metrics_address: config.metrics_listen,
        }
    }

    /// Serves this node's checkpoints and inputs to other agents, and adds the address to `hello`.
    /// A failed bind is only logged: without the address the node can't run workers either, which
    /// is reported elsewhere.
    pub(super) async fn serve_copies(
        &self,
        mut hello: v1::AgentHello,
        inputs: &Arc<Inputs>,
    ) -> anyhow::Result<v1::AgentHello> {
        match CheckpointServer::bind(self.copies_address, self.gate.clone()).await {
            Ok(server) => {
                let host: IpAddr = hello.advertised_host.parse()?;
                hello.copies_address = SocketAddr::new(host, server.port()?).to_string();
                inputs.set_address(&hello.copies_address);
                let store = StoreService::new(Arc::clone(inputs));
                tokio::spawn(server.serve(inputs.context(), store));
            }
            Err(error) => tracing::warn!(
                "cannot serve checkpoints to other nodes: {}",
                error_text(&error)
            ),
        }
        Ok(hello)
    }

    /// Serves the agent's status, if a metrics address is configured.
    pub(super) async fn serve_metrics(&self, shared_status: &SharedStatus) -> anyhow::Result<()> {
        let Some(address) = self.metrics_address else {
            return Ok(());
        };
        let endpoint = Endpoint::bind(address, self.gate.clone()).await?;
        tracing::info!(address = %endpoint.address()?, "serving metrics");
        tokio::spawn(endpoint.serve(shared_status.clone()));
        Ok(())
    }

    /// Renews the node's certificate in the background, if it has one.
    pub(super) fn start_renewal(&self, endpoints: &Endpoints) {
        if let Some((identity, folder)) =
            self.gate.access().identity().zip(self.credentials.clone())
        {
            let stamp = self.leader_stamp.subscribe();
            tokio::spawn(keep_renewed(
                identity.clone(),
                folder,
                endpoints.clone(),
                stamp,
            ));
        }
    }

    /// Rejects the revoked users and nodes from now on, and terminates their open calls. Also
    /// notifies the certificate renewal task of which authorities the leader trusts.
    pub(super) fn revoke(&self, revocations: v1::Revocations) {
        let v1::Revocations {
            users,
            nodes,
            trust_stamp,
        } = revocations;
        self.leader_stamp.send_replace(trust_stamp);
        let users = users
            .into_iter()
            .filter_map(|(name, count)| Some((name.try_into().ok()?, count)));
        let nodes = nodes
            .into_iter()
            .filter_map(|(name, count)| Some((name.try_into().ok()?, count)));
        let (users, nodes) = (users.collect(), nodes.collect());
        self.revocations
            .send_replace(Revocations { users, nodes }.into());
    }
}

/// If chaos tests are allowed, routes all of the node's connections through the fault-injecting
/// relay.
pub(super) async fn with_chaos(
    is_allowed: bool,
    context: WorkerContext,
    cloud: Option<SpotCloud>,
    events: mpsc::UnboundedSender<Event>,
) -> anyhow::Result<(Option<Arc<Chaos>>, Arc<WorkerContext>)> {
    if !is_allowed {
        return Ok((None, Arc::new(context)));
    }
    // The send fails only if the agent has exited.
    let deliver = Box::new(move |cloud| drop(events.send(Event::SpotNotice(cloud))));
    let started = Chaos::start(context, SpotNotices { cloud, deliver }).await;
    let (chaos, context) = started.context("cannot start the network relay for chaos tests")?;
    Ok((Some(chaos), context))
}
