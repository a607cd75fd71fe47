//! Backups and restores.

mod generations;
mod later_records;
mod losses;
mod restores;
mod restores_after_loss;
mod round_trips;
mod subscriptions;
mod untrim;
