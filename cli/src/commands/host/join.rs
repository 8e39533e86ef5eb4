//! `convoy join`: exchanges a token for the credentials of a node or a coordinator.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_access::tls::{Authority, Credentials, Identity, generate_key};
use convoy_access::{Token, TokenKind};
use convoy_cli::failure::UsageError;
use convoy_client::{
    AccountsClient, Caller, ClientError, CoordinatorAddress, CoordinatorsClient, Endpoints,
};
use convoy_common::accounts::HostRole;
use convoy_common::config::{AgentConfig, CoordinatorConfig};
use convoy_common::limits::{MAX_COORDINATORS, MAX_SLOTS};
use convoy_coordinator::CertificateSettings;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::join_reply::Credentials as Issued;
use convoy_status::Standing;
use tokio::time::timeout;

use super::network::own_address;
use super::{Found, Host, SYSTEM_LOGS, Start, is_empty, text};
use crate::arguments::JoinArguments;
use crate::commands::block_on;
use crate::commands::login::read_token;

/// Coordinators are added one at a time, and several hosts may join at once.
const MAX_ADD_TRIES: u32 = 40;
const ADD_RETRY_PERIOD: Duration = Duration::from_millis(250);

/// A coordinator that starts again must not wait for a leader that needs its vote.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const OTHER_ROLE: &str = "the coordinator sent the credentials of another role";

/// Makes this host what its token says, and starts it. Run again, it applies what has changed.
pub(crate) fn join(arguments: &JoinArguments) -> anyhow::Result<ExitCode> {
    let token = read_token(arguments.token.as_deref())?;
    let TokenKind::Join(role) = token.kind() else {
        bail!(UsageError("this is a user's token, for `convoy login`: `convoy cluster token node` prints one for a host".to_owned()));
    };
    check_flags(arguments, role)?;
    let mut host = Host::find(role, &arguments.host)?;
    host.check_cluster(token.fingerprint())?;
    block_on(async {
        match role {
            HostRole::Node => join_node(&mut host, arguments, token).await,
            HostRole::Coordinator => join_coordinator(&mut host, arguments, token).await,
        }
    })?;
    host.run()
}

/// Refuses the flags of the other role.
fn check_flags(arguments: &JoinArguments, role: HostRole) -> Result<(), UsageError> {
    let has_folders = !arguments.member_folders.is_empty();
    let flags = [
        (
            "--listen",
            HostRole::Coordinator,
            arguments.host.listen.is_some(),
        ),
        ("--name", HostRole::Node, arguments.name.is_some()),
        ("--slots", HostRole::Node, arguments.slots.is_some()),
        ("--no-gpus", HostRole::Node, arguments.no_gpus),
        ("--member-folder", HostRole::Node, has_folders),
    ];
    match flags
        .iter()
        .find(|(_, owner, is_typed)| *is_typed && *owner != role)
    {
        Some((flag, owner, _)) => Err(UsageError(format!(
            "{flag} is for a {owner}, and this token makes a {role}: leave the flag out, or use the line of `convoy cluster token {owner}`"
        ))),
        None => Ok(()),
    }
}

async fn exchange(
    arguments: &JoinArguments,
    token: Token,
    request: &v1::JoinRequest,
) -> Result<v1::JoinReply, ClientError> {
    let endpoints = Endpoints::from(arguments.address.clone()).with_fail_fast();
    let endpoints = endpoints.with_credentials(Credentials::default().with_token(token));
    AccountsClient::new(Caller::new(endpoints))
        .join(request)
        .await
}

fn members(reply: &v1::JoinReply) -> BTreeMap<u64, CoordinatorAddress> {
    let parsed = reply
        .coordinators
        .iter()
        .filter_map(|(id, address)| Some((*id, address.parse().ok()?)));
    // One more must fit into a configuration.
    parsed.rev().take(MAX_COORDINATORS - 1).collect()
}

