//! `convoy join` with a node token: exchanges the token for a certificate, and writes the
//! configuration of the agent, which is the service that runs workers on this host.

use anyhow::bail;
use convoy_access::Token;
use convoy_access::tls::{Identity, generate_key};
use convoy_cli::host::host_name;
use convoy_client::CoordinatorAddress;
use convoy_common::config::AgentConfig;
use convoy_common::limits::{MAX_COORDINATORS, MAX_SLOTS};
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::join_reply::Credentials as IssuedCredentials;

use super::{WRONG_ROLE_MESSAGE, coordinator_addresses, exchange_token};
use crate::arguments::JoinArguments;
use crate::commands::host::network::own_address;
use crate::commands::host::{ExistingSetup, Host, SYSTEM_LOGS, ServiceStart, path_str};

/// Requests a certificate for a new key, and saves both with the agent's configuration.
pub(super) async fn join(
    host: &mut Host,
    arguments: &JoinArguments,
    token: Token,
) -> anyhow::Result<()> {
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
    // A node that has joined before can start even if its token has expired or the cluster is down.
    let has_certificate =
        configured_name.as_ref() == Some(&name) && Identity::read_node(&host.credentials).is_ok();
    let reply = match exchange_token(arguments, token, &request).await {
        Ok(reply) => Some(reply),
        Err(error) if has_certificate => {
            eprint_line(format_args!(
                "node {name} keeps its current certificate, because the request for a new one \
                 failed: {error}"
            ));
            None
        }
        Err(error) => return Err(error.into()),
    };
    host.config.set("node_id", &name);
    if host.existing == ExistingSetup::Nothing
        && let Some(reply) = &reply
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
            Err(_) if has_certificate => eprint_line(format_args!(
                "node {name} keeps its current certificate, as {} can't be written to",
                host.credentials.display()
            )),
            Err(error) => return Err(error.into()),
        }
    }
    host.config.save()
}

/// Adds the address from the command line to the agent's `coordinators`, if it is missing.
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

/// Sets `coordinators` to `others` followed by `join_address`, which is kept even if the list must
/// be truncated.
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

/// Writes the initial settings of a host that has no agent configuration yet.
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
    if arguments.ephemeral {
        host.config.set("ephemeral", true);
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
