//! Compatibility with released commits: their interfaces still exist and their files still open.

mod buckets;
mod help;
mod journals;
mod programs;
mod python;
mod release;
mod schemas;
mod scripts;
mod stored_files;
mod upgrade;
mod weights;
