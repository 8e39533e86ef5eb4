//! Tests authorization beyond the per-method role check (ownership, secrets, identity), and the
//! expiry and revocation of credentials.

use convoy_access::tls::{Authority, Credentials, generate_key};
use convoy_access::{Token, TokenKind};
use convoy_client::{AccountsClient, AgentSession, BackupDownload, JobsClient, WorkerSession};
use convoy_common::accounts::HostRole;
use convoy_common::ids::JobId;
use convoy_coordinator::backup::Backup;
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::jobs_client::JobsClient as Stub;
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::secured::{HOUR_S, SecuredCluster, first_error};
use super::{SPEC, TIMEOUT, agent_hello, cluster_key, support};

const SECRET: &str = "hf_secret_of_the_owner";

fn spec_with_env(name: &str, value: &str) -> String {
    SPEC.replacen('{', &format!(r#"{{"env": {{"{name}": "{value}"}},"#), 1)
}

fn jobs(cluster: &SecuredCluster, credentials: &Credentials) -> JobsClient {
    JobsClient::new(cluster.caller(credentials))
}

pub(super) async fn submit(cluster: &SecuredCluster, credentials: &Credentials) -> JobId {
    jobs(cluster, credentials)
        .submit(spec_with_env("HF_TOKEN", SECRET), 1)
        .await
        .unwrap()
}

async fn issue_token(
    cluster: &SecuredCluster,
    user: &Credentials,
    read_only: bool,
    lifetime_s: u64,
) -> Credentials {
    let request = v1::IssueTokenRequest {
        lifetime_s,
        read_only,
        for_nodes: false,
    };
    let token = AccountsClient::new(cluster.caller(user))
        .issue_token(request)
        .await;
    Credentials::default().with_token(token.unwrap())
}

pub(super) async fn open_agent(
    cluster: &SecuredCluster,
    credentials: &Credentials,
) -> Result<AgentSession, String> {
    let opened = AgentSession::open(&cluster.endpoints(credentials), agent_hello(), TIMEOUT).await;
    opened.map_err(|error| error.to_string())
}

pub(super) async fn next_assignment(agent: &mut AgentSession) -> v1::Assignment {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let next = timeout_at(deadline, agent.next_directive())
            .await
            .unwrap()
            .unwrap();
        if let Some(ToAgent::Desired(mut desired)) = next
            && let Some(assignment) = desired.workers.pop()
        {
            return assignment;
        }
    }
}

async fn open_worker(
    cluster: &SecuredCluster,
    credentials: &Credentials,
    worker: Option<v1::WorkerRef>,
) -> Result<WorkerSession, String> {
    let hello = v1::WorkerHello {
        worker,
        data_address: "127.0.0.1:1".to_owned(),
        ..Default::default()
    };
    let opened = WorkerSession::open(&cluster.endpoints(credentials), hello, TIMEOUT).await;
    opened.map_err(|error| error.to_string())
}

#[track_caller]
pub(super) fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_manages_only_their_own_jobs_and_sets_no_loader_variable() {
    let cluster = SecuredCluster::start(false).await;
    let (owner, other_user) = (
        cluster.user("one", "member").await,
        cluster.user("two", "member").await,
    );
    let job = submit(&cluster, &owner).await;
    assert_contains(
        jobs(&cluster, &other_user)
            .cancel(&job, "mine")
            .await
            .unwrap_err(),
        "does not belong to user two",
    );
    assert_eq!(
        cluster
            .http(&other_user, "POST", "/v1/jobs/talk-1/pause")
            .await
            .0,
        403
    );
    assert_eq!(
        cluster
            .http(&owner, "POST", "/v1/jobs/talk-1/cancel")
            .await
            .0,
        204
    );
    assert_contains(
        cluster.http(&other_user, "GET", "/v1/jobs/talk-1").await.1,
        r#""owner":"one""#,
    );
    assert_contains(
        cluster
            .http(&other_user, "GET", "/v1/events?kinds=job-cancelled")
            .await
            .1,
        r#""actor":"one""#,
    );

    let preload_spec = || spec_with_env("LD_PRELOAD", "/tmp/x.so");
    assert_contains(
        jobs(&cluster, &owner)
            .submit(preload_spec(), 1)
            .await
            .unwrap_err(),
        "LD_PRELOAD",
    );
    let admin = cluster.user("root", "admin").await;
    jobs(&cluster, &admin)
        .submit(preload_spec(), 1)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_env_reach_only_the_owner_and_admins() {
    let cluster = SecuredCluster::start(false).await;
    let owner = cluster.user("one", "member").await;
    let job = jobs(&cluster, &owner)
        .submit(spec_with_env("NCCL_DEBUG", SECRET), 1)
        .await
        .unwrap();
    for (credentials, may_see) in [
        (issue_token(&cluster, &owner, true, HOUR_S).await, false),
        (cluster.user("two", "member").await, false),
        (cluster.user("three", "viewer").await, false),
        (cluster.user("root", "admin").await, true),
        (owner, true),
    ] {
        let mut stub = Stub::new(cluster.connect(&credentials).await);
        let spec = stub
            .job_spec(v1::JobSpecRequest {
                job_id: job.to_string(),
            })
            .await
            .unwrap()
            .into_inner();
        let ledger = stub
            .ledger(v1::LedgerRequest {
                job_id: job.to_string(),
            })
            .await
            .unwrap()
            .into_inner();
        let (status, body) = cluster
            .http(&credentials, "GET", "/v1/jobs/talk-1/spec")
            .await;
        assert_eq!((status, spec.is_masked), (200, !may_see));
        for text in [spec.spec_json, ledger.spec_json, body] {
            assert_contains(&text, "NCCL_DEBUG");
            assert_eq!(text.contains(SECRET), may_see, "{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_user_ends_their_streams_and_all_their_tokens() {
    let cluster = SecuredCluster::start(false).await;
    let user = cluster.user("one", "member").await;
    let (job, browser) = (
        submit(&cluster, &user).await,
        issue_token(&cluster, &user, false, HOUR_S).await,
    );
    let watch = v1::WatchRequest {
        job_id: job.to_string(),
        ..Default::default()
    };
    let mut views = Stub::new(cluster.connect(&user).await)
        .watch(watch)
        .await
        .unwrap()
        .into_inner();
    views.message().await.unwrap();
    let events = cluster
        .http_stream(&browser, "GET", "/v1/jobs/talk-1/live")
        .await;
    assert_eq!(events.status(), 200);

    cluster
        .change_accounts(Change::RevokeUser("one".to_owned()))
        .await;
    let views = tokio::sync::Mutex::new(views);
    assert_contains(
        first_error(async || views.lock().await.message().await).await,
        "user one was revoked",
    );
    assert!(
        timeout(TIMEOUT, events.into_body().collect())
            .await
            .unwrap()
            .is_err()
    );
    assert_contains(
        jobs(&cluster, &user).list_jobs(true).await.unwrap_err(),
        "user one was revoked",
    );

    let recreated_user = cluster.user("one", "member").await;
    jobs(&cluster, &recreated_user)
        .cancel(&job, "still mine")
        .await
        .unwrap();
    assert_contains(
        cluster.http(&browser, "GET", "/v1/jobs").await.1,
        "user one was revoked",
    );
    assert_contains(
        cluster.http(&user, "GET", "/v1/jobs").await.1,
        "unknown or was revoked",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_and_worker_act_only_as_themselves_until_the_node_is_revoked() {
    let cluster = SecuredCluster::start(false).await;
    assert_contains(
        open_agent(&cluster, &cluster.node("n2")).await.unwrap_err(),
        "issued to node n2, not to n1",
    );
    let mut agent = open_agent(&cluster, &cluster.node("n1")).await.unwrap();
    submit(&cluster, &cluster.user("one", "member").await).await;
    let assigned = next_assignment(&mut agent).await;
    assert!(assigned.is_confined);
    for (job, node, expected) in [
        ("talk-2", "n1", "a worker of job talk-2 may not"),
        ("talk-1", "n2", "does not run on node n2"),
    ] {
        let token = cluster.worker(job, node);
        let opened = open_worker(&cluster, &token, assigned.worker.clone()).await;
        assert_contains(opened.unwrap_err(), expected);
    }
    let token = Credentials::default().with_token(assigned.token.parse().unwrap());
    let worker = open_worker(&cluster, &token, assigned.worker)
        .await
        .unwrap();

    cluster
        .change_accounts(Change::RevokeNode("n1".to_owned()))
        .await;
    let (agent, worker) = (
        tokio::sync::Mutex::new(agent),
        tokio::sync::Mutex::new(worker),
    );
    for error in [
        first_error(async || agent.lock().await.next_directive().await).await,
        first_error(async || worker.lock().await.next_directive().await).await,
        open_agent(&cluster, &cluster.node("n1")).await.unwrap_err(),
    ] {
        assert_contains(error, "node n1 was revoked: run `convoy join` again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_credentials_are_rejected_with_a_hint() {
    let cluster = SecuredCluster::start(false).await;
    let expired_user = cluster.user_with_lifetime("one", "viewer", 0).await;
    let signed = issue_token(&cluster, &cluster.user("two", "viewer").await, false, 0).await;
    let join_token = cluster.join_token(HostRole::Coordinator, 0).await;
    let node = Credentials::default().with_identity(cluster.node_identity("n1", 0));
    let accounts = |credentials| AccountsClient::new(cluster.caller(credentials));
    let key = generate_key().unwrap();
    for (error, hint) in [
        (
            first_error(async || accounts(&expired_user).identify().await).await,
            "ask an admin",
        ),
        (
            first_error(async || accounts(&signed).identify().await).await,
            "`convoy token`",
        ),
        (
            first_error(async || accounts(&join_token).join(&Default::default()).await).await,
            "`convoy cluster token coordinator`",
        ),
        (
            first_error(async || accounts(&node).renew(key.public_key_raw()).await).await,
            "`convoy join`",
        ),
    ] {
        assert_contains(&error, "expired");
        assert_contains(&error, hint);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_credentials_are_rejected_with_the_reason() {
    let (cluster, other) = (
        SecuredCluster::start(false).await,
        SecuredCluster::start(false).await,
    );
    let error_with = async |credentials: Credentials| {
        jobs(&cluster, &credentials)
            .list_jobs(true)
            .await
            .unwrap_err()
    };
    assert_contains(
        error_with(other.user("one", "admin").await).await,
        "belongs to another cluster",
    );
    assert_contains(
        error_with(Credentials::default()).await,
        "run `convoy login ADDRESS`",
    );
    assert_contains(
        error_with(Credentials::default().with_key(Some(cluster_key()))).await,
        "no longer accepts the cluster key",
    );

    // A client that trusts this cluster, but presents a certificate signed by another authority.
    let (node, key) = ("n1".to_owned().try_into().unwrap(), generate_key().unwrap());
    let leaf = |authority: &Authority| {
        authority
            .certify_node(&node, 0, key.public_key_raw(), HOUR_S)
            .unwrap()
    };
    let (own_chain, foreign_chain) = (leaf(&cluster.authority), leaf(&other.authority));
    let root_of = |chain: &str| chain.rfind("-----BEGIN").unwrap();
    let mixed = format!(
        "{}{}",
        &foreign_chain[..root_of(&foreign_chain)],
        &own_chain[root_of(&own_chain)..]
    );
    let mixed = convoy_access::tls::Identity::node(&key, &mixed, HOUR_S).unwrap();
    assert_contains(
        error_with(Credentials::default().with_identity(mixed)).await,
        "not signed by this cluster",
    );
    let signed = other
        .worker("talk-1", "n1")
        .token()
        .unwrap()
        .expose()
        .to_owned();
    let forged = signed.replace(
        &other.authority.fingerprint().to_string(),
        &cluster.authority.fingerprint().to_string(),
    );
    assert_contains(
        error_with(Credentials::default().with_token(forged.parse().unwrap())).await,
        "belongs to another cluster",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn token_for_agents_and_token_in_plaintext_are_refused() {
    let cluster = SecuredCluster::start(false).await;
    let user = cluster.user("one", "admin").await;
    let for_nodes = AccountsClient::new(cluster.caller(&user))
        .node_credentials()
        .await
        .unwrap();
    assert_eq!(
        for_nodes.token().as_ref().map(Token::kind),
        Some(TokenKind::Signed)
    );
    let error = jobs(&cluster, &for_nodes).list_jobs(true).await;
    assert_contains(error.unwrap_err(), "not meant for this server");
    let header = format!("Bearer {}", user.token().unwrap().expose());
    let plain = support::send(
        cluster.coordinator.address(),
        "GET",
        "/v1/jobs",
        &[("authorization", &header)],
        "",
    )
    .await;
    assert_eq!(plain.status, 401);
    assert_contains(plain.text, "without TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_includes_the_authority_only_over_tls_and_never_a_token() {
    let cluster = SecuredCluster::start(true).await;
    let admin = cluster.user("root", "admin").await;
    let secret = admin
        .token()
        .unwrap()
        .expose()
        .rsplit('.')
        .next()
        .unwrap()
        .to_owned();
    for (credentials, has_authority) in [
        (admin, true),
        (Credentials::default().with_key(Some(cluster_key())), false),
    ] {
        let mut download = BackupDownload::start(&cluster.caller(&credentials), false)
            .await
            .unwrap();
        let mut bytes = Vec::new();
        while let Some(part) = download.next().await.unwrap() {
            bytes.extend(part);
        }
        let backup = Backup::decode(&bytes).unwrap();
        let fingerprint = backup.authority.map(|authority| authority.fingerprint());
        assert_eq!(
            fingerprint,
            has_authority.then(|| cluster.authority.fingerprint())
        );
        assert_eq!(backup.cluster.accounts().users().count(), 1);
        assert!(!String::from_utf8_lossy(&bytes).contains(&secret));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_scripts_of_members_require_a_sandbox() {
    let cluster = SecuredCluster::start(false).await;
    let spec = serde_json::json!({
        "name": "train",
        "python": {"script": "train.py"},
        "training": {"epochs": 1, "global_batch": 64},
        "checkpoints": {"folder": "checkpoints"},
    });
    for (name, role, is_required) in [("one", "member", true), ("root", "admin", false)] {
        let jobs = jobs(&cluster, &cluster.user(name, role).await);
        let job = jobs.submit(spec.to_string(), 1).await.unwrap();
        let scheduling = jobs.describe(&job).await.unwrap().scheduling.unwrap();
        let labels = scheduling.request.unwrap().required_labels;
        assert_eq!(labels.contains_key("convoy/sandbox"), is_required);
    }
}