async fn join_node(host: &mut Host, arguments: &JoinArguments, token: Token) -> anyhow::Result<()> {
    let named = host.config.text("node_id");
    let name = arguments
        .name
        .as_ref()
        .map(ToString::to_string)
        .or(named.clone())
        .unwrap_or_else(host_name);
    let key = generate_key()?;
    let request = v1::JoinRequest {
        node_id: name.clone(),
        public_key: key.public_key_raw().to_vec(),
    };
    let is_member = named.as_ref() == Some(&name) && Identity::read_node(&host.credentials).is_ok();
    let reply = match exchange(arguments, token, &request).await {
        Ok(reply) => Some(reply),
        Err(error) if is_member => {
            eprint_line(format_args!(
                "node {name} keeps the certificate that it has: {error}"
            ));
            None
        }
        Err(error) => return Err(error.into()),
    };
    host.config.set("node_id", &name);
    if let Some(reply) = reply.as_ref().filter(|_| host.found == Found::Nothing) {
        place_node(
            host,
            arguments,
            &Vec::from_iter(members(reply).into_values()),
        )?;
    }
    apply_flags(host, arguments)?;
    store_typed_address(host, &arguments.address, reply.as_ref())?;
    if let Some(reply) = reply {
        let Some(Issued::Node(signed)) = reply.credentials else {
            bail!(OTHER_ROLE)
        };
        match Identity::write_node(&host.credentials, &key, &signed.chain, signed.lifetime_s) {
            Ok(_) => eprint_line(format_args!(
                "this host is node {name} of cluster {}",
                reply.cluster
            )),
            // On a full or read-only disk it must still start, to serve its checkpoints.
            Err(_) if is_member => eprint_line(format_args!(
                "node {name} keeps the certificate that it has, as {} can't be written to",
                host.credentials.display()
            )),
            Err(error) => return Err(error.into()),
        }
    }
    host.config.save()
}

fn store_typed_address(
    host: &mut Host,
    typed: &CoordinatorAddress,
    reply: Option<&v1::JoinReply>,
) -> anyhow::Result<()> {
    let known = host.checked::<AgentConfig>()?.coordinators;
    if !known.contains(typed) {
        // Without an answer the typed address may be wrong, so the others stay.
        let others = reply.map_or(known, |reply| members(reply).into_values().collect());
        set_coordinators(host, typed, &others);
        eprint_line(format_args!(
            "added {} to `coordinators` in {}",
            typed,
            host.config.file().display()
        ));
    }
    Ok(())
}

fn set_coordinators(host: &mut Host, typed: &CoordinatorAddress, others: &[CoordinatorAddress]) {
    let others = others.iter().filter(|other| *other != typed);
    let all = others.take(MAX_COORDINATORS - 1).chain([typed]);
    host.config
        .set_list("coordinators", all.map(ToString::to_string));
}

/// The defaults of a new node.
fn place_node(
    host: &mut Host,
    arguments: &JoinArguments,
    coordinators: &[CoordinatorAddress],
) -> anyhow::Result<()> {
    let first = coordinators.first().unwrap_or(&arguments.address);
    let own = own_address(&arguments.host, Some(first))?;
    set_coordinators(host, &arguments.address, coordinators);
    host.config.set("listen", own.to_string());
    host.config.set("work_dir", text(&host.state)?);
    if host.start == Start::Systemd {
        host.config.set("log_dir", SYSTEM_LOGS);
    }
    let gpus = nvml_wrapper::Nvml::init().and_then(|nvml| nvml.device_count());
    if gpus.is_ok_and(|count| count > 0) {
        host.config.set("gpus", true);
    }
    Ok(())
}

/// What is typed counts also for a node that was set up before.
fn apply_flags(host: &mut Host, arguments: &JoinArguments) -> anyhow::Result<()> {
    if let Some(address) = arguments.host.advertise {
        let address = address.to_string();
        // Behind NAT it is not the address that the node listens on.
        let is_set = |key| host.config.text(key).as_ref() == Some(&address);
        if !is_set("advertised_address") && !is_set("listen") {
            host.config.remove("advertised_address");
            host.config.remove("interface");
            host.config.set("listen", address);
        }
    }
    if arguments.no_gpus {
        host.config.remove("gpus");
    }
    if let Some(slots) = arguments.slots {
        host.config.set("slots", i64::from(slots));
    } else if !host.config.has("gpus") {
        let cpus = std::thread::available_parallelism()
            .map_or(1, |cpus| cpus.get().min(MAX_SLOTS as usize));
        host.config.set_default("slots", i64::try_from(cpus)?);
    }
    if !arguments.member_folders.is_empty() {
        let absolute = |folder: &String| match folder.contains("://") {
            true => Ok(folder.clone()),
            false => Ok(text(&std::path::absolute(folder)?)?.to_owned()),
        };
        let folders: anyhow::Result<Vec<String>> =
            arguments.member_folders.iter().map(absolute).collect();
        host.config.set_list("member_folders", folders?);
    }
    Ok(())
}

/// Without its domain.
pub(crate) fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

