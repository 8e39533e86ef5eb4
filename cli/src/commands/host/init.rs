//! `convoy cluster init`: creates the certificate authority, the first admin and two join tokens.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_access::tls::Authority;
use convoy_access::{Access, ClusterKey, Fingerprint, Token};
use convoy_cli::arguments::ClusterFlags;
use convoy_cli::failure::{UsageError, emit, error_text};
use convoy_cli::profile;
use convoy_client::{AccountsClient, Caller, CoordinatorAddress, Endpoints};
use convoy_common::accounts::{HostRole, Role};
use convoy_common::config::CoordinatorConfig;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::UserName;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings, StartMode};
use convoy_output::{eprint_line, print_line};

use super::{ExistingSetup, Host, ServiceStart, system_key};
use crate::arguments::{InitArguments, JOIN_TOKEN_HOURS};
use crate::commands::block_on;
use crate::commands::users::{add_join_token, add_user, join_line, login_line};

/// A file in the credentials folder that records `--admin`, so that a rerun can check it.
const FIRST_ADMIN_FILE: &str = "first-admin";

/// The admin's login token and the join tokens for other hosts.
struct InitialTokens {
    admin: Token,
    node: Token,
    coordinator: Token,
}

/// Sets up the first coordinator, or adds a certificate authority to a shared-key cluster.
pub(crate) fn init(arguments: &InitArguments, cluster: &ClusterFlags) -> anyhow::Result<ExitCode> {
    ensure!(
        !cluster.is_given(),
        UsageError::new("--coordinator, --cluster, --cluster-key and --credentials only apply to an existing cluster: with `cluster init`, use --advertise, --name and --config instead".to_owned())
    );
    let mut host = Host::find(HostRole::Coordinator, &arguments.host)?;
    if host.existing == ExistingSetup::Nothing {
        host.config.set("id", 1);
        host.config
            .set("cluster", arguments.name.as_deref().unwrap_or("convoy"));
        host.configure_new_coordinator(&arguments.host, None)?;
    } else {
        check_names(&mut host, arguments)?;
        host.move_coordinator(&arguments.host)?;
    }
    if host.existing == ExistingSetup::Credentials {
        eprint_line(
            "this host is already a coordinator; `convoy cluster token node` prints the join command for other hosts",
        );
        return host.run();
    }
    let config: CoordinatorConfig = host.validated_config()?;
    // `key_file` is `Some` only for a shared-key cluster, which is migrated instead of created.
    let key_file = match host.start_mode {
        ServiceStart::Systemd => config.cluster_key.as_deref().map(system_key),
        ServiceStart::Foreground | ServiceStart::External => config.cluster_key.as_deref(),
    };
    let authority = Authority::generate()?;
    authority.write(&host.credentials)?;
    let tokens = block_on(async {
        let file = host.credentials.join(FIRST_ADMIN_FILE);
        convoy_files::replace(&file, |file| write!(file, "{}", admin_name(arguments)))?;
        match key_file {
            Some(key) => migrate_cluster(&config, key, authority.fingerprint(), arguments).await,
            None => {
                let fingerprint = authority.fingerprint();
                let add = async |accounts: &AccountsClient| {
                    create_initial_tokens(accounts, fingerprint, arguments).await
                };
                create_cluster(&config, StartMode::Create, authority, add).await
            }
        }
    });
    let tokens = tokens
        .and_then(|tokens| host.config.save().map(|()| tokens))
        .inspect_err(|_| {
            // Roll back: both folders were empty or missing. The next run reports any leftovers.
            let _ = fs::remove_dir_all(&host.credentials);
            if host.existing == ExistingSetup::Nothing {
                let _ = fs::remove_dir_all(&host.state_dir);
            }
        })?;
    log_in_and_print_tokens(&config, key_file, &tokens, arguments);
    host.run()
}

fn admin_name(arguments: &InitArguments) -> UserName {
    let default_name = || UserName::try_from("admin".to_owned()).expect("it is a valid name");
    arguments.admin.clone().unwrap_or_else(default_name)
}

/// For an existing cluster, `--name` and `--admin` must match their original values.
fn check_names(host: &mut Host, arguments: &InitArguments) -> anyhow::Result<()> {
    let cluster = host.validated_config::<CoordinatorConfig>()?.cluster;
    if let Some(name) = &arguments.name {
        ensure!(
            // A recovery from a backup adds a suffix to the cluster's name.
            *name == cluster || cluster.starts_with(&format!("{name}-recovered-")),
            UsageError::new(format!(
                "--name {name}: this host coordinates the cluster {cluster}, which can't be renamed"
            ))
            .hint("omit the flag, or create another cluster with --dir")
        );
    }
    if let (Some(admin), ExistingSetup::Credentials) = (&arguments.admin, host.existing) {
        let headline = format!("--admin {admin} cannot add a user to an existing cluster");
        let hint = format!("omit it, and run `convoy user add {admin} --role admin`");
        match fs::read_to_string(host.credentials.join(FIRST_ADMIN_FILE)) {
            Ok(first) => ensure!(
                first == admin.as_str(),
                UsageError::new(headline).hint(hint)
            ),
            // Older builds did not write the file; rerunning their command must still work.
            Err(_) => emit(
                &Diagnostic::warning(Code::INVALID_USAGE, headline)
                    .hint(format!("{hint} if that user does not exist yet")),
            ),
        }
    }
    Ok(())
}

