//! Tests the rotation of the certificate authority on one coordinator, step by step.

use std::fs;

use convoy_access::tls::{Authority, Credentials, Identity, generate_key};
use convoy_client::{
    AccountsClient, AgentSession, AgentSide, Caller, ClientError, JobsClient, Link, LinkEvent,
    WorkerSide,
};
use convoy_common::accounts::HostRole;
use convoy_proto::v1;
use tokio::time::{Duration, interval, timeout};

use super::credentials::{assert_contains, next_assignment, open_agent, submit};
use super::secured::{HOUR_S, SecuredCluster};
use super::{TIMEOUT, agent_hello};

async fn advance(caller: Caller, may_begin: bool) -> Result<v1::RotateAuthorityReply, ClientError> {
    let request = v1::RotateAuthorityRequest {
        may_begin,
        skip_absent_nodes: false,
    };
    AccountsClient::new(caller).rotate_authority(request).await
}

/// Makes a whole rotation, and calls `before_step` before each attempt at a step.
async fn rotate(cluster: &SecuredCluster, admin: &Credentials, before_step: impl AsyncFn()) {
    let steps = async {
        let (mut may_begin, mut ticks) = (true, interval(Duration::from_millis(20)));
        loop {
            before_step().await;
            let reply = advance(cluster.caller(admin), may_begin).await.unwrap();
            if reply.step.is_empty() {
                return;
            }
            may_begin = false;
            ticks.tick().await;
        }
    };
    timeout(TIMEOUT, steps).await.unwrap();
}

