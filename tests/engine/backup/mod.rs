//! Backups and restores.

mod generations;
mod losses;
mod restores;
mod restores_after_loss;
mod round_trips;
mod subscriptions;
