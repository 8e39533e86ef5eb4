//! `convoy cluster init`: makes the certificate authority, the first admin and two join tokens.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_access::tls::Authority;
use convoy_access::{Access, ClusterKey, Fingerprint, Token};
use convoy_cli::arguments::ClusterFlags;
use convoy_cli::failure::UsageError;
use convoy_cli::profile;
use convoy_client::{AccountsClient, Caller, Endpoints};
use convoy_common::accounts::{HostRole, Role};
use convoy_common::config::CoordinatorConfig;
use convoy_common::ids::UserName;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings, StartMode};
use convoy_output::{eprint_line, print_line};

use super::{Found, Host, Start, system_key};
use crate::arguments::{InitArguments, JOIN_TOKEN_HOURS};
use crate::commands::block_on;
use crate::commands::users::{add_join_token, add_user, join_line, login_line};

/// Beside the credentials: the `--admin` that a later `cluster init` may repeat.
const FIRST_ADMIN_FILE: &str = "first-admin";

/// What the other hosts and the admin need.
struct FirstTokens {
    admin: Token,
    node: Token,
    coordinator: Token,
}

/// Sets up the first coordinator, or gives one of a cluster with a key its certificate authority.
pub(crate) fn init(arguments: &InitArguments, cluster: &ClusterFlags) -> anyhow::Result<ExitCode> {
    ensure!(
        !cluster.is_given(),
        UsageError("--coordinator, --cluster, --cluster-key and --credentials choose a running cluster: `cluster init` takes --advertise, --name and --config instead".to_owned())
    );
    let mut host = Host::find(HostRole::Coordinator, &arguments.host)?;
    if host.found == Found::Nothing {
        host.config.set("id", 1);
        host.config
            .set("cluster", arguments.name.as_deref().unwrap_or("convoy"));
        host.place_coordinator(&arguments.host, None)?;
    } else {
        check_names(&mut host, arguments)?;
        host.move_coordinator(&arguments.host)?;
    }
    if host.found == Found::Credentials {
        eprint_line(
            "this host is a coordinator already; `convoy cluster token node` prints a line for other hosts",
        );
        return host.run();
    }
    let config: CoordinatorConfig = host.checked()?;
    let key_file = match host.start {
        Start::Systemd => config.cluster_key.as_deref().map(system_key),
        Start::Foreground | Start::ByItsOwner => config.cluster_key.as_deref(),
    };
    let authority = Authority::generate()?;
    authority.write(&host.credentials)?;
    let tokens = block_on(async {
        let file = host.credentials.join(FIRST_ADMIN_FILE);
        convoy_files::replace(&file, |file| write!(file, "{}", admin(arguments)))?;
        match key_file {
            Some(key) => extend_cluster(&config, key, authority.fingerprint(), arguments).await,
            None => {
                let fingerprint = authority.fingerprint();
                let add = async |accounts: &AccountsClient| {
                    first_tokens(accounts, fingerprint, arguments).await
                };
                create_cluster(&config, StartMode::Create, authority, add).await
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

fn admin(arguments: &InitArguments) -> UserName {
    let usual = || UserName::try_from("admin".to_owned()).expect("it is a valid name");
    arguments.admin.clone().unwrap_or_else(usual)
}

/// For a cluster that exists, `--name` and `--admin` can only be repeated.
fn check_names(host: &mut Host, arguments: &InitArguments) -> anyhow::Result<()> {
    let cluster = host.checked::<CoordinatorConfig>()?.cluster;
    if let Some(name) = &arguments.name {
        ensure!(
            *name == cluster || cluster.starts_with(&format!("{name}-recovered-")),
            UsageError(format!(
                "--name {name}: this host coordinates the cluster {cluster}, which can't be renamed; leave the flag out, or make another cluster with --dir"
            ))
        );
    }
    if let (Some(admin), Found::Credentials) = (&arguments.admin, host.found) {
        let hint = format!(
            "--admin {admin} adds no user to a cluster that exists: leave it out, and run `convoy user add {admin} --role admin`"
        );
        match fs::read_to_string(host.credentials.join(FIRST_ADMIN_FILE)) {
            Ok(first) => ensure!(first == admin.as_str(), UsageError(hint)),
            // Older builds kept no record, and their line must still start the coordinator.
            Err(_) => eprint_line(format_args!("warning: {hint} if there is no such user")),
        }
    }
    Ok(())
}

/// The coordinator runs inside this process until the accounts are committed.
pub(crate) async fn create_cluster<T>(
    config: &CoordinatorConfig,
    begin: StartMode,
    authority: Authority,
    add_accounts: impl AsyncFnOnce(&AccountsClient) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let identity = CertificateSettings::from_file(config).identity(authority)?;
    let access = Access::Certified(identity, None);
    let mut settings = CoordinatorSettings::from_file(config, access.clone(), true);
    settings.replica.start_mode = begin;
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
        admin: add_user(
            accounts,
            fingerprint,
            (&admin(arguments), Role::Admin),
            None,
        )
        .await?,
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
    let admin = admin(arguments);
    match profile::save(&login) {
        Ok(saved) => eprint_line(format_args!("you are logged in as {admin}; {saved}")),
        Err(error) => eprint_line(format_args!(
            "warning: you are not logged in here: {error:#}"
        )),
    }
    let flag = match (&arguments.host.config, arguments.host.systemd) {
        (Some(_), _) => " --config FILE",
        (None, true) => " --systemd",
        (None, false) => "",
    };
    print_line(format_args!(
        "On each further coordinator (three in all tolerate the loss of one), within {JOIN_TOKEN_HOURS} hours:\n\n    {}{flag}\n\n\
         On each host that trains, within {JOIN_TOKEN_HOURS} hours:\n\n    {}{flag}\n\n\
         To work as {admin} on another machine, and here once further coordinators have joined (shown only once):\n\n    {}\n",
        join_line(&address, &tokens.coordinator),
        join_line(&address, &tokens.node),
        login_line(&address, &tokens.admin),
    ));
}
