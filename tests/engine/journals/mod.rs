//! Journals, which commit the appends to many streams with one PUT.

mod attachments;
mod basics;
mod gaps;
mod lanes;
mod reloads;
mod slow_readers;
mod takeovers;
