//! Stories of whole jobs, one refusal after another, random histories, and what is kept on disk.

mod backups;
mod causes;
mod clients;
mod codec;
mod deaths;
mod elastic;
mod fences;
mod files;
mod fixtures;
mod golden;
mod goodput;
mod hardware;
mod kept;
mod ledger;
mod lists;
mod machines;
mod numerics;
mod observed;
mod pauses;
mod planned;
mod properties;
mod refusals;
mod sharing;
mod stories;
mod suspicion;
mod upgrades;
