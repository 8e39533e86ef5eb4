//! Shared helpers for the ring tests: set up members on loopback, connect them, and run them on
//! threads.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use convoy_collective::{
    AbortHandle, CollectiveError, Identity, Peer, Peers, RingListener, TcpRing,
};
use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};
use convoy_common::topology::partners;

/// Long enough for a loaded machine; only reached when something hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn loopback() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}

pub(crate) fn listener() -> RingListener {
    RingListener::bind(loopback()).unwrap()
}

pub(crate) fn attempt(counter: u64) -> Attempt {
    Attempt { term: 3, counter }
}

pub(crate) fn identity(rank: u32, world: u32) -> Identity {
    Identity {
        job: JobId::try_from("fashion-1".to_owned()).unwrap(),
        attempt: attempt(5),
        rank: Rank(rank),
        world,
        incarnation: incarnation(rank),
    }
}

pub(crate) fn incarnation(rank: u32) -> Incarnation {
    Incarnation(u64::from(rank) + 100)
}

pub(crate) fn peer(rank: u32, address: SocketAddr) -> Peer {
    Peer {
        rank: Rank(rank),
        address,
        incarnation: incarnation(rank),
        is_encrypted: false,
    }
}

/// Everything that one member needs to connect.
pub(crate) struct RankSetup {
    pub(crate) listener: RingListener,
    pub(crate) identity: Identity,
    pub(crate) next: Peer,
    pub(crate) previous: Peer,
    pub(crate) shortcuts: Vec<Peer>,
    pub(crate) abort: AbortHandle,
}

impl RankSetup {
    pub(crate) fn connect(&self, timeout: Duration) -> Result<TcpRing, CollectiveError> {
        let peers = Peers {
            next: self.next,
            previous: self.previous,
            shortcuts: self.shortcuts.clone(),
        };
        let (identity, abort) = (self.identity.clone(), self.abort.clone());
        TcpRing::connect(&self.listener, identity, &peers, timeout, abort)
    }
}

/// The setups of all `world` members of a ring, in rank order.
pub(crate) fn ring_setups(world: u32) -> Vec<RankSetup> {
    ring_setups_with(world, listener)
}

/// Like `ring_setups`, with custom listeners.
pub(crate) fn ring_setups_with(world: u32, listener: impl Fn() -> RingListener) -> Vec<RankSetup> {
    let listeners: Vec<_> = (0..world).map(|_| listener()).collect();
    let addresses: Vec<_> = listeners.iter().map(RingListener::local_addr).collect();
    let neighbour = |rank: u32| peer(rank % world, addresses[(rank % world) as usize]);
    let setup = |(listener, rank): (RingListener, u32)| RankSetup {
        listener,
        identity: identity(rank, world),
        next: neighbour(rank + 1),
        previous: neighbour(rank + world - 1),
        shortcuts: partners(Rank(rank), world)
            .iter()
            .map(|partner| neighbour(partner.rank.0))
            .collect(),
        abort: AbortHandle::new(),
    };
    listeners.into_iter().zip(0..).map(setup).collect()
}

/// Connects all members concurrently.
pub(crate) fn connect(setups: &[RankSetup]) -> Vec<TcpRing> {
    parallel_map(setups, |setup| setup.connect(TIMEOUT).unwrap())
}

/// Runs `work` on each item in its own thread. Returns the results in order.
pub(crate) fn parallel_map<I, R>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> R + Sync,
) -> Vec<R>
where
    I: Send,
    R: Send,
{
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(move || work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    })
}

/// Runs `work`, and fails the test if it hangs.
pub(crate) fn with_timeout<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    let (done, result) = mpsc::channel();
    let thread = thread::spawn(move || done.send(work()));
    match result.recv_timeout(TIMEOUT) {
        Ok(result) => result,
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("nothing happened for {TIMEOUT:?}"),
        Err(mpsc::RecvTimeoutError::Disconnected) => panic!("it panicked: {:?}", thread.join()),
    }
}
