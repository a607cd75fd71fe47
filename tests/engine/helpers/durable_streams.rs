//! Short forms for the requests of Durable Streams.

use bytes::Bytes;
use leat::service::DurableError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::{
    Append, Appended, Creation, DurableRef, ForkOf, MissingBucket, ReadFrom,
};
use leat::types::durable::ContentType;
use leat::types::name::BucketName;
use leat::types::stream::Provision;

use crate::helpers::cluster::{Process, name};

pub(crate) fn at(stream: &str) -> DurableRef {
    let bucket = BucketName::try_from("bucket").expect("valid");
    DurableRef {
        bucket,
        name: name(stream),
        missing_bucket: MissingBucket::Create,
    }
}

pub(crate) fn text() -> ContentType {
    ContentType::new("text/plain").expect("valid")
}

pub(crate) fn new(body: &str) -> Creation {
    Creation {
        content_type: Some(text()),
        body: Bytes::copy_from_slice(body.as_bytes()),
        ..Creation::default()
    }
}

pub(crate) fn fork_of(source: &str, at_seq: Option<u64>) -> Creation {
    Creation {
        fork: Some(ForkOf {
            source: at(source),
            at: at_seq,
            beyond: 0,
        }),
        ..Creation::default()
    }
}

pub(crate) fn post(body: &[u8]) -> Append {
    Append {
        content_type: Some(text()),
        body: Bytes::copy_from_slice(body),
        ..Append::default()
    }
}

impl Process {
    pub(crate) async fn create(
        &self,
        stream: &str,
        creation: &Creation,
    ) -> Result<Provision, Error> {
        Ok(self
            .service
            .durable()
            .creator()
            .create_durable(&at(stream), creation)
            .await?
            .1)
    }

    pub(crate) async fn post(&self, stream: &str, post: Append) -> Result<Appended, Error> {
        self.service.durable().append(&at(stream), post).await
    }

    pub(crate) async fn text(&self, stream: &str) -> Result<String, Error> {
        self.text_from(stream, ReadFrom::Start).await
    }

    pub(crate) async fn text_from(&self, stream: &str, from: ReadFrom) -> Result<String, Error> {
        let mut reader = self
            .service
            .durable()
            .read(&at(stream), from, Precondition::NONE)
            .await?;
        let mut all = Vec::new();
        while !reader.is_at_tail() {
            for message in reader.read_messages(1024 * 1024).await? {
                all.extend_from_slice(&message.body);
            }
        }
        Ok(String::from_utf8(all).expect("text"))
    }
}

pub(crate) fn is_gone(outcome: &Result<impl Sized, Error>) -> bool {
    matches!(outcome, Err(Error::StreamNotFound(_)))
}
