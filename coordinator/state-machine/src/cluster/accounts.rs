//! User accounts in the replicated state, and which jobs each user may change.

use convoy_common::accounts::{AccountChange, Accounts, Actor, Role};
use convoy_common::ids::UserName;

use super::Cluster;
use crate::command::{Command, CommandResult, Envelope, Outcome};
use crate::job::Job;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::text::TextField;

impl Cluster {
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    pub(super) fn change_accounts(&mut self, change: AccountChange) -> CommandResult {
        self.accounts
            .apply(change.clone())
            .map_err(Rejection::Account)?;
        if let AccountChange::RevokeNode { node } = change {
            self.mark_revoked(&node);
        }
        self.end_quotas_of_revoked_users();
        Ok(Outcome::Done)
    }

    /// Whether the envelope passes the checks of its origin in [`Cluster::apply`]: its command is
    /// no repetition of an earlier one, and its sender may change the job that it names.
    #[must_use]
    pub fn admits_sender(&self, envelope: &Envelope) -> bool {
        let Some(origin) = &envelope.origin else {
            return true;
        };
        let actor = origin.actor.as_ref();
        TextField::ClientId.check(&origin.client_id).is_ok()
            && self.clients.is_new(&origin.clone().scoped())
            && self.check_owner(&envelope.command, actor).is_ok()
    }

    /// Only an admin may change another user's job.
    pub(super) fn check_owner(
        &self,
        command: &Command,
        actor: Option<&Actor>,
    ) -> Result<(), Rejection> {
        let job = command.job().and_then(|id| self.jobs.get(id));
        match job.zip(actor) {
            Some((job, actor)) if !actor.manages(job.owner_name()) => Err(Rejection::NotOwner {
                job: job.id.clone(),
                user: actor.name.clone(),
            }),
            Some(_) | None => Ok(()),
        }
    }
}

impl Job {
    /// The user who submitted the job.
    #[must_use]
    pub fn owner_name(&self) -> Option<&UserName> {
        self.owner.as_ref().map(|owner| &owner.name)
    }

    /// Whether agents apply [`convoy_common::confinement`] to the job, which they do for the jobs
    /// of non-admin users.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|owner| owner.role < Role::Admin)
    }

    /// A confined job runs only on nodes with a certificate. Other agents would expose the
    /// cluster key to it.
    pub(crate) fn may_run_on(&self, node: &Node) -> bool {
        node.offer.has_certificate || !self.is_confined()
    }
}
