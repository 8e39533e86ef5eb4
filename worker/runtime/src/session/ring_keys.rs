//! Selects the key that protects the next all-reduce ring: the job's own key, or the cluster key
//! as long as some member has only that.

use std::net::{IpAddr, UdpSocket};

use convoy_access::{Access, ClusterKey};
use convoy_collective::{RingKey, RingListener};
use convoy_proto::v1;
use convoy_proto::v1::worker_directive::Directive;

pub(super) struct RingKeys {
    listener_key: RingKey,
    /// The fallback for a ring without a job key.
    cluster_key: Option<ClusterKey>,
    /// False behind NAT, where traffic between the workers of this node passes a router.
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

    /// Installs the key of a directive that starts a ring, and extends its encryption to the
    /// workers of this node if their traffic leaves the host. Ignores other directives.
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
