//! Stores per-user limits, and enforces those on job priority and running time. The limits on slots
//! are enforced by the scheduler.

use convoy_common::accounts::{AccountError, Actor, Role};
use convoy_common::ids::UserName;
use convoy_common::job_kind::JobKind;
use convoy_common::scheduling::JobRequest;
use convoy_common::user_limits::UserLimits;
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::command::{Command, CommandResult, Outcome};
use crate::rejection::Rejection;
use crate::shared_map::SharedMap;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Limits {
    defaults: UserLimits,
    users: SharedMap<UserName, UserLimits>,
}

impl Cluster {
    /// The limits that apply to a user. Jobs without an owner get the defaults.
    #[must_use]
    pub fn limits(&self, user: Option<&UserName>) -> UserLimits {
        let own = user.and_then(|user| self.limits.users.get(user));
        own.copied().unwrap_or_default().or(self.limits.defaults)
    }

    pub fn users_with_limits(&self) -> impl Iterator<Item = &UserName> {
        self.limits.users.iter().map(|(user, _)| user)
    }

    /// Updates the limits of `user`, or the defaults if that is `None`. A `change` of `None`
    /// removes them; otherwise only the fields that it sets are replaced.
    pub(super) fn set_limits(
        &mut self,
        user: Option<UserName>,
        change: Option<UserLimits>,
    ) -> CommandResult {
        let Some(user) = user else {
            let defaults = change.map(|change| change.or(self.limits.defaults));
            self.limits.defaults = defaults.unwrap_or_default();
            return Ok(Outcome::Done);
        };
        if !self.accounts.users().any(|(name, _)| *name == user) {
            return Err(Rejection::Account(AccountError::UnknownUser { name: user }));
        }
        let users = &mut self.limits.users;
        if let Some(change) = change {
            let previous = users.get(&user).copied().unwrap_or_default();
            users.insert(user, change.or(previous));
        } else {
            users.remove(&user);
        }
        Ok(Outcome::Done)
    }

    /// Checks that the command's priority is within the user's limit. Admins may use any priority.
    pub(super) fn check_priority(
        &self,
        command: &Command,
        actor: Option<&Actor>,
    ) -> Result<(), Rejection> {
        let Some(member) = actor.filter(|actor| actor.role < Role::Admin) else {
            return Ok(());
        };
        let (Command::SubmitJob {
            request: JobRequest { priority, .. },
            ..
        }
        | Command::ChangeJob {
            priority: Some(priority),
            ..
        }) = command
        else {
            return Ok(());
        };
        let max = self.limits(Some(&member.name)).highest_priority();
        if *priority > max {
            let user = member.name.clone();
            return Err(Rejection::PriorityNotAllowed { user, max });
        }
        Ok(())
    }

    pub(super) fn add_default_time_limit(&self, command: &mut Command, actor: Option<&Actor>) {
        if let Command::SubmitJob { spec, request, .. } = command
            && request.time_limit_s.is_none()
        {
            let limits = self.limits(actor.map(|actor| &actor.name));
            request.time_limit_s = match spec.kind() {
                JobKind::Training => None,
                JobKind::Command(_) => limits.command_time_limit().map(|limit| limit.as_secs()),
            };
        }
    }
}
