//! Appends and reads of both APIs: their results, and the requests, time and memory that they need.

mod deadlines;
mod durable_streams;
mod joined_groups;
mod loads;
mod memory;
mod reads;
mod request_counts;
mod round_trips;
mod sessions;
mod unpolled;
mod wide_records;
mod write_window;
