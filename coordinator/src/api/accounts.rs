//! The `Accounts` gRPC service: users, tokens, joining hosts and certificates. Any coordinator can
//! serve the calls that only need a signature, even when there is no leader.

use convoy_access::gate::{Audience, Claims, Principal, Rule};
use convoy_access::tls::{Authority, Identity};
use convoy_access::unix_seconds;
use convoy_common::accounts::{AccountChange, HostRole, Role};
use convoy_common::ids::{NodeId, ReplicaId};
use convoy_common::limits::MAX_LIFETIME_S;
use convoy_proto::v1;
use convoy_proto::v1::accounts_server::Accounts;
use convoy_proto::v1::join_reply::Credentials;
use convoy_state_machine::Command;
use tonic::{Code, Request, Response, Status};

use super::events::ReadSource;
use super::{Api, callers, convert};

/// An attempt to reserve a coordinator id fails only if another host joins at the same time.
const MAX_RESERVE_ATTEMPTS: u32 = 32;

#[tonic::async_trait]
impl Accounts for Api {
    async fn identify(
        &self,
        request: Request<v1::IdentifyRequest>,
    ) -> Result<Response<v1::IdentifyReply>, Status> {
        let (caller, _) = self.split_request(request)?;
        let members = self.coordinator_addresses().await?;
        Ok(Response::new(v1::IdentifyReply {
            user: caller
                .actor()
                .map(|actor| actor.name.to_string())
                .unwrap_or_default(),
            role: caller
                .role()
                .map(|role| role.to_string())
                .unwrap_or_default(),
            cluster: self.cluster_name.to_string(),
            coordinators: members.into_iter().map(|(_, address)| address).collect(),
        }))
    }

