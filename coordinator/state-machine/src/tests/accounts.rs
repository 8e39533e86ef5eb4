//! Tests of user accounts, job ownership and permissions.

use convoy_common::accounts::{
    AccountChange, AccountError, Actor, HostRole, JoinToken, Role, Rotation, RotationStep, User,
};
use convoy_common::ids::{ReplicaId, UserName};
use convoy_common::inputs::Digest;

use super::fixtures::*;
use crate::command::{Command, Envelope, Origin, Outcome};
use crate::node::NodeOffer;
use crate::version::ClusterVersion;
use crate::{Cluster, Rejection};

fn name(text: &str) -> UserName {
    UserName::try_from(text.to_owned()).unwrap()
}

/// Wraps a command for `user`. All users get the same client id.
pub(super) fn from_user(user: &str, role: Role, sequence: u64, command: Command) -> Envelope {
    command.with_origin(Some(Origin {
        client_id: "client".to_owned(),
        sequence,
        actor: Some(Actor {
            name: name(user),
            role,
        }),
    }))
}

pub(super) fn add_user() -> Command {
    let user = User {
        role: Role::Member,
        token_hash: Digest([1; 32]),
        expires_unix_s: Some(1_800_000_000),
        is_revoked: false,
    };
    Command::ChangeAccounts(AccountChange::AddUser {
        name: name("one"),
        user,
    })
}

fn apply_change(cluster: &mut Cluster, change: AccountChange) -> Result<Outcome, Rejection> {
    cluster.apply(Command::ChangeAccounts(change))
}

fn join_token() -> AccountChange {
    AccountChange::AddJoinToken(JoinToken {
        role: HostRole::Node,
        token_hash: Digest([2; 32]),
        expires_unix_s: 1_800_000_000,
    })
}

fn register(cluster: &mut Cluster, node: &str, has_certificate: bool) {
    let offer = NodeOffer {
        has_certificate,
        ..offer(2)
    };
    let agent = agent(node, 1);
    cluster
        .apply(Command::RegisterNode { agent, offer })
        .unwrap();
}

/// A cluster with the waiting job `digits-1`, owned by the non-admin user `one`.
fn submitted() -> Cluster {
    let mut cluster = Cluster::default();
    let rejection = cluster.apply(add_user());
    assert!(matches!(
        rejection,
        Err(Rejection::ClusterVersionNeeded { .. })
    ));
    let version = ClusterVersion::PORTABLE;
    cluster
        .apply(Command::SetClusterVersion { version })
        .unwrap();
    cluster
        .apply(from_user("root", Role::Admin, 1, add_user()))
        .unwrap();
    let submit = Command::SubmitJob {
        request: Default::default(),
        spec: spec(),
        workers: 2,
    };
    cluster
        .apply(from_user("one", Role::Member, 1, submit))
        .unwrap();
    cluster
}

pub(super) fn state() -> Cluster {
    let mut cluster = submitted();
    register(&mut cluster, "a", true);
    for account_change in [
        AccountChange::RevokeNode { node: node("a") },
        AccountChange::RevokeUser { name: name("one") },
        AccountChange::RevokeJoinTokens,
        AccountChange::ReserveCoordinator { id: ReplicaId(2) },
        join_token(),
    ] {
        apply_change(&mut cluster, account_change).unwrap();
    }
    cluster
}

pub(super) fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::Account(AccountError::UserExists { name: name("one") }),
        Rejection::NotOwner {
            job: job("digits-1"),
            user: name("two"),
        },
    ]
}

#[test]
fn job_is_changed_only_by_its_owner_or_an_admin_and_the_event_names_them() {
    for (user, role, is_allowed) in [
        ("two", Role::Member, false),
        ("one", Role::Viewer, false),
        ("one", Role::Member, true),
        ("root", Role::Admin, true),
    ] {
        let mut cluster = submitted();
        let (job, reason) = (job("digits-1"), "wrong data".to_owned());
        let result = cluster.apply(from_user(user, role, 2, Command::CancelJob { job, reason }));
        assert_eq!(
            matches!(result, Err(Rejection::NotOwner { .. })),
            !is_allowed
        );
        let (_, event) = cluster.events().newest_first(0).next().unwrap();
        let cancelled = format!("job digits-1 was cancelled: wrong data (by {user})");
        assert_eq!(event.text() == cancelled, is_allowed, "{}", event.text());
    }
}

#[test]
fn client_ids_of_different_users_do_not_collide() {
    let submit = Command::SubmitJob {
        request: Default::default(),
        spec: spec(),
        workers: 2,
    };
    let result = submitted().apply(from_user("two", Role::Member, 1, submit));
    assert_eq!(result, Ok(Outcome::Submitted(job("digits-2"))));
}

#[test]
fn non_admin_job_waits_for_a_node_with_a_certificate() {
    let mut cluster = submitted();
    let is_placed = |cluster: &Cluster| {
        let job = cluster.job(&job("digits-1")).unwrap();
        matches!(decide(cluster, job), Decision::Place(_))
    };
    register(&mut cluster, "a", false);
    assert!(!is_placed(&cluster));
    register(&mut cluster, "b", true);
    assert!(is_placed(&cluster));
}

