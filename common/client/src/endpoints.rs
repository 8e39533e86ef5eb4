//! Where the coordinators are, and which of them led last.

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

/// A leader sends at most 20, for its 20,000 nodes.
const MAX_SLOWDOWN: u32 = 60;

/// The coordinators of one cluster as a client knows them: their addresses, its credentials, and which of
/// them led last. Clones share what is learnt.
#[derive(Clone, Debug)]
pub struct Endpoints {
    list: Arc<[CoordinatorAddress]>,
    credentials: Credentials,
    /// Set while followers are asked to pass calls on; none for clients that never ask.
    forwarding: Option<Arc<AtomicBool>>,
    relay: Option<SocketAddr>,
    should_run: bool,
    learnt: Arc<Mutex<Learnt>>,
}

#[derive(Debug, Default)]
struct Learnt {
    /// Some coordinator answered at least once.
    is_met: bool,
    /// A session was opened at least once.
    was_admitted: bool,
    /// Did last what only a leader does.
    leader: Option<CoordinatorAddress>,
    /// Did not answer last time.
    silent: Option<CoordinatorAddress>,
    /// All coordinators, as a leader named them last.
    members: Vec<CoordinatorAddress>,
    /// The highest that was met.
    epoch: ClusterEpoch,
    /// As a leader sent it last; 0 before that.
    slowdown: u32,
}

/// Why a text or list names no coordinators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoints {
    /// One of them is no address.
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    /// There are none.
    #[error(
        "no coordinator is named: give one address or several, http://HOST:PORT,http://HOST:PORT"
    )]
    None,
    /// There are too many.
    #[error("{given} coordinators are named, at most {MAX_COORDINATORS} are asked")]
    TooMany {
        /// How many.
        given: usize,
    },
}

