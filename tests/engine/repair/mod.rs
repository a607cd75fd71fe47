//! `leat repair` and `leat inspect`: each kind of damage, with interruptions and failed requests.

mod catalogs;
mod feed_folds;
mod feeds;
mod from_backup;
mod inspection;
mod journals;
mod manifests;
mod numbering;
mod objects;
mod plans;
mod renamed;
mod restored;
mod round_trips;
mod seeded;
mod under_load;
