//! A client's list of coordinator addresses, and what it has discovered about the cluster, such as
//! the last known leader.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_access::ClusterKey;
use convoy_access::tls::Credentials;
use convoy_common::address::{CoordinatorAddress, InvalidAddress};
use convoy_common::ids::ClusterEpoch;
use convoy_common::limits::MAX_COORDINATORS;

/// Caps the factor by which a leader stretches heartbeat periods and timeouts in a large cluster.
/// Leaders send at most 20, at the limit of 20,000 nodes.
const MAX_TIMEOUT_MULTIPLIER: u32 = 60;

/// The addresses of a cluster's coordinators and the client's credentials. Clones share the
/// discovered state.
#[derive(Clone, Debug)]
pub struct Endpoints {
    list: Arc<[CoordinatorAddress]>,
    credentials: Credentials,
    /// Whether followers are asked to forward calls to the leader, instead of redirecting:
    /// - `None`: never.
    /// - `Some(false)`: not yet. The flag is set once a discovered address proves unreachable.
    /// - `Some(true)`: yes.
    forwarding: Option<Arc<AtomicBool>>,
    relay: Option<SocketAddr>,
    fail_fast: bool,
    state: Arc<Mutex<DiscoveryState>>,
}

#[derive(Debug, Default)]
struct DiscoveryState {
    /// Some coordinator has responded at least once.
    has_responded: bool,
    /// A session was opened at least once.
    was_admitted: bool,
    /// The last coordinator that acted as the leader.
    leader: Option<CoordinatorAddress>,
    /// The last coordinator that failed to respond.
    unresponsive: Option<CoordinatorAddress>,
    /// The latest membership list from a leader.
    members: Vec<CoordinatorAddress>,
    /// The highest cluster epoch seen. The epoch increases when a cluster is recovered from a
    /// backup.
    epoch: ClusterEpoch,
    /// The latest value from a leader (`slowdown` in the protocol); initially 0.
    timeout_multiplier: u32,
}

/// Used when no cluster is selected.
pub const DEFAULT_ADDRESS: &str = "http://127.0.0.1:7700";

/// A list of coordinator addresses is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoints {
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    #[error(
        "no coordinator address was given; specify one or more, as in http://HOST:PORT,http://HOST:PORT"
    )]
    None,
    #[error("{count} coordinator addresses exceed the limit of {MAX_COORDINATORS}")]
    TooMany { count: usize },
}

impl Endpoints {
    /// The addresses are tried in the given order. Duplicates are dropped.
    ///
    /// # Errors
    /// If there are no addresses, or too many.
    pub fn new(
        addresses: impl IntoIterator<Item = CoordinatorAddress>,
    ) -> Result<Self, InvalidEndpoints> {
        let mut list: Vec<CoordinatorAddress> = Vec::new();
        for address in addresses {
            if !list.contains(&address) {
                list.push(address);
            }
        }
        match list.len() {
            0 => Err(InvalidEndpoints::None),
            count if count > MAX_COORDINATORS => Err(InvalidEndpoints::TooMany { count }),
            _ => Ok(Self::from_list(list.into())),
        }
    }

    fn from_list(list: Arc<[CoordinatorAddress]>) -> Self {
        Self {
            list,
            credentials: Credentials::default(),
            forwarding: None,
            relay: None,
            fail_fast: false,
            state: Arc::default(),
        }
    }

