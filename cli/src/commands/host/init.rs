//! `convoy cluster init`: makes the certificate authority, the first admin and two join tokens.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_access::tls::Authority;
use convoy_access::{Access, ClusterKey, Fingerprint, Token};
use convoy_cli::profile;
use convoy_client::{AccountsClient, Caller, Endpoints};
use convoy_common::accounts::{HostRole, Role};
use convoy_common::config::CoordinatorConfig;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings};
use convoy_output::{answer, notice};

use super::{Found, Host, Start, system_key};
use crate::arguments::{InitArguments, JOIN_TOKEN_HOURS};
use crate::commands::block_on;
use crate::commands::users::{add_join_token, add_user, join_line, login_line};

/// What the other hosts and the admin need.
struct FirstTokens {
    admin: Token,
    node: Token,
    coordinator: Token,
}

/// Sets up the first coordinator, or gives one of a cluster with a key its certificate authority.
pub(crate) fn init(arguments: &InitArguments) -> anyhow::Result<ExitCode> {
    let mut host = Host::find(HostRole::Coordinator, &arguments.host)?;
    if host.found == Found::Credentials {
        notice(
            "this host is a coordinator already; `convoy cluster token node` prints a line for other hosts",
        );
        return host.run();
    }
    if host.found == Found::Nothing {
        host.config.set("id", 1);
        host.config.set("cluster", &arguments.name);
        host.place_coordinator(&arguments.host, None)?;
    }
    let config: CoordinatorConfig = host.checked()?;
    let key_file = match host.start {
        Start::Systemd => config.cluster_key.as_deref().map(system_key),
        Start::Foreground | Start::ByItsOwner => config.cluster_key.as_deref(),
    };
    let authority = Authority::generate()?;
    authority.write(&host.credentials)?;
    let tokens = block_on(async {
        match key_file {
            Some(key) => extend_cluster(&config, key, authority.fingerprint(), arguments).await,
            None => {
                let fingerprint = authority.fingerprint();
                let add = async |accounts: &AccountsClient| {
                    first_tokens(accounts, fingerprint, arguments).await
                };
                create_cluster(&config, authority, add).await
            }
        }
    });
    let tokens = tokens
        .and_then(|tokens| host.config.save().map(|()| tokens))
        .inspect_err(|_| {
            // Both were empty or missing before; what stays is reported by the next try.
            let _ = fs::remove_dir_all(&host.credentials);
            if host.found == Found::Nothing {
                let _ = fs::remove_dir_all(&host.state);
            }
        })?;
    show(&config, key_file, &tokens, arguments);
    host.run()
}

/// The coordinator runs inside this process until the accounts are committed.
pub(crate) async fn create_cluster<T>(
    config: &CoordinatorConfig,
    authority: Authority,
    add_accounts: impl AsyncFnOnce(&AccountsClient) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let identity = CertificateSettings::from_file(config).identity(authority)?;
    let access = Access::Certified(identity, None);
    let mut settings = CoordinatorSettings::from_file(config, access.clone(), true);
    settings.listen = ([127, 0, 0, 1], 0).into();
    let coordinator = Coordinator::start(settings).await?;
    let endpoints = Endpoints::from(convoy_client::CoordinatorAddress::from(
        coordinator.address(),
    ));
    let accounts = AccountsClient::new(Caller::new(
        endpoints.with_credentials(access.credentials()),
    ));
    let tokens = add_accounts(&accounts).await;
    coordinator.shutdown().await;
    tokens
}

/// Only hashes cross the network, which is not encrypted yet.
async fn extend_cluster(
    config: &CoordinatorConfig,
    key: &Path,
    fingerprint: Fingerprint,
    arguments: &InitArguments,
) -> anyhow::Result<FirstTokens> {
    let peers = config.peers.iter().map(|peer| peer.address.clone());
    let endpoints = Endpoints::new([config.advertised(config.listen)].into_iter().chain(peers))?;
    let accounts = AccountsClient::new(Caller::new(
        endpoints.with_key(Some(ClusterKey::read(key)?)),
    ));
    let users = accounts
        .users()
        .await
        .context("the cluster must run, with this version on all coordinators")?;
    ensure!(
        users.iter().all(|user| user.is_revoked),
        "the cluster has a certificate authority already: run `convoy join` here, with a token from `convoy cluster token coordinator`"
    );
    first_tokens(&accounts, fingerprint, arguments).await
}

/// The admin comes last: once there is one, the cluster counts as set up.
async fn first_tokens(
    accounts: &AccountsClient,
    fingerprint: Fingerprint,
    arguments: &InitArguments,
) -> anyhow::Result<FirstTokens> {
    Ok(FirstTokens {
        node: add_join_token(accounts, fingerprint, HostRole::Node, JOIN_TOKEN_HOURS).await?,
        coordinator: add_join_token(
            accounts,
            fingerprint,
            HostRole::Coordinator,
            JOIN_TOKEN_HOURS,
        )
        .await?,
        admin: add_user(accounts, fingerprint, (&arguments.admin, Role::Admin), None).await?,
    })
}

fn show(
    config: &CoordinatorConfig,
    key_file: Option<&Path>,
    tokens: &FirstTokens,
    arguments: &InitArguments,
) {
    let address = config.advertised(config.listen);
    let peers = config
        .peers
        .iter()
        .map(|peer| peer.address.clone())
        .filter(|peer| *peer != address);
    let login = profile::Login {
        name: &config.cluster,
        coordinators: [address.clone()].into_iter().chain(peers).collect(),
        token: &tokens.admin,
        cluster_key: key_file,
    };
    let admin = &arguments.admin;
    match profile::save(&login) {
        Ok(saved) => notice(format_args!("you are logged in as {admin}; {saved}")),
        Err(error) => notice(format_args!(
            "warning: you are not logged in here: {error:#}"
        )),
    }
    let flag = match (&arguments.host.config, arguments.host.systemd) {
        (Some(_), _) => " --config FILE",
        (None, true) => " --systemd",
        (None, false) => "",
    };
    answer(format_args!(
        "On each further coordinator (three in all tolerate the loss of one), within {JOIN_TOKEN_HOURS} hours:\n\n    {}{flag}\n\n\
         On each host that trains, within {JOIN_TOKEN_HOURS} hours:\n\n    {}{flag}\n\n\
         To work as {admin} on another machine, and here once further coordinators have joined (shown only once):\n\n    {}\n",
        join_line(&address, &tokens.coordinator),
        join_line(&address, &tokens.node),
        login_line(&address, &tokens.admin),
    ));
}
