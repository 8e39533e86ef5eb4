//! Replaces the cluster's certificate authority, in several steps that all hosts must confirm. The
//! admin's command calls the leader repeatedly. Each call sends the keys of the current step to the
//! other coordinators, and commits the step once every coordinator, node and worker has confirmed
//! it. Nodes and workers confirm with a trust stamp, which identifies the keys that they use.
//!
//! **Invariant:** keys travel only over TLS, from the leader to the addresses of current
//! coordinators. A coordinator stores only the keys that its own copy of the state refers to.

use std::time::Duration;

use convoy_access::gate::Principal;
use convoy_access::tls::{Authority, Credentials, Identity, Opener, Target};
use convoy_common::accounts::{AccountChange, Rotation, RotationStep};
use convoy_common::ids::{Incarnation, NodeId};
use convoy_consensus::{ReplicaId, Role};
use convoy_proto::v1;
use convoy_proto::v1::accounts_client::AccountsClient;
use convoy_state_machine::{Cluster, Command};
use convoy_wire::sources::with_sources;
use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use super::confirmations::SessionPeer;
use super::coordinators::member_standings;
use super::events::ReadSource;
use super::{Api, callers};

/// The timeout for sending keys to one coordinator. It is well below the time after which a client
/// gives up on its first attempt.
const PUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Limit on each list in a reply.
const MAX_LISTED: usize = 20;

