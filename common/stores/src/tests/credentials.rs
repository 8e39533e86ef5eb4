//! Tests of which credentials sign a bucket request. One fake server acts as the bucket and as all
//! credential services.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use super::server::{Reply, Request, Server};
use super::{assert_contains, environment, file_named, read};
use crate::{Remote, StoreError};

const FAR_FUTURE: &str = "2999-01-01T00:00:00Z";
const ROLE: &str = "role_arn = arn:aws:iam::123456789012:role/reader";
/// Long enough to be a valid STS access key id.
const ROLE_KEY_PREFIX: &str = "role_assumed_by_";

/// A temporary home folder, and the fake server that its configuration points to.
struct Machine {
    home: TempDir,
    server: Server,
}

/// The id of the key that signed a request, or its bearer token.
fn caller(request: &Request) -> &str {
    let authorization = request.header("authorization");
    let credential = authorization
        .split_once("Credential=")
        .map(|(_, rest)| rest);
    credential.map_or(authorization, |rest| rest.split('/').next().unwrap())
}

fn json_credentials(id: &str, expiration: &str) -> String {
    format!(
        r#"{{"Version":1,"Code":"Success","AccessKeyId":"{id}","SecretAccessKey":"secret","Token":"t","Expiration":"{expiration}"}}"#
    )
}

/// Serves the credential endpoints, and the file `who`, whose content is the caller's identity.
fn fake_services(request: &Request) -> Reply {
    let sts = |action: &str, assumed_by: &str| {
        format!(
            "<{action}Response><{action}Result><Credentials><AccessKeyId>{ROLE_KEY_PREFIX}{assumed_by}</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>\
             <SessionToken>session</SessionToken><Expiration>{FAR_FUTURE}</Expiration></Credentials></{action}Result></{action}Response>"
        )
    };
    let body = match request.target.split('?').next().unwrap() {
        "/bucket/who" if caller(request) == "revoked" => {
            return Reply::new(400, "<Error><Code>ExpiredToken</Code></Error>");
        }
        "/bucket/who" => caller(request).to_owned(),
        "/" if request.body.contains("WebIdentityToken=pod") => sts("AssumeRoleWithWebIdentity", "pod"),
        "/" if request.target.contains("Action=AssumeRole") => sts("AssumeRole", caller(request)),
        "/sso" if request.header("x-amz-sso_bearer_token") == "login" => {
            r#"{"roleCredentials":{"accessKeyId":"sso","secretAccessKey":"secret","sessionToken":"t","expiration":32000000000000}}"#.to_owned()
        }
        "/container" => json_credentials("container", FAR_FUTURE),
        "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "node".to_owned(),
        "/latest/meta-data/iam/security-credentials/node" => json_credentials("instance", FAR_FUTURE),
        "/computeMetadata/v1/instance/service-accounts/default/token" => {
            r#"{"access_token":"instance","expires_in":3600}"#.to_owned()
        }
        "/google-sts" if request.body.contains("pod") => {
            r#"{"access_token":"federated","token_type":"Bearer","expires_in":3600}"#.to_owned()
        }
        _ => return Reply::new(404, ""),
    };
    Reply::new(200, &body)
}

impl Machine {
    fn new() -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            server: Server::new(fake_services),
        }
    }

    /// Returns the path of the file.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn open(&self, scheme: &str, variables: &[(&str, &str)]) -> Result<Remote, StoreError> {
        let (address, sso) = (
            &*self.server.address,
            format!("{}/sso", self.server.address),
        );
        let endpoints = [
            ("HOME", self.home.path().to_str().unwrap()),
            ("AWS_ENDPOINT_URL", address),
            ("AWS_SSO_ENDPOINT", &sso),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", address),
            ("GOOGLE_BASE_URL", address),
            ("GCE_METADATA_HOST", address.trim_start_matches("http://")),
        ];
        let environment = environment(&[&endpoints, variables].concat());
        Remote::new(&format!("{scheme}://bucket"), false, &environment)
    }

    fn caller(&self, scheme: &str, variables: &[(&str, &str)]) -> Result<String, StoreError> {
        read(&self.open(scheme, variables)?, &file_named("who"), 0)
    }

    /// The identity used with `profile` when an instance role is also available.
    fn caller_of_profile(&self, profile: &str) -> Result<String, StoreError> {
        self.caller(
            "s3",
            &[
                ("AWS_PROFILE", profile),
                ("AWS_EC2_METADATA_DISABLED", "false"),
            ],
        )
    }
}

