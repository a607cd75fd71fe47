//! Appends of numbered producers.

use leat::service::DurableError as Error;
use leat::service::durable::{Append, Appended};
use leat::types::durable::Producer;

use crate::helpers::cluster::Process;
use crate::helpers::durable_streams::{at, post};

fn by(n: u64, seq: u64) -> Append {
    let producer = Some(Producer::new(&format!("producer-{n:027}"), 0, seq).expect("valid"));
    Append {
        producer,
        ..post(b".")
    }
}

pub(crate) async fn produce(process: &Process, n: u64, seq: u64) -> Result<Appended, Error> {
    process.service.durable().append(&at("s"), by(n, seq)).await
}

/// Lets this many producers make their first append, one after the other.
pub(crate) async fn begin(process: &Process, producers: std::ops::Range<u64>) {
    for n in producers {
        produce(process, n, 0).await.expect("appended");
    }
}
