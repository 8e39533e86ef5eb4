//! Users in the replicated state: their accounts, and which jobs they may change.

use convoy_common::accounts::{AccountChange, Accounts, Actor, Role};
use convoy_common::ids::UserName;

use super::Cluster;
use crate::command::{Answer, Command, Outcome};
use crate::job::Job;
use crate::node::Node;
use crate::refusal::Refusal;

impl Cluster {
    /// Who is let in.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    pub(super) fn change_accounts(&mut self, change: AccountChange) -> Answer {
        self.accounts
            .apply(change.clone())
            .map_err(Refusal::Account)?;
        if let AccountChange::RevokeNode { node } = change {
            self.mark_revoked(&node);
        }
        self.end_quotas_of_revoked_users();
        Ok(Outcome::Done)
    }

    /// Only an admin changes the jobs of others.
    pub(super) fn check_owner(
        &self,
        command: &Command,
        actor: Option<&Actor>,
    ) -> Result<(), Refusal> {
        let job = command.job().and_then(|id| self.jobs.get(id));
        match job.zip(actor) {
            Some((job, actor)) if !actor.manages(job.owner_name()) => Err(Refusal::NotOwner {
                job: job.id.clone(),
                user: actor.name.clone(),
            }),
            Some(_) | None => Ok(()),
        }
    }
}

impl Job {
    /// The user who submitted it.
    #[must_use]
    pub fn owner_name(&self) -> Option<&UserName> {
        self.owner.as_ref().map(|owner| &owner.name)
    }

    /// Whether agents restrict it by [`convoy_common::confinement`].
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|owner| owner.role < Role::Admin)
    }

    /// An agent without a certificate may be too old to confine a job, and would give it the cluster key.
    pub(crate) fn may_run_on(&self, node: &Node) -> bool {
        node.offer.has_certificate || !self.is_confined()
    }
}