    #[must_use]
    pub fn with_key(self, key: Option<ClusterKey>) -> Self {
        let credentials = self.credentials.clone().with_key(key);
        self.with_credentials(credentials)
    }

    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self {
            credentials,
            ..self
        }
    }

    /// For clients that may only be able to reach the configured addresses, through a proxy or a
    /// forwarded port. Once that is detected, followers are asked to forward calls to the leader.
    #[must_use]
    pub fn with_forwarding(self) -> Self {
        let is_proxied = self.list.iter().any(CoordinatorAddress::is_https);
        let forwarding = Some(Arc::new(AtomicBool::new(is_proxied)));
        Self { forwarding, ..self }
    }

    /// Connects through an agent's fault-injection relay.
    #[must_use]
    pub fn with_relay(self, relay: SocketAddr) -> Self {
        let relay = Some(relay);
        Self { relay, ..self }
    }

    /// For clients that expect a running cluster: fails quickly if all addresses refuse
    /// connections. Once a coordinator has responded, the client does wait, for example through a
    /// restart.
    #[must_use]
    pub fn with_fail_fast(self) -> Self {
        let fail_fast = true;
        Self { fail_fast, ..self }
    }

    /// The same settings with only `address`. With no other address to try, a slow call to it is
    /// not abandoned.
    pub(crate) fn only(&self, address: CoordinatorAddress) -> Self {
        Self {
            list: Arc::new([address]),
            state: Arc::default(),
            ..self.clone()
        }
    }

    /// The configured addresses.
    #[must_use]
    pub fn addresses(&self) -> &[CoordinatorAddress] {
        &self.list
    }

    /// The last known leader. It may be stale, and need not be a configured address.
    #[must_use]
    pub fn leader(&self) -> Option<CoordinatorAddress> {
        self.state().leader.clone()
    }

    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The latest membership list from a leader; initially empty.
    #[must_use]
    pub fn members(&self) -> Vec<CoordinatorAddress> {
        self.state().members.clone()
    }

    /// Sets the members, which are tried before other configured addresses. An empty list is
    /// ignored.
    pub fn set_members(&self, members: impl IntoIterator<Item = CoordinatorAddress>) {
        let members: Vec<_> = members.into_iter().take(MAX_COORDINATORS).collect();
        if !members.is_empty() {
            self.state().members = members;
        }
    }

    /// Sessions are opened only with coordinators of this epoch or a higher one.
    #[must_use]
    pub fn epoch(&self) -> ClusterEpoch {
        self.state().epoch
    }

    /// Ignores an epoch below the current one.
    pub fn raise_epoch(&self, epoch: ClusterEpoch) {
        let mut state = self.state();
        state.epoch = state.epoch.max(epoch);
    }

    /// The members and the configured addresses in the format of [`Endpoints::from_str`], for
    /// another process.
    #[must_use]
    pub fn current_list(&self) -> String {
        let current = self.current();
        let texts = current
            .iter()
            .take(MAX_COORDINATORS)
            .map(ToString::to_string);
        texts.collect::<Vec<_>>().join(",")
    }

    /// All known addresses, in this order:
    /// 1. members that are also configured,
    /// 2. the other members,
    /// 3. configured addresses that are not members. These are kept because they may be aliases of
    ///    members, or the cluster may later be recovered there.
    fn current(&self) -> Vec<CoordinatorAddress> {
        let members = self.members();
        let configured = self.list.iter().cloned();
        let (mut current, others): (Vec<_>, Vec<_>) =
            configured.partition(|configured| members.contains(configured));
        current.extend(
            members
                .into_iter()
                .filter(|member| !self.list.contains(member)),
        );
        current.extend(others);
        current
    }

    /// The multiplier for heartbeat periods and session timeouts; 1 except in large clusters.
    pub(crate) fn timeout_multiplier(&self) -> u32 {
        self.state()
            .timeout_multiplier
            .clamp(1, MAX_TIMEOUT_MULTIPLIER)
    }

    pub(crate) fn set_timeout_multiplier(&self, timeout_multiplier: u32) {
        self.state().timeout_multiplier = timeout_multiplier;
    }

    pub(crate) fn forwarding(&self) -> Option<&Arc<AtomicBool>> {
        self.forwarding.as_ref()
    }

    /// Called when `address` is or seems unreachable. Turns forwarding on, if it is allowed and the
    /// address was discovered rather than configured.
    pub(crate) fn forward_if_unlisted(&self, address: &CoordinatorAddress) {
        if let Some(forwarding) = self.forwarding()
            && !self.list.contains(address)
        {
            forwarding.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_forwarding(&self) -> bool {
        self.forwarding()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    /// Whether a leader has ever accepted a session of this process.
    pub(crate) fn was_admitted(&self) -> bool {
        self.state().was_admitted
    }

    pub(crate) fn mark_admitted(&self) {
        self.state().was_admitted = true;
    }

    pub(crate) fn relay(&self) -> Option<SocketAddr> {
        self.relay
    }

    /// The addresses in the order in which to try them. The unresponsive one comes last, because
    /// its host may be down and cost a full timeout.
    pub(crate) fn in_try_order(&self) -> Vec<CoordinatorAddress> {
        let unresponsive = self.state().unresponsive.clone();
        let mut addresses = self.current();
        // `false` sorts first, and the sort is stable, so the other addresses keep their order.
        addresses.sort_by_key(|address| Some(address) == unresponsive.as_ref());
        addresses
    }

    /// Whether to keep retrying when connections are refused, because a coordinator may be
    /// starting.
    pub(crate) fn should_await_startup(&self) -> bool {
        !self.fail_fast || self.state().has_responded
    }

    /// Records that a coordinator responded, even if with an error.
    pub(crate) fn mark_responded(&self) {
        self.state().has_responded = true;
    }

    pub(crate) fn set_leader(&self, leader: &CoordinatorAddress) {
        let mut state = self.state();
        state.has_responded = true;
        state
            .unresponsive
            .take_if(|unresponsive| unresponsive == leader);
        if state.leader.as_ref() != Some(leader) {
            tracing::debug!(%leader, "found the leader");
            state.leader = Some(leader.clone());
        }
    }

    /// Clears the known leader if it is `address`.
    pub(crate) fn clear_leader(&self, address: &CoordinatorAddress) {
        self.state().leader.take_if(|leader| leader == address);
    }

    pub(crate) fn mark_unreachable(&self, address: &CoordinatorAddress) {
        self.clear_leader(address);
        self.forward_if_unlisted(address);
        self.state().unresponsive = Some(address.clone());
    }

    fn state(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<CoordinatorAddress> for Endpoints {
    fn from(address: CoordinatorAddress) -> Self {
        Self::from_list([address].into())
    }
}

impl FromStr for Endpoints {
    type Err = InvalidEndpoints;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoints> {
        if text.trim().is_empty() {
            return Err(InvalidEndpoints::None);
        }
        let addresses: Result<Vec<CoordinatorAddress>, _> =
            text.split(',').map(|part| part.trim().parse()).collect();
        Self::new(addresses?)
    }
}

/// The configured addresses, in the format of [`Endpoints::from_str`].
impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, address) in self.list.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
