//! Tests authorization by calling every gRPC method and HTTP route as every kind of principal.

use std::collections::BTreeSet;

use convoy_access::Access;
use convoy_access::gate::{Gate, Route, method_policy};
use convoy_access::grpc::AccessLayer;
use convoy_access::tls::{Acceptor, Credentials, Protocols, Target};
use convoy_client::{AccountsClient, Connection, CoordinatorAddress};
use convoy_common::accounts::HostRole;
use serde_json::Value;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::cluster_key;
use super::secured::{HOUR_S, SecuredCluster, connect};

const VIEWERS: &str = "viewer member admin coordinator key";
const MEMBERS: &str = "member admin coordinator key";
const ADMINS: &str = "admin coordinator key";

/// Pairs of (allowed callers, gRPC methods without their package), both separated by spaces.
const METHODS: [(&str, &str); 10] = [
    (
        VIEWERS,
        "Jobs/Describe Jobs/Watch Jobs/ListJobs Jobs/ListNodes Jobs/JobSpec Jobs/ReadLog Jobs/ReadSlice Jobs/Ledger \
        Jobs/ReadLosses Jobs/Events Jobs/Curve Jobs/Stacks Outputs/FindOutputs Outputs/ReadOutputs \
        Profiles/StartProfile Profiles/ReadProfile \
        Nodes/DescribeNode Coordinators/Status Accounts/Identify Accounts/IssueToken Probes/Clock Queue/Usage Queue/Limits Queue/UsageHistory",
    ),
    (
        MEMBERS,
        "Jobs/Submit Jobs/Cancel Jobs/Pause Jobs/Resume Jobs/Annotate Removals/RemoveJob Removals/CleanNode \
        Tunnels/Open Inputs/Reserve Inputs/Write Inputs/Fetch Probes/Measure Queue/ChangeJob",
    ),
    (
        ADMINS,
        "Jobs/DrainNode Nodes/RemoveNode Coordinators/Add Coordinators/Remove Coordinators/Replace \
        Coordinators/TransferLeader Accounts/ListUsers Accounts/Change Accounts/ReserveCoordinator Backups/Save \
        Chaos/DisturbNode Chaos/DisturbCoordinator Queue/SetQuota Queue/SetLimits Accounts/RotateAuthority Coordinators/TestWebhooks",
    ),
    (
        "member admin coordinator key node",
        "Migrations/ReadNetwork Inputs/Look Inputs/Find Inputs/Survey Inputs/ReadList Inputs/ReadStamps",
    ),
    (
        "admin coordinator key node",
        "Inputs/Read Inputs/Index Copies/Read Copies/ListJobFiles Copies/ReadJobFile Probes/Fill",
    ),
    ("key node", "Agents/Session"),
    ("key node", "Accounts/Renew"),
    ("key worker", "Workers/Session"),
    (
        "coordinator key",
        "Raft/Deliver Raft/Install Accounts/InstallAuthority",
    ),
    ("joining", "Accounts/Join"),
];

/// Like `METHODS`, for the HTTP status API, which accepts only tokens.
const ROUTES: [(&str, &str); 3] = [
    (
        "viewer member admin",
        "GET/metrics GET/v1/cluster GET/v1/events GET/v1/nodes GET/v1/nodes/{node} GET/v1/jobs GET/v1/jobs/{job} \
        GET/v1/jobs/{job}/curve GET/v1/jobs/{job}/history GET/v1/jobs/{job}/spec GET/v1/jobs/{job}/checkpoints \
        GET/v1/jobs/{job}/images GET/v1/jobs/{job}/images/{step} \
        GET/v1/jobs/{job}/stacks GET/v1/jobs/{job}/profile POST/v1/jobs/{job}/profile GET/v1/jobs/{job}/profile/trace \
        GET/v1/jobs/{job}/logs/{worker} GET/v1/jobs/{job}/events GET/v1/jobs/{job}/live GET/v1/usage GET/v1/usage/history",
    ),
    (
        "member admin",
        "POST/v1/jobs POST/v1/jobs/{job}/cancel POST/v1/jobs/{job}/pause POST/v1/jobs/{job}/resume POST/v1/jobs/{job}/scheduling",
    ),
    (
        "admin",
        "POST/v1/nodes/{node}/drain DELETE/v1/nodes/{node}/drain DELETE/v1/nodes/{node} POST/v1/quotas/{user}",
    ),
];