impl Api {
    /// Begins or advances a rotation. The reply lists the hosts that the current step waits for.
    pub(super) async fn rotate(
        &self,
        caller: &Principal,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::RotateAuthorityReply, Status> {
        let identity = self.rotatable_identity()?;
        let cluster = self.state(ReadSource::Leader).await?;
        let keys_for = |rotation| identity.authority()?.for_step(rotation);
        // The match is on the step in progress, if any, and on this coordinator's keys for that
        // step, if it has them.
        let (rotation, keys) = match cluster
            .accounts()
            .rotation()
            .map(|step| (step, keys_for(step)))
        {
            Some((rotation, Some(keys))) => (rotation, keys),
            // The client only wants to advance a rotation. An empty reply means that none is under
            // way.
            None if !request.may_begin => return Ok(v1::RotateAuthorityReply::default()),
            Some((rotation, None)) if rotation.step != RotationStep::Trust => {
                return Err(Status::failed_precondition(
                    "the leader does not have the certificate authority's new key; run `convoy \
                     cluster transfer-leader` and try again",
                ));
            }
            // Either no rotation is under way, or it is in its first step and only an earlier
            // leader had the new key. Both cases start over with a fresh key.
            None | Some((_, None)) => self.begin_rotation().await?,
        };
        self.install(keys.clone()).await?;
        let mut reply = v1::RotateAuthorityReply {
            step: rotation.step.to_string(),
            waits_for: self.push_to_followers(identity, &keys).await?,
            ..Default::default()
        };
        // Read the state again, to include the workers that got a token before the keys were
        // installed.
        let cluster = self.state(ReadSource::Leader).await?;
        // Every role carries the Raft term.
        let (Role::Leader { term, .. } | Role::Follower { term, .. } | Role::Candidate { term }) =
            self.replica_status().await?.role;
        let step = (term, rotation);
        let newest = (self.confirmations).newest_awaited(step, cluster.newest_incarnation());
        self.list_unconfirmed(
            &cluster,
            identity.trust_stamp(),
            newest,
            request,
            &mut reply,
        );
        if reply.waits_for.is_empty() {
            let command = Command::ChangeAccounts(AccountChange::CompleteRotationStep(rotation));
            // The empty client id records who completed the step, without deduplicating retries.
            let origin = callers::origin(caller, String::new(), 1);
            self.change_state(command, origin).await?;
        }
        reply.waiting_count = reply.waits_for.len() as u64;
        reply.skipped_count = reply.skipped_nodes.len() as u64;
        reply.waits_for.truncate(MAX_LISTED);
        reply.skipped_nodes.truncate(MAX_LISTED);
        Ok(reply)
    }

    /// Stores and uses `keys`, if they are those of the current step.
    pub(super) async fn install(&self, keys: Authority) -> Result<(), Status> {
        let (api, identity) = (self.clone(), self.rotatable_identity()?.clone());
        // Spawned, so that a cancelled call can't release the lock while files are being written.
        let installed = tokio::spawn(async move {
            let mut installed_step = api.installed_step.lock().await;
            let rotation = api.gate.accounts().borrow().rotation();
            // Accept `keys` only if they are for the step in this coordinator's own state.
            // `for_step` alone doesn't prove that: the keys of a later step may include those of an
            // earlier one. A different key signs in that case, so the fingerprints differ.
            let own_keys = rotation.and_then(|rotation| keys.for_step(rotation));
            let keys = own_keys.filter(|own| own.fingerprint() == keys.fingerprint());
            let keys = keys.ok_or_else(|| {
                Status::unavailable("not yet at the same stage of the CA rotation as the leader")
            })?;
            if *installed_step != rotation {
                api.certificates
                    .install(&identity, keys)
                    .await
                    .map_err(|error| {
                        Status::failed_precondition(format!(
                            "can't store the new CA key: {error:#}"
                        ))
                    })?;
                tracing::info!(?rotation, "stored the keys for the CA rotation");
                *installed_step = rotation;
            }
            Ok(())
        });
        installed
            .await
            .map_err(|error| Status::internal(error.to_string()))?
    }

    fn rotatable_identity(&self) -> Result<&Identity, Status> {
        let access = self.gate.access();
        match (access.identity(), access.key()) {
            (Some(identity), None) => Ok(identity),
            (Some(_), Some(_)) => Err(Status::failed_precondition(
                "the certificate authority can't be rotated while the cluster key is still in \
                 use; remove `cluster_key` on all hosts to finish the move to certificates",
            )),
            (None, _) => Err(Status::failed_precondition(
                "the cluster has no certificate authority: create one with `convoy cluster init`",
            )),
        }
    }

    async fn begin_rotation(&self) -> Result<(Rotation, Authority), Status> {
        let current = self.signer()?;
        let keys = current.generate_successor();
        let keys = keys.map_err(|error| Status::internal(error.to_string()))?;
        let (old, new) = (current.fingerprint().0, keys.fingerprint().0);
        let command = Command::ChangeAccounts(AccountChange::BeginRotation { old, new });
        self.change_state(command, None).await?;
        let step = RotationStep::Trust;
        let rotation = Rotation { old, new, step };
        let keys = keys.for_step(rotation);
        Ok((rotation, keys.expect("a successor has both keys")))
    }

    /// Sends the keys to the other coordinators. Returns a message for each one that did not store
    /// them.
    async fn push_to_followers(
        &self,
        identity: &Identity,
        keys: &Authority,
    ) -> Result<Vec<String>, Status> {
        let members = member_standings(&self.replica_status().await?.members);
        let followers = members
            .into_iter()
            .filter(|(id, _)| *id != self.directory.own_id());
        let credentials = &Credentials::default().with_identity(identity.clone());
        let pushes = followers.map(|(id, _)| async move {
            let pushed = timeout(PUSH_TIMEOUT, self.push(id, credentials, keys)).await;
            let reason = pushed.unwrap_or_else(|_| Err(describe_unreachable(id, "no response")));
            // `?` yields `None` for a coordinator that stored the keys.
            Some(format!("coordinator {id}: {}", reason.err()?))
        });
        Ok(join_all(pushes).await.into_iter().flatten().collect())
    }

    async fn push(
        &self,
        id: ReplicaId,
        credentials: &Credentials,
        keys: &Authority,
    ) -> Result<(), String> {
        let unreachable =
            |error: &dyn std::error::Error| describe_unreachable(id, &with_sources(error));
        let address = self
            .directory
            .address_of(id)
            .ok_or("its address is not known")?;
        let endpoint =
            Endpoint::from_shared(address.socket_url()).map_err(|error| unreachable(&error))?;
        let connected = credentials
            .connect(&endpoint, Target::Raft, Opener::tcp())
            .await;
        let mut client = AccountsClient::new(connected.map_err(|error| unreachable(&error))?);
        let authority = keys.to_pem().to_string();
        let installed = client
            .install_authority(v1::InstallAuthorityRequest { authority })
            .await;
        installed
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }

    /// Adds the nodes and workers that have not reported `trust_stamp` to `reply`. Workers after
    /// `newest` were started with a token of this step.
    fn list_unconfirmed(
        &self,
        cluster: &Cluster,
        trust_stamp: u64,
        newest: Incarnation,
        request: v1::RotateAuthorityRequest,
        reply: &mut v1::RotateAuthorityReply,
    ) {
        let confirmations = self.confirmations.by_peer();
        let nodes = cluster.nodes().filter(|(_, node)| !node.is_revoked);
        let workers = cluster.open_jobs().flat_map(|job| job.live_workers());
        let peers = nodes.map(|(id, _)| SessionPeer::Node(id.clone()));
        for peer in peers.chain(workers.map(SessionPeer::Worker)) {
            // A peer has no confirmation if it has no open session. The arms that `continue` are
            // the peers that the step does not wait for.
            let sentence = match (&peer, confirmations.get(&peer)) {
                (_, Some(Some(reported))) if *reported == trust_stamp => continue,
                (SessionPeer::Worker(worker), None) if worker.incarnation > newest => continue,
                (SessionPeer::Node(id), None)
                    if request.skip_absent_nodes && is_lost(cluster, id) =>
                {
                    reply.skipped_nodes.push(id.to_string());
                    continue;
                }
                (SessionPeer::Node(id), None) => format!(
                    "node {id} is not connected: start it, or add --skip-absent-nodes and rejoin \
                     the node later with `convoy join`"
                ),
                (SessionPeer::Node(id), Some(_)) => {
                    format!("node {id} has not stored a new certificate: see its agent's log")
                }
                (SessionPeer::Worker(worker), _) => format!("{worker} is starting or reconnecting"),
            };
            reply.waits_for.push(sentence);
        }
    }
}

/// Whether the node has been declared lost. Having no session is not enough, because the node may
/// merely be looking for a new leader.
fn is_lost(cluster: &Cluster, id: &NodeId) -> bool {
    cluster.node(id).is_none_or(|node| !node.is_alive())
}

fn describe_unreachable(id: ReplicaId, reason: &str) -> String {
    format!(
        "{reason}; start this coordinator, or run `convoy cluster remove {id}` and add it back after the rotation"
    )
}
