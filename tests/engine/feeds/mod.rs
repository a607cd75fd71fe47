//! Feeds, which put the changes of all streams of a container into one order.

mod basics;
mod clocks;
mod collections;
mod loads;
mod obstacles;
mod restores;
mod round_trips;
mod rules;
