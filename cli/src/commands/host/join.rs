//! `convoy join`: exchanges a token for the credentials of a node or a coordinator.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_access::tls::{Authority, Credentials, Identity, generate_key};
use convoy_access::{Token, TokenKind};
use convoy_cli::coordinators::add_coordinator;
use convoy_cli::failure::UsageError;
use convoy_cli::host::host_name;
use convoy_client::{
    AccountsClient, Caller, ClientError, CoordinatorAddress, CoordinatorsClient, Endpoints,
};
use convoy_common::accounts::HostRole;
use convoy_common::config::{AgentConfig, CoordinatorConfig};
use convoy_common::limits::{MAX_COORDINATORS, MAX_SLOTS};
use convoy_coordinator::CertificateSettings;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::join_reply::Credentials as IssuedCredentials;
use convoy_status::Standing;
use tokio::time::timeout;

use super::network::own_address;
use super::{ExistingSetup, Host, SYSTEM_LOGS, ServiceStart, is_empty, path_str};
use crate::arguments::JoinArguments;
use crate::commands::block_on;
use crate::commands::login::read_token;

/// A restarting coordinator must not wait for a leader, whose election may need its vote.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

const WRONG_ROLE_MESSAGE: &str = "the coordinator sent the credentials of another role";

/// Sets this host up in the token's role and starts it. A rerun applies any changed flags.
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

/// Rejects flags that belong to the other role.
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
        .find(|(_, owner, is_set)| *is_set && *owner != role)
    {
        Some((flag, owner, _)) => Err(UsageError(format!(
            "{flag} is for a {owner}, and this token makes a {role}: leave the flag out, or use the line of `convoy cluster token {owner}`"
        ))),
        None => Ok(()),
    }
}

async fn exchange_token(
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

fn coordinator_addresses(reply: &v1::JoinReply) -> BTreeMap<u64, CoordinatorAddress> {
    let parsed = reply
        .coordinators
        .iter()
        .filter_map(|(id, address)| Some((*id, address.parse().ok()?)));
    // Leave one entry free for the address that the caller adds.
    parsed.rev().take(MAX_COORDINATORS - 1).collect()
}

async fn join_node(host: &mut Host, arguments: &JoinArguments, token: Token) -> anyhow::Result<()> {
    let configured_name = host.config.text("node_id");
    let name = arguments
        .name
        .as_ref()
        .map(ToString::to_string)
        .or(configured_name.clone())
        .unwrap_or_else(host_name);
    let key = generate_key()?;
    let request = v1::JoinRequest {
        node_id: name.clone(),
        public_key: key.public_key_raw().to_vec(),
    };
    let is_member =
        configured_name.as_ref() == Some(&name) && Identity::read_node(&host.credentials).is_ok();
    let reply = match exchange_token(arguments, token, &request).await {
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
    if let Some(reply) = reply
        .as_ref()
        .filter(|_| host.existing == ExistingSetup::Nothing)
    {
        configure_new_node(
            host,
            arguments,
            &Vec::from_iter(coordinator_addresses(reply).into_values()),
        )?;
    }
    apply_flags(host, arguments)?;
    store_join_address(host, &arguments.address, reply.as_ref())?;
    if let Some(reply) = reply {
        let Some(IssuedCredentials::Node(signed)) = reply.credentials else {
            bail!(WRONG_ROLE_MESSAGE)
        };
        match Identity::write_node(&host.credentials, &key, &signed.chain, signed.lifetime_s) {
            Ok(_) => eprint_line(format_args!(
                "this host is node {name} of cluster {}",
                reply.cluster
            )),
            // A node with a full or read-only disk must still start, to serve its checkpoints.
            Err(_) if is_member => eprint_line(format_args!(
                "node {name} keeps the certificate that it has, as {} can't be written to",
                host.credentials.display()
            )),
            Err(error) => return Err(error.into()),
        }
    }
    host.config.save()
}

fn store_join_address(
    host: &mut Host,
    join_address: &CoordinatorAddress,
    reply: Option<&v1::JoinReply>,
) -> anyhow::Result<()> {
    let configured = host.validated_config::<AgentConfig>()?.coordinators;
    if !configured.contains(join_address) {
        // Without a reply the new address may be wrong, so keep the configured ones.
        let others = reply.map_or(configured, |reply| {
            coordinator_addresses(reply).into_values().collect()
        });
        set_coordinators(host, join_address, &others);
        eprint_line(format_args!(
            "added {} to `coordinators` in {}",
            join_address,
            host.config.file().display()
        ));
    }
    Ok(())
}

fn set_coordinators(
    host: &mut Host,
    join_address: &CoordinatorAddress,
    others: &[CoordinatorAddress],
) {
    let others = others.iter().filter(|other| *other != join_address);
    let addresses = others.take(MAX_COORDINATORS - 1).chain([join_address]);
    host.config
        .set_list("coordinators", addresses.map(ToString::to_string));
}

fn configure_new_node(
    host: &mut Host,
    arguments: &JoinArguments,
    coordinators: &[CoordinatorAddress],
) -> anyhow::Result<()> {
    let first = coordinators.first().unwrap_or(&arguments.address);
    let local_address = own_address(&arguments.host, Some(first))?;
    set_coordinators(host, &arguments.address, coordinators);
    host.config.set("listen", local_address.to_string());
    host.config.set("work_dir", path_str(&host.state_dir)?);
    if host.start_mode == ServiceStart::Systemd {
        host.config.set("log_dir", SYSTEM_LOGS);
    }
    let gpus = nvml_wrapper::Nvml::init().and_then(|nvml| nvml.device_count());
    if gpus.is_ok_and(|count| count > 0) {
        host.config.set("gpus", true);
    }
    Ok(())
}

/// Applies the command-line flags, overriding any existing configuration.
fn apply_flags(host: &mut Host, arguments: &JoinArguments) -> anyhow::Result<()> {
    if let Some(address) = arguments.host.advertise {
        let address = address.to_string();
        // Behind NAT, the advertised address differs from the listen address.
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
            false => Ok(path_str(&std::path::absolute(folder)?)?.to_owned()),
        };
        let folders: anyhow::Result<Vec<String>> =
            arguments.member_folders.iter().map(absolute).collect();
        host.config.set_list("member_folders", folders?);
    }
    Ok(())
}

async fn join_coordinator(
    host: &mut Host,
    arguments: &JoinArguments,
    token: Token,
) -> anyhow::Result<()> {
    let is_new = host.existing == ExistingSetup::Nothing;
    let local_address = is_new
        .then(|| host.configure_new_coordinator(&arguments.host, Some(&arguments.address)))
        .transpose()?;
    if !is_new {
        host.move_coordinator(&arguments.host)?;
    }
    if host.existing != ExistingSetup::Credentials || Authority::read(&host.credentials).is_err() {
        let reply = exchange_token(arguments, token, &v1::JoinRequest::default()).await?;
        let Some(IssuedCredentials::Authority(pem)) = &reply.credentials else {
            bail!(WRONG_ROLE_MESSAGE)
        };
        let authority =
            Authority::from_pem(pem).context("the authority that was sent is malformed")?;
        if let Some(local_address) = local_address {
            let id = AccountsClient::new(coordinator_caller(arguments, authority.clone())?)
                .reserve_coordinator()
                .await?;
            let mut peers = coordinator_addresses(&reply);
            peers.retain(|_, address| *address != local_address);
            peers.insert(id, local_address);
            host.config.set("id", i64::try_from(id)?);
            host.config.set("cluster", &reply.cluster);
            host.config.set("join", true);
            host.config.set_peers(&peers)?;
        }
        host.validated_config::<CoordinatorConfig>()?;
        authority.write(&host.credentials)?;
        host.config.save()?;
    }
    let config: CoordinatorConfig = host.validated_config()?;
    if host.existing == ExistingSetup::Credentials {
        check_membership(host, &config, arguments).await?;
        update_peer(host, &config, arguments).await?;
    }
    if config.join && is_empty(&config.data_dir) {
        add_self(
            &config,
            coordinator_caller(arguments, Authority::read(&host.credentials)?)?,
        )
        .await?;
    }
    eprint_line(format_args!(
        "this host is coordinator {} of cluster {}",
        config.id, config.cluster
    ));
    Ok(())
}

/// Saves the address from the command line if a coordinator has moved there. An alias of a
/// coordinator's address is not saved.
async fn update_peer(
    host: &mut Host,
    config: &CoordinatorConfig,
    arguments: &JoinArguments,
) -> anyhow::Result<()> {
    let join_address = &arguments.address;
    if config
        .peers
        .iter()
        .any(|peer| peer.address == *join_address)
    {
        return Ok(());
    }
    let caller = coordinator_caller(arguments, Authority::read(&host.credentials)?)?;
    let coordinators = CoordinatorsClient::new(caller);
    let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, coordinators.local_status()).await else {
        eprint_line(format_args!(
            "warning: no coordinator of this cluster answers at {join_address}, so it is not stored: if one has moved there, start it and run this again"
        ));
        return Ok(());
    };
    let members = convoy_status::Cluster::from(status).coordinators;
    if let Some(moved) = members
        .iter()
        .find(|coordinator| coordinator.address == join_address.to_string())
    {
        host.save_address(config, moved.id, join_address)?;
        eprint_line(format_args!(
            "coordinator {} is at {join_address}",
            moved.id
        ));
    }
    Ok(())
}

