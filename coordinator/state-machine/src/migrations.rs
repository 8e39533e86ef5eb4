//! Turns what earlier releases stored into today's types, and replays their journals.
//!
//! A journal is replayed under the rules of the [`ClusterVersion`](crate::version::ClusterVersion)
//! that was committed at each entry. A leader raises that version before it commits anything else.
//!
//! **Invariant:** only `apply` asks for the version. Where it can, it does so here; each other
//! place names a constant of [`features`].

pub(crate) mod commands;
pub(crate) mod event_text;
mod features;
pub(crate) mod holders;
mod since;
pub(crate) mod text;
pub(crate) mod typed_fields;
