//! Selects the key that protects the connections between a job's workers (the all-reduce ring). The
//! job's own key is used if the coordinator sends one, and otherwise the shared cluster key.

use std::net::{IpAddr, UdpSocket};

use convoy_access::{Access, ClusterKey};
use convoy_collective::{RingKey, RingListener};
use convoy_proto::v1;
use convoy_proto::v1::worker_directive::Directive;

pub(super) struct RingKeys {
    listener_key: RingKey,
    /// The fallback for a ring without a job key.
    cluster_key: Option<ClusterKey>,
    /// Whether the advertised IP address belongs to this host, tested by binding to it. Behind NAT
    /// it does not, so even traffic between workers of this node passes through a router.
    has_local_address: bool,
}

impl RingKeys {
    pub(super) fn new(listener: &RingListener, access: &Access, advertised: IpAddr) -> Self {
        Self {
            listener_key: listener.ring_key(),
            cluster_key: access.key().cloned(),
            has_local_address: UdpSocket::bind((advertised, 0)).is_ok(),
        }
    }

    /// If `directive`, a command from the coordinator, prepares a new ring, gives the listener the
    /// key for that ring. Ignores other directives.
    pub(super) fn apply(&self, directive: &mut Directive) {
        let (Directive::Prepare(v1::Prepare {
            ring_key,
            encryption,
            ..
        })
        | Directive::PrepareNext(v1::PrepareNext {
            ring_key,
            encryption,
            ..
        })) = directive
        else {
            return;
        };
        // Connections to `local_workers` are not encrypted. Behind NAT their traffic leaves the
        // host, so empty the list to encrypt them too.
        if let Some(encryption) = encryption.as_mut().filter(|_| !self.has_local_address) {
            encryption.local_workers.clear();
        }
        let job_key = (!ring_key.is_empty()).then(|| ClusterKey::derive(ring_key));
        if let Some(key) = job_key.or_else(|| self.cluster_key.clone()) {
            self.listener_key.set(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local_workers_with(advertised: &str) -> Vec<u32> {
        let listener = RingListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut directive = Directive::Prepare(v1::Prepare {
            encryption: Some(v1::RingEncryption {
                local_workers: vec![0, 1],
            }),
            ..v1::Prepare::default()
        });
        RingKeys::new(&listener, &Access::Loopback, advertised.parse().unwrap())
            .apply(&mut directive);
        let Directive::Prepare(prepare) = directive else {
            unreachable!()
        };
        prepare.encryption.unwrap().local_workers
    }

    #[test]
    fn workers_of_a_node_behind_nat_encrypt_their_links_too() {
        assert_eq!(local_workers_with("127.0.0.1"), [0, 1]);
        // Reserved for documentation (RFC 5737), so no host has it. Nothing is sent to it.
        assert!(local_workers_with("203.0.113.7").is_empty());
    }
}