async fn whoami(
    cluster: &SecuredCluster,
    credentials: &Credentials,
) -> Result<String, ClientError> {
    let accounts = AccountsClient::new(cluster.caller(credentials));
    Ok(accounts.identify().await?.user)
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_continues_after_a_restart_in_each_step_and_ends_all_but_logins() {
    let mut cluster = SecuredCluster::start(false).await;
    let (old, folder) = (cluster.authority.clone(), cluster.credentials_folder());
    // The files as released builds write them.
    let pem = old.to_pem();
    fs::write(
        folder.join("authority.key"),
        &pem[..pem.find("-----BEGIN CERT").unwrap()],
    )
    .unwrap();
    let admin = cluster.user("ann", "admin").await;
    let ended = [
        (cluster.coordinator_credentials(), "since been rotated"),
        (cluster.node("n1"), "since been rotated"),
        (
            cluster.worker("talk-1", "n1"),
            "If the certificate authority was rotated",
        ),
        (
            cluster.join_token(HostRole::Node, HOUR_S).await,
            "unknown or was revoked",
        ),
    ];
    let mut may_begin = true;
    loop {
        let public = fs::read(folder.join("authority.pem")).unwrap();
        if advance(cluster.caller(&admin), may_begin)
            .await
            .unwrap()
            .step
            .is_empty()
        {
            break;
        }
        if std::mem::take(&mut may_begin) {
            // As after a crash between the two files.
            fs::write(folder.join("authority.pem"), public).unwrap();
        }
        cluster = cluster.restart().await;
    }

    let new = Authority::read(&folder).unwrap();
    let job = "talk-1".to_owned().try_into().unwrap();
    assert_ne!(new.ring_key(&job), old.ring_key(&job));
    assert_eq!(admin.fingerprint(), Some(new.fingerprint()));
    let public = fs::read_to_string(folder.join("authority.pem")).unwrap();
    assert_eq!(public.matches("BEGIN CERTIFICATE").count(), 1);
    assert!(new.to_pem().contains(&public) && !pem.contains(&public));
    for (credentials, hint) in ended {
        assert_contains(whoami(&cluster, &credentials).await.unwrap_err(), hint);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_follows_five_missed_rotations_and_then_distrusts_the_old_key() {
    let cluster = SecuredCluster::start(false).await;
    let stale = SecuredCluster::with_authority(cluster.authority.clone(), false).await;
    let admin = cluster.user("ann", "admin").await;
    let [soon, late] = [
        cluster.user("bo", "viewer").await,
        cluster.user("cy", "viewer").await,
    ];
    for _ in 0..5 {
        rotate(&cluster, &admin, async || ()).await;
    }
    assert_eq!(whoami(&cluster, &soon).await.unwrap(), "bo");
    assert_eq!(soon.fingerprint(), admin.fingerprint());
    assert_contains(whoami(&stale, &soon).await.unwrap_err(), "is not trusted");
    rotate(&cluster, &admin, async || ()).await;
    assert_eq!(whoami(&cluster, &soon).await.unwrap(), "bo");
    assert_contains(
        whoami(&cluster, &late).await.unwrap_err(),
        "ask that cluster's admin for a token",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_closed_at_the_end_and_a_starting_job_carries_on() {
    let cluster = SecuredCluster::start(false).await;
    let admin = cluster.user("ann", "admin").await;
    let old_connection = AccountsClient::new(cluster.caller(&cluster.coordinator_credentials()));
    old_connection.users().await.unwrap();
    let identity = cluster.node_identity("n1", HOUR_S);
    let node = Credentials::default().with_identity(identity.clone());
    let mut first_session = open_agent(&cluster, &node).await.unwrap();
    let job = submit(&cluster, &admin).await;
    let assigned = next_assignment(&mut first_session).await;
    drop(first_session);
    let _agent = Link::<AgentSide>::start(cluster.endpoints(&node), agent_hello(), TIMEOUT);
    let hello = v1::WorkerHello {
        worker: assigned.worker,
        data_address: "127.0.0.1:1".to_owned(),
        ..Default::default()
    };
    let token = Credentials::default().with_token(assigned.token.parse().unwrap());
    let mut worker = Link::<WorkerSide>::start(cluster.endpoints(&token), hello, TIMEOUT);

    let opened = timeout(TIMEOUT, worker.next()).await.unwrap();
    assert!(matches!(opened, LinkEvent::Opened { .. }));
    let describe = async || {
        JobsClient::new(cluster.caller(&admin))
            .describe(&job)
            .await
            .unwrap()
    };
    let state_before = describe().await.state();

    let renew = async || {
        let key = generate_key().unwrap();
        let accounts = AccountsClient::new(cluster.caller(&node));
        let chain = accounts.renew(key.public_key_raw()).await.unwrap().chain;
        identity.renew(&Identity::node(&key, &chain, HOUR_S).unwrap());
    };
    rotate(&cluster, &admin, renew).await;

    assert_contains(
        old_connection.users().await.unwrap_err(),
        "since been rotated",
    );
    assert_eq!(token.fingerprint(), Some(identity.fingerprint()));
    while !matches!(
        timeout(TIMEOUT, worker.next()).await.unwrap(),
        LinkEvent::Opened { .. }
    ) {}
    let job = describe().await;
    assert!(
        job.workers.iter().all(|worker| worker.gone.is_none()),
        "{job:?}"
    );
    assert_eq!(job.state(), state_before);
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_refuses_the_keys_of_a_step_that_it_is_not_at_and_new_peers() {
    let cluster = SecuredCluster::start(false).await;
    let admin = cluster.user("ann", "admin").await;
    advance(cluster.caller(&admin), true).await.unwrap();
    // The first step is complete, and the folder still has its keys.
    let keys = Authority::read(&cluster.credentials_folder()).unwrap();
    let (authority, peer) = (keys.to_pem().to_string(), cluster.coordinator_credentials());
    let refused = v1::accounts_client::AccountsClient::new(cluster.connect(&peer).await)
        .install_authority(v1::InstallAuthorityRequest { authority })
        .await;
    assert_contains(refused.unwrap_err(), "not yet at the same stage");
    let accounts = AccountsClient::new(cluster.caller(&peer));
    assert_contains(
        accounts.reserve_coordinator().await.unwrap_err(),
        "is being rotated",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_is_refused_without_tls_or_with_a_cluster_key() {
    let (_coordinator, endpoints, _folder) = super::start().await;
    let refused = advance(Caller::new(endpoints), true).await.unwrap_err();
    assert_contains(refused, "no certificate authority");
    let cluster = SecuredCluster::start(true).await;
    let refused = advance(cluster.caller(&cluster.user("ann", "admin").await), true).await;
    assert_contains(refused.unwrap_err(), "remove `cluster_key`");
}

#[tokio::test(flavor = "multi_thread")]
async fn first_step_replaces_a_new_key_that_was_lost() {
    let cluster = SecuredCluster::start(false).await;
    let admin = cluster.user("ann", "admin").await;
    let joining = cluster.join_token(HostRole::Coordinator, HOUR_S).await;
    let node = cluster.endpoints(&cluster.node("n1"));
    drop(
        AgentSession::open(&node, agent_hello(), TIMEOUT)
            .await
            .unwrap(),
    );

    advance(cluster.caller(&admin), true).await.unwrap();
    let joined = AccountsClient::new(cluster.caller(&joining))
        .join(&Default::default())
        .await;
    assert_contains(joined.unwrap_err(), "being rotated");
    let folder = cluster.credentials_folder();
    let lost = Authority::read(&folder).unwrap().to_pem();
    cluster.authority.write(&folder).unwrap();
    let cluster = cluster.restart().await;
    let reply = advance(cluster.caller(&admin), false).await.unwrap();
    assert_contains(reply.step, "step 1");
    assert_contains(reply.waits_for.concat(), "node n1 is not connected");
    let keys = Authority::read(&folder).unwrap().to_pem();
    assert_eq!(keys.matches("BEGIN PRIVATE KEY").count(), 2);
    assert!(keys != lost);
}
