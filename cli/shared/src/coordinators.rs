//! Adds a coordinator to a running cluster.

use std::time::Duration;

use convoy_client::{ClientError, CoordinatorAddress, CoordinatorsClient};

/// The cluster adds one coordinator at a time and rejects the others meanwhile, so a host that
/// joins at the same time as others needs several attempts.
const MAX_ADD_ATTEMPTS: u32 = 40;
const ADD_RETRY_PERIOD: Duration = Duration::from_millis(250);

/// Adds a coordinator, with retries. It becomes a voter once it has started and caught up.
pub async fn add_coordinator(
    coordinators: &CoordinatorsClient,
    id: u64,
    address: &CoordinatorAddress,
) -> Result<(), ClientError> {
    let mut attempts = 1;
    loop {
        match coordinators.add(id, address).await {
            Err(ClientError::Rejected { .. }) if attempts < MAX_ADD_ATTEMPTS => attempts += 1,
            result => return result,
        }
        tokio::time::sleep(ADD_RETRY_PERIOD).await;
    }
}
