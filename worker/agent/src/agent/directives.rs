//! Handles the directives that the coordinator sends to the agent.

use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use convoy_session::agent::parse_desired;

use super::{Agent, ShutdownCause};

impl Agent {
    pub(super) async fn handle_directive(&mut self, directive: Directive) {
        match directive {
            Directive::Welcome(v1::Welcome { term, .. }) => {
                self.persist_cluster().await;
                tracing::debug!(term, "welcome");
                self.drain.on_welcome();
                self.report_inputs().await
            }
            Directive::Inputs(orders) => self.handle_input_orders(orders),
            Directive::Desired(desired) => self.handle_desired_workers(desired).await,
            Directive::FindCheckpoint(query) => self.find_checkpoint(query),
            Directive::Revocations(revocations) => self.listeners.revoke(revocations),
            Directive::KeepCopy(order) => self.copy_checkpoint(order),
            Directive::DeleteCopy(checkpoint) => self.delete_copy(checkpoint),
            Directive::DeleteAbandonedSlices(order) => {
                crate::copies::abandoned::start_deletion(&self.context, order)
            }
            Directive::VerifyCopies(request) => {
                self.respond_in_session(|| crate::copies::verify(request))
            }
            Directive::SyncBucket(order) => {
                let context = std::sync::Arc::clone(&self.context);
                let cancellation = self.upload_cancellation.clone();
                let node = self.hello.borrow().node_id.clone();
                self.respond_in_session(move || {
                    crate::copies::bucket::sync(&context, &node, order, &cancellation)
                })
            }
            // Cancel the running uploads. `take` leaves a fresh `Cancellation` for later ones.
            Directive::CancelUpload(_) => std::mem::take(&mut self.upload_cancellation).cancel(),
            Directive::ClearFaults(_) => self.clear_faults().await,
            Directive::ReportStacks(worker) => self.report_stacks(worker),
            Directive::Clean(directive) => self.clean(directive),
            Directive::ReadLog(read) => self.handle_read(read),
            Directive::Disturb(v1::Disturb { request, fault }) => self.inject_fault(request, fault),
            Directive::Shutdown(v1::Shutdown { reason }) => {
                self.start_shutdown(ShutdownCause::orderly(reason)).await
            }
        }
    }

    async fn handle_desired_workers(&mut self, desired: v1::DesiredWorkers) {
        self.exits_file.exits.drop_confirmed(&desired);
        self.save_command_exits().await;
        match parse_desired(desired) {
            // `may_exit` is the leader's permission for a draining agent to exit.
            Ok((desired, departing, may_exit)) => {
                self.drain.on_release(may_exit);
                self.leader_lost_at = None;
                self.context.rendezvous.update(&desired);
                let mut actions = self.roster.set_departing(departing);
                actions.extend(self.roster.set_desired(desired));
                self.perform(actions).await;
            }
            Err(error) => {
                tracing::error!(%error, "ignored a malformed list of workers; those that run continue");
            }
        }
    }
}