/// Fails if this coordinator can't rejoin under its id. Passes if the cluster has no leader.
async fn check_membership(
    host: &Host,
    config: &CoordinatorConfig,
    arguments: &JoinArguments,
) -> anyhow::Result<()> {
    let caller = coordinator_caller(arguments, Authority::read(&host.credentials)?)?;
    let coordinators = CoordinatorsClient::new(caller);
    let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, coordinators.status()).await else {
        return Ok(());
    };
    let (id, cluster) = (config.id, convoy_status::Cluster::from(status));
    let member = cluster
        .coordinators
        .iter()
        .find(|coordinator| coordinator.id == id);
    let problem = match (member, is_empty(&config.data_dir)) {
        (None, false) => "was removed from its cluster:".to_owned(),
        (Some(member), true) if member.standing != Standing::Learner => {
            format!("has lost its data: run `convoy cluster remove {id}`,")
        }
        (None, true) | (Some(_), _) => return Ok(()),
    };
    bail!(
        "coordinator {id} {problem} delete {} and {}, and join with a new token to get a new id",
        host.config.file().display(),
        config.data_dir.display()
    )
}

fn coordinator_caller(arguments: &JoinArguments, authority: Authority) -> anyhow::Result<Caller> {
    let credentials =
        Credentials::default().with_identity(CertificateSettings::default().identity(authority)?);
    Ok(Caller::new(
        Endpoints::from(arguments.address.clone()).with_credentials(credentials),
    ))
}

async fn add_self(config: &CoordinatorConfig, caller: Caller) -> anyhow::Result<()> {
    let address = config.advertised(config.listen);
    let result = add_coordinator(&CoordinatorsClient::new(caller), config.id, &address).await;
    result.context("this coordinator was not added; the same command tries again")
}
