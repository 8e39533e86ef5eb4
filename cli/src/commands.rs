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
pub(crate) mod describe;
mod doctor;
mod drain;
mod evaluate;
mod events;
mod export;
mod fetch;
mod forget;
mod fork;
mod host;
mod kubernetes;
mod login;
mod logs;
mod model;
mod new;
mod nodes;
mod pause;
mod predict;
mod ps;
mod queue;
mod remove;
mod resubmit;
mod run;
mod runs;
mod setup;
mod show_data;
mod spec;
mod submit;
mod sweep;
mod users;

use convoy_cli::block_on;

pub(crate) use access::{dashboard, token};
pub(crate) use audit::audit;
pub(crate) use bench::bench;
pub(crate) use cancel::cancel;
pub(crate) use checkpoint::{export, ls, show};
pub(crate) use cluster::cluster;
pub(crate) use completions::completions;
pub(crate) use data::{check_data, pack_data};
pub(crate) use demo::demo;
pub(crate) use describe::describe;
pub(crate) use doctor::doctor;
pub(crate) use drain::drain;
pub(crate) use evaluate::evaluate;
pub(crate) use events::events;
pub(crate) use export::export_model;
pub(crate) use fetch::fetch;
pub(crate) use forget::forget;
pub(crate) use fork::fork;
pub(crate) use host::join;
pub(crate) use kubernetes::kubernetes;
pub(crate) use login::login;
pub(crate) use logs::logs;
pub(crate) use model::export_network;
pub(crate) use new::new;
pub(crate) use nodes::nodes;
pub(crate) use pause::{pause, resume};
pub(crate) use predict::predict;
pub(crate) use ps::ps;
pub(crate) use queue::{priority, quota, scale};
pub(crate) use remove::{prune, rm};
pub(crate) use resubmit::resubmit;
pub(crate) use run::run;
pub(crate) use runs::runs;
pub(crate) use setup::setup;
pub(crate) use show_data::show_data;
pub(crate) use spec::{schema, validate};
pub(crate) use submit::submit;
pub(crate) use sweep::sweep;
pub(crate) use users::user;

/// Prints the warnings of a job or a node.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        convoy_output::eprint_line(format_args!(
            "warning: {}",
            convoy_cli::formatting::one_line(warning)
        ));
    }
}
