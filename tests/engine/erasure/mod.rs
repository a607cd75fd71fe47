//! Erasures, which remove the content of records from every object.

mod basics;
mod beside_backups;
mod beside_repairs;
mod beside_restores;
mod beside_revivals;
mod beside_states;
mod deleted_streams;
mod in_other_histories;
