//! What others reach of this node besides its workers: measurements, checkpoints, and the relay of chaos tests.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use convoy_access::Access;
use convoy_access::gate::Gate;
use convoy_client::Endpoints;
use convoy_common::accounts::{Accounts, Revocations};
use convoy_common::config::AgentConfig;
use convoy_proto::v1;
use tokio::sync::watch;

use crate::chaos::Chaos;
use crate::copies::Shelf;
use crate::inputs::{Inputs, StoreService};
use crate::life::Workplace;
use crate::renewal::keep_renewed;
use crate::status::{Board, Endpoint};

/// The listeners of an agent, and who is let in at them. Each serves until the runtime ends.
pub(crate) struct Doors {
    gate: Gate,
    revocations: watch::Sender<Accounts>,
    credentials: Option<PathBuf>,
    copies: SocketAddr,
    metrics: Option<SocketAddr>,
}

impl Doors {
    pub(crate) fn new(access: Access, config: &AgentConfig, copies: SocketAddr) -> Self {
        let (revocations, known) = watch::channel(Accounts::default());
        Self {
            gate: Gate::new(access, known),
            revocations,
            credentials: config.credentials.clone(),
            copies,
            metrics: config.metrics_listen,
        }
    }

    /// Lets other agents read the checkpoints and inputs of this node, and says where. Without the address for that the node can't
    /// be used for workers either, which is told elsewhere.
    pub(super) async fn serve_copies(
        &self,
        mut hello: v1::AgentHello,
        inputs: &Arc<Inputs>,
    ) -> anyhow::Result<v1::AgentHello> {
        match Shelf::open(self.copies, self.gate.clone()).await {
            Ok(shelf) => {
                let host: IpAddr = hello.advertised_host.parse()?;
                hello.copies_address = SocketAddr::new(host, shelf.port()?).to_string();
                inputs.serves_at(&hello.copies_address);
                tokio::spawn(shelf.serve(StoreService::new(Arc::clone(inputs))));
            }
            Err(error) => tracing::warn!("copies no checkpoints: {error:#}"),
        }
        Ok(hello)
    }

    /// Tells who asks what stands on the board.
    pub(super) async fn serve_metrics(&self, board: &Board) -> anyhow::Result<()> {
        let Some(address) = self.metrics else {
            return Ok(());
        };
        let endpoint = Endpoint::bind(address, self.gate.clone()).await?;
        tracing::info!(address = %endpoint.address()?, "tells what it measures");
        tokio::spawn(endpoint.serve(board.clone()));
        Ok(())
    }

    /// Keeps the certificate valid, if there is one.
    pub(super) fn start_renewal(&self, endpoints: &Endpoints) {
        if let Some((identity, folder)) =
            self.gate.access().identity().zip(self.credentials.clone())
        {
            tokio::spawn(keep_renewed(identity.clone(), folder, endpoints.clone()));
        }
    }

    /// Refuses these from now on, and ends their open calls.
    pub(super) fn revoke(&self, v1::Revocations { users, nodes }: v1::Revocations) {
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

/// Leads everything through a relay where chaos is allowed.
pub(super) async fn with_chaos(
    is_allowed: bool,
    workplace: Workplace,
) -> anyhow::Result<(Option<Arc<Chaos>>, Arc<Workplace>)> {
    if !is_allowed {
        return Ok((None, Arc::new(workplace)));
    }
    let started = Chaos::start(workplace).await;
    let (chaos, workplace) = started.context("cannot start the relay of chaos tests")?;
    Ok((Some(chaos), workplace))
}