    async fn list_users(
        &self,
        _: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersReply>, Status> {
        let cluster = self.state(ReadSource::Leader).await?;
        Ok(Response::new(convert::users(cluster.accounts())))
    }

    async fn change(
        &self,
        request: Request<v1::AccountChange>,
    ) -> Result<Response<v1::AccountChanged>, Status> {
        let (caller, request) = self.split_request(request)?;
        let change = convert::account_change(request.change, unix_seconds())?;
        // A multi-node `convoy run` (an allocation) issues new node certificates at each launch,
        // and could never admit a revoked node again.
        if self.gate.access().is_allocation() && matches!(change, AccountChange::RevokeNode { .. })
        {
            return Err(Status::failed_precondition(
                "the nodes of a cluster started by `convoy run` can't be revoked; use `convoy \
                 drain` instead",
            ));
        }
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        self.change_state(Command::ChangeAccounts(change), origin)
            .await?;
        Ok(Response::new(v1::AccountChanged {}))
    }

    /// Reserves an id for a joining coordinator. Ids are never reused, so the new id is above those
    /// of all current, removed and already reserved coordinators.
    async fn reserve_coordinator(
        &self,
        _: Request<v1::ReserveCoordinatorRequest>,
    ) -> Result<Response<v1::ReserveCoordinatorReply>, Status> {
        let departed = self.replica_status().await?.departed;
        let mut attempts = 0;
        loop {
            let cluster = self.state(ReadSource::Leader).await?;
            // A coordinator that joins now might get only the old key, and never the new one.
            if cluster.accounts().rotation().is_some() {
                return Err(Status::failed_precondition(
                    "coordinators can't join while the certificate authority is being rotated: finish the rotation with `convoy cluster rotate-authority`",
                ));
            }
            let used_ids = cluster
                .replicas()
                .map(|(id, _)| id)
                .chain(departed.iter().copied());
            let highest_id = used_ids.fold(cluster.accounts().newest_coordinator(), ReplicaId::max);
            let id = highest_id.max(self.directory.own_id()).next();
            attempts += 1;
            let command = Command::ChangeAccounts(AccountChange::ReserveCoordinator { id });
            match self.change_state(command, None).await {
                // Another host reserved this id first, so try the next one.
                Err(status)
                    if status.code() == Code::FailedPrecondition
                        && attempts < MAX_RESERVE_ATTEMPTS => {}
                result => {
                    return result
                        .map(|()| Response::new(v1::ReserveCoordinatorReply { id: id.0 }));
                }
            }
        }
    }

    async fn issue_token(
        &self,
        request: Request<v1::IssueTokenRequest>,
    ) -> Result<Response<v1::IssueTokenReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let Principal::User {
            mut actor,
            epoch,
            expires_unix_s,
        } = caller
        else {
            return Err(Status::failed_precondition(
                "only logged-in users can get a token: run `convoy login` first",
            ));
        };
        if request.read_only {
            actor.role = Role::Viewer;
        }
        let requested_expiry = unix_seconds() + request.lifetime_s.min(MAX_LIFETIME_S);
        // The new token must not outlive the caller's own.
        let expires_unix_s = Some(requested_expiry.min(expires_unix_s.unwrap_or(requested_expiry)));
        let claims = Claims {
            principal: Principal::User {
                actor,
                epoch,
                expires_unix_s,
            },
            expires_unix_s,
            audience: if request.for_nodes {
                Audience::Agents
            } else {
                Audience::All
            },
        };
        let token = self
            .signer()?
            .sign(&claims)
            .map_err(|error| Status::internal(error.to_string()))?;
        let token = token.expose().to_owned();
        Ok(Response::new(v1::IssueTokenReply { token }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinReply>, Status> {
        let from = super::peer_address(&request);
        let (caller, request) = self.split_request(request)?;
        let credentials = if caller == Principal::Joining(HostRole::Coordinator) {
            // An ongoing rotation of the certificate authority could miss this coordinator, which
            // would then keep trusting the old key.
            if self.gate.accounts().borrow().rotation().is_some() {
                return Err(Status::failed_precondition(
                    "the cluster's certificate authority is being rotated: finish the rotation with `convoy cluster rotate-authority`, then join with a new token",
                ));
            }
            tracing::info!(
                ?from,
                "sent the certificate authority's key to a joining coordinator"
            );
            Credentials::Authority(self.signer()?.to_pem().to_string())
        } else {
            let node = convert::node_id(request.node_id)?;
            let epoch = self
                .gate
                .accounts()
                .borrow()
                .revocations()
                .node_epoch(&node);
            tracing::info!(?from, %node, "signed the certificate of a joining node");
            Credentials::Node(self.certify(&node, epoch, &request.public_key)?)
        };
        Ok(Response::new(v1::JoinReply {
            cluster: self.cluster_name.to_string(),
            coordinators: self.coordinator_addresses().await?.into_iter().collect(),
            credentials: Some(credentials),
        }))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::NodeCertificate>, Status> {
        let (caller, request) = self.split_request(request)?;
        let Principal::Node { node, epoch } = &caller else {
            // An unrestricted caller gets a retryable error: this coordinator may not use TLS yet,
            // while another one does.
            return Err(match caller == Principal::Unrestricted {
                true => Status::unavailable("this request requires a node certificate"),
                false => Rule::Node.denied(&caller).into(),
            });
        };
        Ok(Response::new(self.certify(
            node,
            *epoch,
            &request.public_key,
        )?))
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Result<Response<v1::RotateAuthorityReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        self.rotate(&caller, request).await.map(Response::new)
    }

    async fn install_authority(
        &self,
        request: Request<v1::InstallAuthorityRequest>,
    ) -> Result<Response<v1::InstallAuthorityReply>, Status> {
        let keys = Authority::from_pem(&request.into_inner().authority);
        let keys = keys.map_err(|error| Status::invalid_argument(format!("authority: {error}")))?;
        self.install(keys).await?;
        Ok(Response::new(v1::InstallAuthorityReply {}))
    }
}

impl Api {
    pub(super) fn authority(&self) -> Option<Authority> {
        self.gate.access().identity().and_then(Identity::authority)
    }

    pub(super) fn signer(&self) -> Result<Authority, Status> {
        let missing =
            || Status::failed_precondition("this coordinator has no certificate authority");
        self.authority().ok_or_else(missing)
    }

    /// Signs a certificate for `node`. `epoch` is the node's revocation count, so that a later
    /// revocation invalidates the certificate.
    fn certify(
        &self,
        node: &NodeId,
        epoch: u32,
        public_key: &[u8],
    ) -> Result<v1::NodeCertificate, Status> {
        let lifetime_s = self.certificates.lifetime_s;
        let chain = self
            .signer()?
            .certify_node(node, epoch, public_key, lifetime_s);
        let chain =
            chain.map_err(|error| Status::invalid_argument(format!("public_key: {error}")))?;
        Ok(v1::NodeCertificate { chain, lifetime_s })
    }

    /// The ids and addresses of the current coordinators. The directory also lists removed ones,
    /// whose addresses may have been reused.
    async fn coordinator_addresses(&self) -> Result<Vec<(u64, String)>, Status> {
        let departed = self.replica_status().await?.departed;
        let addresses = self.directory.addresses().into_iter();
        let members = addresses.filter(|(id, _)| !departed.contains(id));
        let members = members.map(|(id, address)| (id.0, address.to_string()));
        Ok(members.collect())
    }
}