async fn join_coordinator(
    host: &mut Host,
    arguments: &JoinArguments,
    token: Token,
) -> anyhow::Result<()> {
    let is_new = host.found == Found::Nothing;
    let own = is_new
        .then(|| host.place_coordinator(&arguments.host, Some(&arguments.address)))
        .transpose()?;
    if !is_new {
        host.move_coordinator(&arguments.host)?;
    }
    if host.found != Found::Credentials || Authority::read(&host.credentials).is_err() {
        let reply = exchange(arguments, token, &v1::JoinRequest::default()).await?;
        let Some(Issued::Authority(pem)) = &reply.credentials else {
            bail!(OTHER_ROLE)
        };
        let authority =
            Authority::from_pem(pem).context("the authority that was sent is malformed")?;
        if let Some(own) = own {
            let id = AccountsClient::new(as_coordinator(arguments, authority.clone())?)
                .reserve_coordinator()
                .await?;
            let mut peers = members(&reply);
            peers.retain(|_, address| *address != own);
            peers.insert(id, own);
            host.config.set("id", i64::try_from(id)?);
            host.config.set("cluster", &reply.cluster);
            host.config.set("join", true);
            host.config.set_peers(&peers)?;
        }
        host.checked::<CoordinatorConfig>()?;
        authority.write(&host.credentials)?;
        host.config.save()?;
    }
    let config: CoordinatorConfig = host.checked()?;
    if host.found == Found::Credentials {
        check_membership(host, &config, arguments).await?;
        update_peer(host, &config, arguments).await?;
    }
    if config.join && is_empty(&config.data_dir) {
        add(
            &config,
            as_coordinator(arguments, Authority::read(&host.credentials)?)?,
        )
        .await?;
    }
    eprint_line(format_args!(
        "this host is coordinator {} of cluster {}",
        config.id, config.cluster
    ));
    Ok(())
}

/// Stores the typed address if a coordinator has moved there. It may also be another name of one.
async fn update_peer(
    host: &mut Host,
    config: &CoordinatorConfig,
    arguments: &JoinArguments,
) -> anyhow::Result<()> {
    let typed = &arguments.address;
    if config.peers.iter().any(|peer| peer.address == *typed) {
        return Ok(());
    }
    let caller = as_coordinator(arguments, Authority::read(&host.credentials)?)?;
    let coordinators = CoordinatorsClient::new(caller);
    let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, coordinators.local_status()).await else {
        eprint_line(format_args!(
            "warning: no coordinator of this cluster answers at {typed}, so it is not stored: if one has moved there, start it and run this again"
        ));
        return Ok(());
    };
    let all = convoy_status::Cluster::from(status).coordinators;
    if let Some(moved) = all.iter().find(|one| one.address == typed.to_string()) {
        host.save_address(config, moved.id, typed)?;
        eprint_line(format_args!("coordinator {} is at {typed}", moved.id));
    }
    Ok(())
}

/// Fails for a coordinator that can't return under its id. Passes while the cluster has no leader.
async fn check_membership(
    host: &Host,
    config: &CoordinatorConfig,
    arguments: &JoinArguments,
) -> anyhow::Result<()> {
    let caller = as_coordinator(arguments, Authority::read(&host.credentials)?)?;
    let coordinators = CoordinatorsClient::new(caller);
    let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, coordinators.status()).await else {
        return Ok(());
    };
    let (id, cluster) = (config.id, convoy_status::Cluster::from(status));
    let own = cluster.coordinators.iter().find(|one| one.id == id);
    let what = match (own, is_empty(&config.data_dir)) {
        (None, false) => "was removed from its cluster:".to_owned(),
        (Some(own), true) if own.standing != Standing::Learner => {
            format!("has lost its data: run `convoy cluster remove {id}`,")
        }
        (None, true) | (Some(_), _) => return Ok(()),
    };
    bail!(
        "coordinator {id} {what} delete {} and {}, and join with a new token to get a new id",
        host.config.file().display(),
        config.data_dir.display()
    )
}

fn as_coordinator(arguments: &JoinArguments, authority: Authority) -> anyhow::Result<Caller> {
    let credentials =
        Credentials::default().with_identity(CertificateSettings::default().identity(authority)?);
    Ok(Caller::new(
        Endpoints::from(arguments.address.clone()).with_credentials(credentials),
    ))
}

async fn add(config: &CoordinatorConfig, caller: Caller) -> anyhow::Result<()> {
    let address = config.advertised(config.listen);
    let added = add_coordinator(&CoordinatorsClient::new(caller), config.id, &address).await;
    added.context("this coordinator was not added; the same command tries again")
}

/// It votes once it has started and caught up.
pub(crate) async fn add_coordinator(
    coordinators: &CoordinatorsClient,
    id: u64,
    address: &CoordinatorAddress,
) -> Result<(), ClientError> {
    let mut tries = 1;
    loop {
        match coordinators.add(id, address).await {
            Err(ClientError::Rejected { .. }) if tries < MAX_ADD_TRIES => tries += 1,
            added => return added,
        }
        tokio::time::sleep(ADD_RETRY_PERIOD).await;
    }
}