fn keys(id: &str) -> String {
    format!("aws_access_key_id = {id}\naws_secret_access_key = secret\n")
}

#[test]
fn precedence_is_environment_then_profile_then_container_then_instance() {
    let machine = Machine::new();
    let mut variables = Vec::new();
    assert_eq!(machine.caller("s3", &variables).unwrap(), "");
    assert_eq!(
        machine.server.targets(),
        ["/bucket/who"],
        "metadata is switched off"
    );
    variables.push(("AWS_EC2_METADATA_DISABLED", "false"));
    assert_eq!(machine.caller("s3", &variables).unwrap(), "instance");
    let container = format!("{}/container", machine.server.address);
    variables.push(("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container));
    assert_eq!(machine.caller("s3", &variables).unwrap(), "container");
    machine.write(
        ".aws/config",
        &format!(
            "[default]\n{}[profile lab]\n{}",
            keys("config"),
            keys("lab")
        ),
    );
    assert_eq!(machine.caller("s3", &variables).unwrap(), "config");
    machine.write(
        ".aws/credentials",
        &format!("# Mine\n[default]\n{}", keys("credentials")),
    );
    assert_eq!(machine.caller("s3", &variables).unwrap(), "credentials");
    variables.push(("AWS_PROFILE", "lab"));
    assert_eq!(machine.caller("s3", &variables).unwrap(), "lab");
    let token = machine.write("token", "pod");
    variables.push(("AWS_WEB_IDENTITY_TOKEN_FILE", &token));
    variables.push(("AWS_ROLE_ARN", ROLE.trim_start_matches("role_arn = ")));
    assert_eq!(
        machine.caller("s3", &variables).unwrap(),
        format!("{ROLE_KEY_PREFIX}pod")
    );
    variables.extend([
        ("AWS_ACCESS_KEY_ID", "variables"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]);
    assert_eq!(machine.caller("s3", &variables).unwrap(), "variables");
}

#[test]
fn profile_sets_region_and_endpoint() {
    let machine = Machine::new();
    let endpoint = format!("endpoint_url = {}", machine.server.address);
    for setting in [
        endpoint.clone(),
        format!("s3 =\n  max_queue_size = 9\n  {endpoint}"),
        format!("services = mine\n\n[services mine]\ns3 =\n  {endpoint}"),
    ] {
        let config = format!("[default]\n{}region = fr-par\n{setting}\n", keys("me"));
        let config = machine.write("elsewhere", &config);
        let variables = [("AWS_ENDPOINT_URL", ""), ("AWS_CONFIG_FILE", &config)];
        assert_eq!(machine.caller("s3", &variables).unwrap(), "me");
        assert_contains(
            machine.server.headers("authorization").last().unwrap(),
            "/fr-par/s3/",
        );
    }
}

#[test]
fn profiles_support_credential_process_sso_and_assumed_roles() {
    let machine = Machine::new();
    let output = machine.write("my output", &json_credentials("program", FAR_FUTURE));
    let token = machine.write("token", "pod");
    // The SHA-1 of the session's name.
    machine.write(
        ".aws/sso/cache/d033e22ae348aeb5660fc2140aec35850c4da997.json",
        &format!(r#"{{"accessToken":"login","expiresAt":"{FAR_FUTURE}"}}"#),
    );
    let config = [
        format!("[profile program]\ncredential_process = cat \"{output}\""),
        "[profile sso]\nsso_session = admin\nsso_account_id = 123456789012\nsso_role_name = reader"
            .to_owned(),
        "[sso-session admin]\nsso_region = eu-west-1\nsso_start_url = https://example.com/start"
            .to_owned(),
        format!("[profile role]\n{ROLE}\nsource_profile = program\nexternal_id = shared"),
        format!("[profile chain]\n{ROLE}\nsource_profile = role"),
        format!(
            "[profile own]\n{ROLE}\nsource_profile = own\n{}",
            keys("own")
        ),
        format!("[profile node]\n{ROLE}\ncredential_source = Ec2InstanceMetadata"),
        format!("[profile pod]\n{ROLE}\nweb_identity_token_file = {token}"),
    ];
    machine.write(".aws/config", &config.join("\n"));
    for (profile, roles, origin) in [
        ("program", 0, "program"),
        ("sso", 0, "sso"),
        ("role", 1, "program"),
        ("chain", 2, "program"),
        ("own", 1, "own"),
        ("node", 1, "instance"),
        ("pod", 1, "pod"),
    ] {
        assert_eq!(
            machine.caller_of_profile(profile).unwrap(),
            ROLE_KEY_PREFIX.repeat(roles) + origin
        );
    }
    assert_eq!(
        machine
            .server
            .headers("x-amz-security-token")
            .last()
            .unwrap(),
        "session"
    );
    assert_contains(&machine.server.targets().concat(), "ExternalId=shared");
}

#[test]
fn failing_profile_does_not_fall_back_to_the_instance_role() {
    let machine = Machine::new();
    for (profile, expected) in [
        ("credential_process = false", "credential process failed"),
        ("credential_process = ls /expired-login", "/expired-login"),
        (
            "credential_process = no-such-program",
            "cannot run \"no-such-program\"",
        ),
        ("credential_process = echo secret", "failed to parse"),
        ("aws_secret_access_key = secret", "set both"),
        (
            "sso_account_id = 1\nsso_role_name = r\nsso_region = x\nsso_start_url = u",
            "aws sso login --profile p",
        ),
        ("login_session = me", "export-credentials --profile p"),
        (&format!("{ROLE}\nsource_profile = p"), "forms a cycle"),
        (
            &format!("{ROLE}\nsource_profile = gone"),
            "but no source_profile or",
        ),
        (&format!("{ROLE}\nmfa_serial = 1"), "asks for an MFA code"),
        ("[secret", "is malformed near line"),
    ] {
        machine.write(".aws/config", &format!("[profile p]\n{profile}\n"));
        let error = machine.caller_of_profile("p").unwrap_err();
        assert_contains(&error, expected);
        assert!(
            !error
                .to_string()
                .replace("the secret access key", "")
                .contains("secret"),
            "{error}"
        );
    }
    assert_eq!(machine.server.targets(), [""; 0]);
}

#[test]
fn credentials_are_cached_until_near_expiry_or_rejected() {
    let machine = Machine::new();
    let output = machine.write("output", "");
    machine.write(
        ".aws/config",
        &format!("[default]\ncredential_process = cat {output}"),
    );
    let soon = std::time::SystemTime::now() + std::time::Duration::from_secs(100);
    let soon = humantime::format_rfc3339_seconds(soon).to_string();
    let remote = machine.open("s3", &[]).unwrap();
    let caller_after = |id, expiration| {
        machine.write("output", &json_credentials(id, expiration));
        read(&remote, &file_named("who"), 0)
    };
    assert_eq!(caller_after("first", &soon).unwrap(), "first");
    assert_contains(
        &caller_after("revoked", FAR_FUTURE).unwrap_err(),
        "ExpiredToken",
    );
    assert_eq!(caller_after("rotated", FAR_FUTURE).unwrap(), "rotated");
    assert_eq!(caller_after("unused", FAR_FUTURE).unwrap(), "rotated");
}

#[test]
fn waiting_read_takes_the_keys_of_a_rewritten_credentials_file() {
    let machine = Machine::new();
    let write_keys = |id: &str| {
        machine.write(".aws/credentials", &format!("[default]\n{}", keys(id)));
    };
    let has_expired = AtomicBool::new(false);
    let server = Server::new(move |request| {
        if caller(request) == "old" && has_expired.swap(true, Ordering::Relaxed) {
            return Reply::new(400, "<Error><Code>ExpiredToken</Code></Error>");
        }
        Reply::file(request, caller(request))
    });
    write_keys("old");
    let remote = machine.open("s3", &[("AWS_ENDPOINT_URL_S3", &server.address)]);
    let remote = remote.unwrap();
    let renew = |_: &str| {
        write_keys("new");
        true
    };
    let caller = || remote.read_range(&file_named("who"), 0..3, &renew).unwrap();
    assert_eq!(caller(), b"old");
    assert_eq!(caller(), b"new");
}

#[test]
fn google_prefers_federated_identity_to_the_optional_metadata_server() {
    let machine = Machine::new();
    assert_eq!(machine.caller("gs", &[]).unwrap(), "");
    assert_eq!(
        machine.server.targets(),
        ["/bucket/who"],
        "metadata is switched off"
    );
    let metadata_enabled = [("NO_GCE_CHECK", "false")];
    assert_eq!(
        machine.caller("gs", &metadata_enabled).unwrap(),
        "Bearer instance"
    );
    let (token, address) = (machine.write("token", "pod"), &machine.server.address);
    let account = format!(
        r#"{{"type":"external_account","audience":"a","subject_token_type":"jwt","token_url":"{address}/google-sts","credential_source":{{"file":"{token}"}}}}"#
    );
    machine.write(
        ".config/gcloud/application_default_credentials.json",
        &account,
    );
    assert_eq!(
        machine.caller("gs", &metadata_enabled).unwrap(),
        "Bearer federated"
    );
    let broken = machine.write("broken.json", "{}");
    let error = machine.caller(
        "gs",
        &[
            metadata_enabled[0],
            ("GOOGLE_APPLICATION_CREDENTIALS", &broken),
        ],
    );
    assert_contains(&error.unwrap_err(), "broken.json");
}

#[test]
fn google_federated_identity_may_come_from_a_program() {
    let machine = Machine::new();
    let response = machine.write(
        "response.json",
        r#"{"version":1,"success":true,"token_type":"urn:ietf:params:oauth:token-type:jwt","id_token":"pod"}"#,
    );
    let address = &machine.server.address;
    let account = format!(
        r#"{{"type":"external_account","audience":"a","subject_token_type":"urn:ietf:params:oauth:token-type:jwt","token_url":"{address}/google-sts","credential_source":{{"executable":{{"command":"/bin/cat {response}"}}}}}}"#
    );
    let account = machine.write("account.json", &account);
    let variables = [
        ("GOOGLE_APPLICATION_CREDENTIALS", account.as_str()),
        ("GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES", "1"),
    ];
    assert_eq!(
        machine.caller("gs", &variables).unwrap(),
        "Bearer federated"
    );
}

#[test]
fn denied_write_names_the_access_scope_only_for_the_account_of_a_google_instance() {
    let server = Server::new(|request| match request.target.starts_with("/bucket") {
        true => Reply::new(403, "<Error><Code>AccessDenied</Code></Error>"),
        false => fake_services(request),
    });
    let machine = Machine {
        server,
        ..Machine::new()
    };
    for (variable, names_scope) in [
        (("NO_GCE_CHECK", "false"), true),
        (("GOOGLE_BEARER_TOKEN", "token"), false),
    ] {
        let writer = machine.open("gs", &[variable]).unwrap().writer().unwrap();
        let error = writer.delete("a").unwrap_err().to_string();
        assert_contains(&error, "storage.objects.create");
        assert_eq!(error.contains("storage-rw"), names_scope, "{error}");
    }
}