#[test]
fn name_is_added_again_only_after_a_revocation_and_gets_a_new_epoch() {
    let mut cluster = submitted();
    assert_eq!(cluster.apply(add_user()), Err(rejections()[0].clone()));
    apply_change(
        &mut cluster,
        AccountChange::RevokeUser { name: name("one") },
    )
    .unwrap();
    cluster.apply(add_user()).unwrap();
    assert_eq!(cluster.accounts().revocations().user_epoch(&name("one")), 1);
}

#[test]
fn node_is_revoked_with_all_join_tokens_even_if_it_never_registered() {
    let mut cluster = submitted();
    apply_change(&mut cluster, join_token()).unwrap();
    let revoke = AccountChange::RevokeNode { node: node("a") };
    assert_eq!(cluster.accounts().join_tokens().len(), 1);
    apply_change(&mut cluster, revoke).unwrap();
    assert_eq!(cluster.accounts().revocations().node_epoch(&node("a")), 1);
    assert_eq!(cluster.accounts().join_tokens(), []);
}

#[test]
fn node_is_marked_as_revoked_until_it_registers_again() {
    for (version, has_certificate, is_marked) in [
        (ClusterVersion::DURABLE, true, true),
        (ClusterVersion::DURABLE, false, false),
        (ClusterVersion::PORTABLE, true, false),
    ] {
        let mut cluster = submitted();
        cluster
            .apply(Command::SetClusterVersion { version })
            .unwrap();
        register(&mut cluster, "a", has_certificate);
        apply_change(&mut cluster, AccountChange::RevokeNode { node: node("a") }).unwrap();
        let record = cluster.node(&node("a")).unwrap();
        assert_eq!(
            (record.is_revoked, record.is_alive()),
            (is_marked, !is_marked)
        );
        register(&mut cluster, "a", has_certificate);
        let record = cluster.node(&node("a")).unwrap();
        assert!(record.is_alive() && !record.is_revoked);
    }
}

#[test]
fn coordinator_id_is_reserved_once() {
    let reserve = AccountChange::ReserveCoordinator { id: ReplicaId(2) };
    let mut cluster = submitted();
    assert_eq!(
        apply_change(&mut cluster, reserve.clone()),
        Ok(Outcome::Done)
    );
    assert!(apply_change(&mut cluster, reserve).is_err());
}

#[test]
fn revoked_user_loses_the_quota_even_if_revoked_before_the_upgrade() {
    let revoke = Command::ChangeAccounts(AccountChange::RevokeUser { name: name("one") });
    let upgrade = Command::SetClusterVersion {
        version: ClusterVersion::DURABLE,
    };
    let quota = Command::SetQuota {
        user: name("one"),
        slots: 4,
    };
    for [first, second] in [[&revoke, &upgrade], [&upgrade, &revoke]] {
        let mut cluster = submitted();
        cluster.apply(quota.clone()).unwrap();
        cluster.apply(first.clone()).unwrap();
        assert_eq!(cluster.quota(&name("one")), 4);
        cluster.apply(second.clone()).unwrap();
        assert_eq!(cluster.quota(&name("one")), 0);
        assert!(cluster.apply(quota.clone()).is_err());
    }
}

fn begin_rotation(old: u8, new: u8) -> Command {
    let (old, new) = (Digest([old; 32]), Digest([new; 32]));
    Command::ChangeAccounts(AccountChange::BeginRotation { old, new })
}

fn complete_step(new: u8, step: RotationStep) -> Command {
    let (old, new) = (Digest([1; 32]), Digest([new; 32]));
    Command::ChangeAccounts(AccountChange::CompleteRotationStep(Rotation {
        old,
        new,
        step,
    }))
}

/// A rotation from its beginning to its last step.
pub(super) fn rotation_commands() -> Vec<Command> {
    vec![
        begin_rotation(1, 2),
        complete_step(2, RotationStep::Trust),
        complete_step(2, RotationStep::Sign),
    ]
}

pub(super) fn rotating_state() -> Cluster {
    let mut cluster = Cluster::at_version(ClusterVersion::DURABLE);
    for command in rotation_commands() {
        cluster.apply(command).unwrap();
    }
    cluster
}

#[test]
fn rotation_needs_its_cluster_version_and_never_goes_back_once_the_new_key_signs() {
    let too_early = Cluster::at_version(ClusterVersion::PORTABLE).apply(begin_rotation(1, 2));
    assert!(matches!(
        too_early,
        Err(Rejection::ClusterVersionNeeded { .. })
    ));
    let mut cluster = Cluster::at_version(ClusterVersion::DURABLE);
    for (command, is_applied) in [
        (begin_rotation(1, 2), true),
        (begin_rotation(1, 3), true),
        (complete_step(2, RotationStep::Trust), false),
        (complete_step(3, RotationStep::Sign), false),
        (complete_step(3, RotationStep::Trust), true),
        (complete_step(3, RotationStep::Trust), false),
        (begin_rotation(3, 4), false),
        (complete_step(3, RotationStep::Sign), true),
        (complete_step(3, RotationStep::Retire), true),
        (begin_rotation(1, 4), false),
        (begin_rotation(3, 4), true),
    ] {
        assert_eq!(
            cluster.apply(command.clone()).is_ok(),
            is_applied,
            "{command:?}"
        );
    }
}
