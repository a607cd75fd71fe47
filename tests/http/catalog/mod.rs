//! Basins and streams: their names, configurations, listings and deletion.

mod basins;
mod lifecycle;
mod listing;
mod mistaken_settings;
mod names;
mod streams;