impl Endpoints {
    /// These, in the order in which they are asked; one that is named twice counts once.
    ///
    /// # Errors
    /// If there are none, or too many.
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
            given if given > MAX_COORDINATORS => Err(InvalidEndpoints::TooMany { given }),
            _ => Ok(Self {
                list: list.into(),
                credentials: Credentials::default(),
                forwarding: None,
                relay: None,
                should_run: false,
                learnt: Arc::default(),
            }),
        }
    }

    /// The same, for a cluster that has this key.
    #[must_use]
    pub fn with_key(self, key: Option<ClusterKey>) -> Self {
        let credentials = self.credentials.clone().with_key(key);
        self.with_credentials(credentials)
    }

    /// The same with these credentials.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self {
            credentials,
            ..self
        }
    }

    /// The same for a client that may reach only the given addresses, through a proxy or a forwarded
    /// port. Once that shows, a follower is asked to pass calls on to the leader.
    #[must_use]
    pub fn with_forwarding(self) -> Self {
        let is_proxied = self.list.iter().any(CoordinatorAddress::is_https);
        let forwarding = Some(Arc::new(AtomicBool::new(is_proxied)));
        Self { forwarding, ..self }
    }

    /// The same, reached through the relay of an agent that allows chaos.
    #[must_use]
    pub fn through(self, relay: SocketAddr) -> Self {
        let relay = Some(relay);
        Self { relay, ..self }
    }

    /// The same, for whoever wants something of a cluster that runs: where nobody listens at any of its addresses, nobody is waited for.
    /// Once a coordinator has answered it may be waited for, as when it is started again.
    #[must_use]
    pub fn that_should_run(self) -> Self {
        let should_run = true;
        Self { should_run, ..self }
    }

    /// The addresses as they were given.
    #[must_use]
    pub fn addresses(&self) -> &[CoordinatorAddress] {
        &self.list
    }

    /// The coordinator that did last what only a leader does; it may lead no longer, and need not be one of those given.
    #[must_use]
    pub fn leader(&self) -> Option<CoordinatorAddress> {
        self.learnt().leader.clone()
    }

    /// What is shown to coordinators.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The coordinators as a leader named them last; none before that.
    #[must_use]
    pub fn members(&self) -> Vec<CoordinatorAddress> {
        self.learnt().members.clone()
    }

    /// From now on these are asked before the addresses that were given. An empty list, as older
    /// builds send, changes nothing.
    pub fn set_members(&self, members: impl IntoIterator<Item = CoordinatorAddress>) {
        let members: Vec<_> = members.into_iter().take(MAX_COORDINATORS).collect();
        if !members.is_empty() {
            self.learnt().members = members;
        }
    }

    /// Sessions are opened only with coordinators of this epoch or a higher one.
    #[must_use]
    pub fn epoch(&self) -> ClusterEpoch {
        self.learnt().epoch
    }

    /// The epoch never falls.
    pub fn raise_epoch(&self, epoch: ClusterEpoch) {
        let mut learnt = self.learnt();
        learnt.epoch = learnt.epoch.max(epoch);
    }

    /// The members and the given addresses, for another process; [`Endpoints::from_str`] reads it.
    #[must_use]
    pub fn current_list(&self) -> String {
        let current = self.current();
        let texts = current
            .iter()
            .take(MAX_COORDINATORS)
            .map(ToString::to_string);
        texts.collect::<Vec<_>>().join(",")
    }

    /// Members first. A given address that is no member's may be another name of one, or be where
    /// the cluster will be recovered.
    fn current(&self) -> Vec<CoordinatorAddress> {
        let members = self.members();
        let given = self.list.iter().cloned();
        let (mut current, others): (Vec<_>, Vec<_>) =
            given.partition(|given| members.contains(given));
        current.extend(
            members
                .into_iter()
                .filter(|member| !self.list.contains(member)),
        );
        current.extend(others);
        current
    }

    /// Multiplies the period of heartbeats and the timeouts of sessions; 1 but in large clusters.
    pub(crate) fn slowdown(&self) -> u32 {
        self.learnt().slowdown.clamp(1, MAX_SLOWDOWN)
    }

    pub(crate) fn set_slowdown(&self, slowdown: u32) {
        self.learnt().slowdown = slowdown;
    }

    pub(crate) fn forwarding(&self) -> Option<&Arc<AtomicBool>> {
        self.forwarding.as_ref()
    }

    /// A coordinator that was named by another can't be reached, or is unlikely to be.
    pub(crate) fn doubt(&self, address: &CoordinatorAddress) {
        if let Some(forwarding) = self.forwarding().filter(|_| !self.list.contains(address)) {
            forwarding.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_forwarding(&self) -> bool {
        self.forwarding()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    /// Whether a leader has welcomed a session of this process.
    pub(crate) fn was_admitted(&self) -> bool {
        self.learnt().was_admitted
    }

    pub(crate) fn admit(&self) {
        self.learnt().was_admitted = true;
    }

    pub(crate) fn relay(&self) -> Option<SocketAddr> {
        self.relay
    }

    /// The addresses in the order in which they are asked now: the one that did not answer comes last, since its host may
    /// have vanished, and whoever connects to it then waits for nothing.
    pub(crate) fn in_turn(&self) -> Vec<CoordinatorAddress> {
        let silent = self.learnt().silent.clone();
        let mut addresses = self.current();
        // Stable: the others keep their order.
        addresses.sort_by_key(|address| Some(address) == silent.as_ref());
        addresses
    }

    /// Whether a coordinator that nobody listens for may be about to start.
    pub(crate) fn may_start(&self) -> bool {
        !self.should_run || self.learnt().is_met
    }

    /// A coordinator answered, whatever it said.
    pub(crate) fn meet(&self) {
        self.learnt().is_met = true;
    }

    pub(crate) fn remember(&self, leader: &CoordinatorAddress) {
        let mut learnt = self.learnt();
        learnt.is_met = true;
        learnt.silent.take_if(|silent| silent == leader);
        if learnt.leader.as_ref() != Some(leader) {
            tracing::debug!(%leader, "found the leader");
            learnt.leader = Some(leader.clone());
        }
    }

    /// It does not answer as a leader.
    pub(crate) fn forget(&self, address: &CoordinatorAddress) {
        self.learnt().leader.take_if(|leader| leader == address);
    }

    /// It does not answer, or does not any more.
    pub(crate) fn lost(&self, address: &CoordinatorAddress) {
        self.forget(address);
        self.doubt(address);
        self.learnt().silent = Some(address.clone());
    }

    fn learnt(&self) -> MutexGuard<'_, Learnt> {
        self.learnt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<CoordinatorAddress> for Endpoints {
    fn from(address: CoordinatorAddress) -> Self {
        Self {
            list: [address].into(),
            credentials: Credentials::default(),
            forwarding: None,
            relay: None,
            should_run: false,
            learnt: Arc::default(),
        }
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

/// As they were given; [`Endpoints::from_str`] reads it.
impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, address) in self.list.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        text.parse::<Endpoints>().unwrap_err().to_string()
    }

    #[test]
    fn one_address_is_a_list_of_one() {
        let one: Endpoints = "http://127.0.0.1:7700".parse().unwrap();
        assert_eq!(one.addresses().len(), 1);
        assert_eq!(one.to_string(), "http://127.0.0.1:7700");
    }

    #[test]
    fn list_is_shown_as_it_is_read_and_doubles_count_once() {
        let text = "http://a:7700, http://b:7700,http://a:7700/";
        let list: Endpoints = text.parse().unwrap();
        assert_eq!(list.to_string(), "http://a:7700,http://b:7700");
        let again: Endpoints = list.to_string().parse().unwrap();
        assert_eq!(again.addresses(), list.addresses());
    }

    #[test]
    fn what_is_wrong_with_a_list_is_said() {
        assert!(refused("").contains("no coordinator is named"));
        assert!(refused("http://a:7700,").contains("\"\" is no coordinator address"));
        assert!(refused("http://a:7700,b:7700").contains("\"b:7700\""));
        let many: Vec<String> = (1..=17).map(|port| format!("http://a:{port}")).collect();
        assert!(refused(&many.join(",")).contains("17 coordinators are named, at most 16"));
    }

    #[test]
    fn clones_share_the_leader_and_only_the_right_one_is_forgotten() {
        let list: Endpoints = "http://a:1,http://b:1".parse().unwrap();
        let [a, b] = [list.addresses()[0].clone(), list.addresses()[1].clone()];
        list.clone().remember(&b);
        assert_eq!(list.leader(), Some(b.clone()));
        list.forget(&a);
        assert_eq!(list.leader(), Some(b.clone()));
        list.clone().forget(&b);
        assert_eq!(list.leader(), None);
    }

    #[test]
    fn one_that_did_not_answer_is_asked_last_until_it_leads_again() {
        let list: Endpoints = "http://a:1,http://b:1,http://c:1".parse().unwrap();
        let [a, b, c] = [0, 1, 2].map(|at| list.addresses()[at].clone());
        list.remember(&a);
        list.clone().lost(&a);
        assert_eq!(list.leader(), None);
        assert_eq!(list.in_turn(), [b.clone(), c.clone(), a.clone()]);
        list.remember(&a);
        assert_eq!(list.in_turn(), [a, b, c]);
    }
}