fn allowed_callers<'a>(table: &[(&'a str, &str)], name: &str) -> BTreeSet<&'a str> {
    let row = table
        .iter()
        .find(|(_, names)| names.split_whitespace().any(|entry| entry == name));
    let (callers, _) =
        row.unwrap_or_else(|| panic!("{name} is new: give it a rule, and a line in this test"));
    callers.split(' ').collect()
}

async fn callers(cluster: &SecuredCluster) -> Vec<(&'static str, Credentials)> {
    let mut callers = vec![
        ("stranger", Credentials::default()),
        ("stranger with TLS", cluster.node("n1").anonymous()),
        ("key", Credentials::default().with_key(Some(cluster_key()))),
        ("coordinator", cluster.coordinator_credentials()),
        ("node", cluster.node("n1")),
        ("worker", cluster.worker("talk-1", "n1")),
        ("joining", cluster.join_token(HostRole::Node, HOUR_S).await),
    ];
    for role in ["viewer", "member", "admin"] {
        callers.push((role, cluster.user(role, role).await));
    }
    callers
}

/// Starts a server with an agent's access checks, but no services.
async fn start_agent_stub(cluster: &SecuredCluster) -> CoordinatorAddress {
    let access = Access::Certified(cluster.node_identity("n2", HOUR_S), Some(cluster_key()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().into();
    let incoming = Acceptor::new(&access, Protocols::Http1And2)
        .unwrap()
        .incoming(listener);
    let gate = Gate::new(access, tokio::sync::watch::channel(Default::default()).1);
    let mut server = Server::builder().layer(AccessLayer::from(gate));
    tokio::spawn(
        server
            .add_routes(Routes::default())
            .serve_with_incoming(incoming),
    );
    address
}

/// Sends a call without a message, so that it is checked for access but never executed.
async fn is_authorized(connection: Connection, path: &str) -> bool {
    let call = Request::post(path).header("content-type", "application/grpc");
    let response = connection
        .oneshot(call.body(Body::empty()).unwrap())
        .await
        .unwrap();
    let code = Status::from_header_map(response.headers()).map(|status| status.code());
    !matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_grpc_method_admits_exactly_its_allowed_callers() {
    let cluster = SecuredCluster::start(true).await;
    let agent = start_agent_stub(&cluster).await;
    let mut connections = Vec::new();
    for (name, credentials) in callers(&cluster).await {
        let node_credentials = AccountsClient::new(cluster.caller(&credentials))
            .node_credentials()
            .await;
        let to_agent = connect(
            &agent,
            Target::Node,
            &node_credentials.unwrap_or(credentials.clone()),
        )
        .await;
        connections.push((name, cluster.connect(&credentials).await, to_agent));
    }
    for path in convoy_proto::METHODS {
        let route = method_policy(path)
            .unwrap_or_else(|| panic!("{path} has no rule"))
            .route;
        let mut authorized = BTreeSet::new();
        for (name, to_coordinator, to_agent) in &connections {
            let connection = if route == Route::Agent {
                to_agent
            } else {
                to_coordinator
            };
            authorized.extend(
                is_authorized(connection.clone(), path)
                    .await
                    .then_some(*name),
            );
        }
        assert_eq!(
            authorized,
            allowed_callers(&METHODS, path.rsplit('.').next().unwrap()),
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_http_route_admits_exactly_its_allowed_callers() {
    let cluster = SecuredCluster::start(false).await;
    let mut callers = callers(&cluster).await;
    callers.retain(|(name, _)| *name != "key");
    let (_, openapi) = cluster
        .http(&Credentials::default(), "GET", "/openapi.json")
        .await;
    let openapi: Value = serde_json::from_str(&openapi).unwrap();
    let mut routes = vec![("GET".to_owned(), "/metrics")];
    for (path, methods) in openapi["paths"].as_object().unwrap() {
        routes.extend(
            methods
                .as_object()
                .unwrap()
                .keys()
                .map(|method| (method.to_uppercase(), path.as_str())),
        );
    }
    assert!(routes.len() > 20, "{routes:?}");
    for (method, pattern) in routes {
        let path = pattern
            .replace("{job}", "none-1")
            .replace("{node}", "none")
            .replace("{step}", "0")
            .replace("{worker}", "0");
        let mut authorized = BTreeSet::new();
        for (name, credentials) in &callers {
            let status = cluster
                .http_stream(credentials, &method, &path)
                .await
                .status();
            authorized.extend((status != 401 && status != 403).then_some(*name));
        }
        assert_eq!(
            authorized,
            allowed_callers(&ROUTES, &format!("{method}{pattern}")),
            "{method} {pattern}"
        );
    }
}
