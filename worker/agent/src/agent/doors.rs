//! What others reach of this node besides its workers: measurements, checkpoints, and the relay of chaos tests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use convoy_access::Access;
use convoy_proto::v1;

use crate::chaos::Chaos;
use crate::copies::Shelf;
use crate::inputs::{Inputs, StoreService};
use crate::life::Workplace;
use crate::status::{Board, Endpoint};

/// Lets other agents read the checkpoints and inputs of this node, until the runtime ends, and says where. Without the address for that the node can't
/// be used for workers either, which is told elsewhere.
pub(super) async fn with_copies(
    mut hello: v1::AgentHello,
    (address, access): (SocketAddr, Access),
    inputs: &Arc<Inputs>,
) -> anyhow::Result<v1::AgentHello> {
    match Shelf::open(address, access).await {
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

/// Tells who asks what stands on the board, until the runtime ends.
pub(super) async fn serve(
    board: &Board,
    metrics: Option<(SocketAddr, Access)>,
) -> anyhow::Result<()> {
    let Some((address, access)) = metrics else {
        return Ok(());
    };
    let endpoint = Endpoint::bind(address, &access).await?;
    tracing::info!(address = %endpoint.address()?, "tells what it measures");
    tokio::spawn(endpoint.serve(board.clone()));
    Ok(())
}
