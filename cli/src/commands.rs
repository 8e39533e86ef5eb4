//! The subcommands of `convoy`.

mod access;
mod audit;
mod backup;
mod bench;
mod broken_images;
mod cancel;
mod checkpoint;
mod cluster;
mod completions;
mod content_warnings;
mod data;
mod demo;
mod describe;
mod doctor;
mod drain;
mod evaluate;
mod events;
mod exec;
mod export;
mod fetch;
mod finish;
mod forget;
mod fork;
mod host;
mod kubernetes;
mod limit;
mod login;
mod logs;
mod metrics;
mod model;
mod new;
mod nodes;
mod pause;
mod predict;
mod profile;
mod ps;
mod queue;
mod remove;
mod replay;
mod resubmit;
mod rotate;
mod run;
mod runs;
mod samples;
mod setup;
mod show_data;
mod spec;
mod split_selection;
mod stack;
mod submission;
mod submit;
mod sweep;
mod top;
mod torchrun;
mod track;
mod usage;
mod users;
mod verify;
mod verify_port;

use std::process::ExitCode;

use convoy_cli::block_on;
use convoy_cli::failure::emit;
use convoy_common::diagnostic::{Code, Diagnostic};

use crate::arguments::{CheckpointCommand, Command, DataCommand, ModelCommand};

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn dispatch(command: &mut Command) -> anyhow::Result<ExitCode> {
    convoy_process::check_timeouts()?;
    match command {
        Command::Run(arguments) => run::run(arguments),
        Command::Runs(arguments) => runs::runs(arguments),
        Command::Export(arguments) => export::export_model(arguments),
        Command::Fork(arguments) => fork::fork(arguments),
        Command::Sweep(arguments) => sweep::sweep(arguments),
        Command::Demo(arguments) => demo::demo(arguments),
        Command::Setup(arguments) => setup::setup(arguments),
        Command::Doctor(arguments) => doctor::doctor(arguments),
        Command::Submit(arguments) => submit::submit(arguments),
        Command::Exec(arguments) => exec::exec(arguments),
        Command::Torchrun(arguments) => torchrun::torchrun(arguments),
        Command::Limit(arguments) => limit::limit(arguments),
        Command::Usage(arguments) => usage::usage(arguments),
        Command::Ps(arguments) => ps::ps(arguments),
        Command::Nodes(arguments) => nodes::nodes(arguments),
        Command::Drain(arguments) => drain::drain(arguments),
        Command::Forget(arguments) => forget::forget(arguments),
        Command::Describe(arguments) => describe::describe(arguments),
        Command::Audit(arguments) => audit::audit(arguments),
        Command::Replay(arguments) => replay::replay(arguments),
        Command::Verify(arguments) => verify::verify(arguments),
        Command::VerifyPort(arguments) => verify_port::verify_port(arguments),
        Command::Samples(arguments) => samples::samples(arguments),
        Command::Metrics(arguments) => metrics::metrics(arguments),
        Command::Track(arguments) => track::track(arguments),
        Command::Cancel(arguments) => cancel::cancel(arguments),
        Command::Scale(arguments) => queue::scale(arguments),
        Command::Priority(arguments) => queue::priority(arguments),
        Command::Quota(arguments) => queue::quota(arguments),
        Command::Pause(arguments) => pause::pause(arguments),
        Command::Resume(arguments) => pause::resume(arguments),
        Command::Events(arguments) => events::events(arguments),
        Command::Fetch(arguments) => fetch::fetch(arguments),
        Command::Finish(arguments) => finish::finish(arguments),
        Command::New(arguments) => new::new(arguments),
        Command::Predict(arguments) => predict::predict(arguments),
        Command::Evaluate(arguments) => evaluate::evaluate(arguments),
        Command::Logs(arguments) => logs::logs(arguments),
        Command::Stack(arguments) => stack::stack(arguments),
        Command::Profile(arguments) => profile::profile(arguments),
        Command::Resubmit(arguments) => resubmit::resubmit(arguments),
        Command::Rm(arguments) => remove::rm(arguments),
        Command::Prune(arguments) => remove::prune(arguments),
        Command::Validate(arguments) => spec::validate(arguments),
        Command::Schema => spec::schema(),
        Command::Checkpoint(CheckpointCommand::Ls(arguments)) => checkpoint::ls(arguments),
        Command::Checkpoint(CheckpointCommand::Export(arguments)) => checkpoint::export(arguments),
        Command::Checkpoint(CheckpointCommand::Show(arguments)) => checkpoint::show(arguments),
        Command::Model(ModelCommand::Export(arguments)) => model::export_network(arguments),
        Command::Data(DataCommand::Check(arguments)) => data::check_data(arguments),
        Command::Data(DataCommand::Index(arguments)) => data::index_data(arguments),
        Command::Data(DataCommand::Pack(arguments)) => data::pack_data(arguments),
        Command::Data(DataCommand::Show(arguments)) => show_data::show_data(arguments),
        Command::Top(arguments) => top::top(arguments),
        Command::Dashboard(arguments) => access::dashboard(arguments),
        Command::Token(arguments) => access::token(arguments),
        Command::Chaos(arguments) => convoy_testbed::chaos(arguments),
        Command::Cluster(arguments) => cluster::cluster(arguments),
        Command::Join(arguments) => host::join(arguments),
        Command::Login(arguments) => login::login(arguments),
        Command::User(arguments) => users::user(arguments),
        Command::Bench(command) => bench::bench(command),
        Command::Kubernetes(command) => kubernetes::kubernetes(command),
        Command::Completions(arguments) => completions::completions(arguments),
    }
}

/// Prints the warnings of a job or a node.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        emit(&Diagnostic::warning(
            Code::OTHER,
            convoy_cli::formatting::one_line(warning),
        ));
    }
}
