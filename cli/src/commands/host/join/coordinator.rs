//! `convoy join` with a coordinator's token: gets the certificate authority and an id, and adds
//! this host to the cluster's coordinators.

use std::time::Duration;

use anyhow::{Context, bail};
use convoy_access::Token;
use convoy_access::tls::{Authority, Credentials};
use convoy_cli::coordinators::add_coordinator;
use convoy_cli::failure::emit;
use convoy_client::{AccountsClient, Caller, CoordinatorsClient, Endpoints};
use convoy_common::config::CoordinatorConfig;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_coordinator::CertificateSettings;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_proto::v1::join_reply::Credentials as IssuedCredentials;
use convoy_status::Standing;
use tokio::time::timeout;

use super::{WRONG_ROLE_MESSAGE, coordinator_addresses, exchange_token};
use crate::arguments::JoinArguments;
use crate::commands::host::{ExistingSetup, Host, is_empty};

/// The timeout of status queries. It is short because a restarting coordinator must not wait for a
/// leader, whose election may need its vote.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Joins this host as a coordinator. Completed steps are skipped, so the same command also
/// continues an interrupted join or restarts the coordinator.
pub(super) async fn join(
    host: &mut Host,
    arguments: &JoinArguments,
    token: Token,
) -> anyhow::Result<()> {
    let is_new = host.existing == ExistingSetup::Nothing;
    let local_address = if is_new {
        Some(host.configure_new_coordinator(&arguments.host, Some(&arguments.address))?)
    } else {
        host.move_coordinator(&arguments.host)?;
        None
    };
    let needs_authority =
        host.existing != ExistingSetup::Credentials || Authority::read(&host.credentials).is_err();
    if needs_authority {
        let reply = exchange_token(arguments, token, &v1::JoinRequest::default()).await?;
        let Some(IssuedCredentials::Authority(pem)) = &reply.credentials else {
            bail!(WRONG_ROLE_MESSAGE)
        };
        let authority = Authority::from_pem(pem)
            .context("the coordinator sent a malformed certificate authority")?;
        // Only a new coordinator has a `local_address`. It also needs an id and its list of peers.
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
        // Check the configuration before anything is written.
        host.validated_config::<CoordinatorConfig>()?;
        authority.write(&host.credentials)?;
        host.config.save()?;
    }
    let config: CoordinatorConfig = host.validated_config()?;
    if host.existing == ExistingSetup::Credentials {
        check_membership(host, &config, arguments).await?;
        update_peer(host, &config, arguments).await?;
    }
    // Without data the coordinator has never run, so it may not have been added yet.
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

/// If a coordinator has moved to the address on the command line, saves that as its new address. An
/// address that is only an alias for a coordinator is not saved.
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
        emit(
            &Diagnostic::warning(
                Code::NO_CLUSTER,
                format!(
                    "no coordinator of this cluster responds at {join_address}, so the address was \
                     not saved"
                ),
            )
            .hint("if a coordinator has moved there, start it and rerun this command"),
        );
        return Ok(());
    };
    let members = convoy_status::Cluster::from(status).coordinators;
    if let Some(moved) = members
        .iter()
        .find(|coordinator| coordinator.address == join_address.to_string())
    {
        host.save_address(config, moved.id, join_address)?;
        eprint_line(format_args!(
            "saved {join_address} as the address of coordinator {}",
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
        // Not added yet, still catching up as a learner, or a member with its data.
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
    result.context("this coordinator was not added; rerun the command to try again")
}