/// Runs a temporary coordinator in this process until the accounts are committed.
pub(crate) async fn create_cluster<T>(
    config: &CoordinatorConfig,
    start_mode: StartMode,
    authority: Authority,
    add_accounts: impl AsyncFnOnce(&AccountsClient) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let identity = CertificateSettings::from_file(config).identity(authority)?;
    let access = Access::Certified(identity, None);
    // `true` selects `StartMode::Create`; the next line replaces that with the caller's mode.
    let mut settings = CoordinatorSettings::from_file(config, access.clone(), true);
    settings.replica.start_mode = start_mode;
    settings.listen = ([127, 0, 0, 1], 0).into();
    let coordinator = Coordinator::start(settings).await?;
    let endpoints = Endpoints::from(CoordinatorAddress::from(coordinator.address()));
    let caller = Caller::new(endpoints.with_credentials(access.credentials()));
    let tokens = add_accounts(&AccountsClient::new(caller)).await;
    coordinator.shutdown().await;
    tokens
}

/// Creates the initial tokens in a running shared-key cluster. Only their hashes are sent, since
/// the connection is not encrypted yet.
async fn migrate_cluster(
    config: &CoordinatorConfig,
    key: &Path,
    fingerprint: Fingerprint,
    arguments: &InitArguments,
) -> anyhow::Result<InitialTokens> {
    let peers = config.peers.iter().map(|peer| peer.address.clone());
    let endpoints = Endpoints::new([config.advertised(config.listen)].into_iter().chain(peers))?;
    let accounts = AccountsClient::new(Caller::new(
        endpoints.with_key(Some(ClusterKey::read(key)?)),
    ));
    let users = accounts
        .users()
        .await
        .context("to migrate to certificates, the cluster must be running, with this version of Convoy on all coordinators")?;
    ensure!(
        users.iter().all(|user| user.is_revoked),
        Diagnostic::error(
            Code::OTHER,
            "the cluster already has a certificate authority"
        )
        .hint("run `convoy join` here, with a token from `convoy cluster token coordinator`")
    );
    create_initial_tokens(&accounts, fingerprint, arguments).await
}

/// Creates the join tokens and the admin. The admin comes last, because a cluster with an admin
/// counts as set up.
async fn create_initial_tokens(
    accounts: &AccountsClient,
    fingerprint: Fingerprint,
    arguments: &InitArguments,
) -> anyhow::Result<InitialTokens> {
    let join_token = |role| add_join_token(accounts, fingerprint, role, JOIN_TOKEN_HOURS);
    let admin = admin_name(arguments);
    Ok(InitialTokens {
        node: join_token(HostRole::Node).await?,
        coordinator: join_token(HostRole::Coordinator).await?,
        admin: add_user(accounts, fingerprint, &admin, Role::Admin, None).await?,
    })
}

fn log_in_and_print_tokens(
    config: &CoordinatorConfig,
    key_file: Option<&Path>,
    tokens: &InitialTokens,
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
    let admin = admin_name(arguments);
    match profile::save(&login) {
        Ok(saved) => eprint_line(format_args!("you are logged in as {admin}; {saved}")),
        Err(error) => emit(&Diagnostic::warning(
            Code::ACCESS_DENIED,
            format!("you are not logged in here: {}", error_text(&error)),
        )),
    }
    let flag = match (&arguments.host.config, arguments.host.systemd) {
        (Some(_), _) => " --config FILE",
        (None, true) => " --systemd",
        (None, false) => "",
    };
    print_line(format_args!(
        "A cluster with three coordinators survives the loss of one.\n\
         On each additional coordinator, run this within {JOIN_TOKEN_HOURS} hours:\n\n    \
         {}{flag}\n\n\
         On each host that trains, run this within {JOIN_TOKEN_HOURS} hours:\n\n    {}{flag}\n\n\
         To log in as {admin} on another machine, run the command below. It is shown only once.\n\
         Run it here too after more coordinators have joined:\n\n    {}\n",
        join_line(&address, &tokens.coordinator),
        join_line(&address, &tokens.node),
        login_line(&address, &tokens.admin),
    ));
}
