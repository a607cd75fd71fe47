//! The calls that only an open store serves: plain records, the lifecycle of a stream, and started handlers.

use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use leat_events::Result;
use leat_events::library::backend::{Backend, DirectHandler, RecordSource, StoreBackend};
use leat_events::library::{closed, event_error::EventResult, invalid};

use crate::library::Leat;
use crate::library::embedded::{Embedded, handlers};
use crate::runtime::task::in_operation;
use crate::service::s2::{ReadEvent, ReadSession, StreamRef};
use crate::types::record::{
    AppendAck, AppendInput, FencingToken, ReadRequest, Record, SequencedRecord, StreamPosition,
};
use crate::types::{config::StreamConfigLayer, erasure::Erased};

#[async_trait]
impl StoreBackend for Embedded {
    async fn ensure(&self, target: &StreamRef, config: StreamConfigLayer) -> Result<()> {
        let streams = self.0.open_service()?.streams();
        let ensure = streams.ensure_config(&target.basin, &target.name, config);
        in_operation(ensure.boxed()).await?;
        Ok(())
    }

    async fn delete(&self, target: &StreamRef) -> Result<()> {
        let streams = self.0.open_service()?.streams();
        Ok(streams.delete_stream(&target.basin, &target.name).await?)
    }

    async fn delete_and_erase(&self, target: &StreamRef) -> Result<Erased> {
        let erasures = self.0.open_service()?.erasures();
        Ok(erasures.erase_stream(&target.basin, &target.name).await?)
    }

    async fn append_records(
        &self,
        target: &StreamRef,
        records: Vec<Record>,
        match_seq_num: Option<u64>,
        fencing_token: Option<FencingToken>,
    ) -> Result<AppendAck> {
        let input = AppendInput::new(records, match_seq_num, fencing_token).map_err(invalid)?;
        let records = self.0.open_service()?.records();
        let appended = in_operation(records.append(target, input).boxed()).await;
        self.announce_appends(target).await;
        Ok(appended?)
    }

    async fn tail(&self, target: &StreamRef) -> Result<StreamPosition> {
        Ok(self.0.open_service()?.records().check_tail(target).await?)
    }

    async fn read_records(&self, target: &StreamRef, from: u64) -> Result<Box<dyn RecordSource>> {
        let source = ServiceRecords::open(&self.0, target, ReadRequest::until_tail(from)).await?;
        Ok(Box::new(source))
    }

    async fn follow_records(&self, target: &StreamRef, from: u64) -> Result<Box<dyn RecordSource>> {
        let source = ServiceRecords::open(&self.0, target, ReadRequest::following(from)).await?;
        Ok(Box::new(source))
    }

    async fn start_handler(
        &self,
        handler: Box<dyn DirectHandler>,
        poll_interval: Duration,
    ) -> EventResult<()> {
        handlers::start(&self.0, handler, poll_interval).await
    }
}

/// One read of plain records from the service.
#[derive(Debug)]
pub(in crate::library) struct ServiceRecords {
    leat: Leat,
    pub(in crate::library) session: ReadSession,
    is_following: bool,
}

impl ServiceRecords {
    pub(in crate::library) async fn open(
        leat: &Leat,
        target: &StreamRef,
        request: ReadRequest,
    ) -> Result<Self> {
        let is_following = request.wait_secs.is_none();
        let records = leat.open_service()?.records();
        Ok(Self {
            session: records.read_session(target, request).boxed().await?,
            leat: leat.clone(),
            is_following,
        })
    }
}

#[async_trait]
impl RecordSource for ServiceRecords {
    async fn next_batch(&mut self) -> Result<Poll<Option<Vec<SequencedRecord>>>> {
        let mut draining = self.leat.draining().subscribe();
        let event = tokio::select! {
            biased;
            () = draining.wait_for(|is_draining| *is_draining).map(drop) => (!self.is_following).then(|| Err(closed())),
            event = self.session.next_event() => event.map(|event| event.map_err(Into::into)),
        };
        Ok(match event.transpose()? {
            Some(ReadEvent::Batch(batch)) => Poll::Ready(Some(batch.records)),
            Some(ReadEvent::Heartbeat(_)) => Poll::Pending,
            None => Poll::Ready(None),
        })
    }

    fn next_seq_num(&self) -> u64 {
        self.session.reader().next_seq_num()
    }
}
