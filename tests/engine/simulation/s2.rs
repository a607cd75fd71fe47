//! Sends requests for S2 streams.

use leat::api::{self, ApiOptions};
use leat::service::s2::{ReadEvent, StreamRef};
use leat::service::{Service, ServiceError as Error, ServiceResult as Result};
use leat::types::config::{BasinConfig, Patch, StreamConfigLayer, StreamConfigPatch};
use leat::types::encryption::EncryptionKey;
use leat::types::name::ContainerName;
use leat::types::record::{
    self, AppendAck, AppendInput, BeyondTail, FencingToken, Header, ReadRequest, Record,
    SequencedRecord,
};

use super::client::Client;
use super::history::{Batch, COMMAND, Clause, Mark, ReadStart, Request, Response, Status, body};
use super::ledger::{PLACEHOLDER, Terms};
use super::plan::{Kind, Plan, millis};
use super::{SECOND, one_in, pick};
use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{self, basin};

pub(super) fn target(plan: &Plan, stream: usize) -> StreamRef {
    let Kind::S2(retention) = plan.streams[stream] else {
        panic!("s{stream} is no S2 stream")
    };
    let key =
        |_| EncryptionKey::new("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=").expect("valid");
    StreamRef {
        config: StreamConfigLayer {
            retention_policy: Some(retention),
            ..StreamConfigLayer::default()
        },
        key: plan.cipher.map(key),
        ..cluster::target(&format!("s{stream}"))
    }
}

fn input(client: &Client, batch: &Batch) -> AppendInput {
    let record = |mark: &Mark| {
        let mut record = cluster::record(body(*mark).as_bytes());
        record.timestamp = one_in(4).then(|| fastrand::u64(..5_000));
        if client.plan.has_terms() {
            let Terms { event_type, tags } = client.ledger.lock().sent[mark].terms.clone();
            if event_type == PLACEHOLDER {
                record = record.with_header("leat-lost", "true");
            }
            record = record
                .with_header("type", event_type)
                .with_header("id", mark.to_string());
            record = tags
                .into_iter()
                .fold(record, |record, tag| record.with_header("tag", tag));
        }
        record
    };
    let command = |name: &'static str, body: &[u8]| Record {
        headers: vec![Header {
            name: "".into(),
            value: name.into(),
        }],
        ..cluster::record(body)
    };
    let mut records: Vec<_> = batch
        .records
        .iter()
        .filter(|mark| **mark != COMMAND)
        .map(record)
        .collect();
    let mut tail = None;
    let mut token = None;
    for clause in &batch.clauses {
        match *clause {
            Clause::AtTail(expected) => tail = Some(expected),
            Clause::Token(length) => {
                token = Some(FencingToken::new("a".repeat(length)).expect("short"));
            }
            Clause::Fence(length) => records.push(command("fence", &b"a".repeat(length))),
            Clause::Trim(to) => records.push(command("trim", &to.to_be_bytes())),
            _ => {}
        }
    }
    AppendInput::new(records, tail, token).expect("valid")
}

fn acknowledged(client: &Client, ack: AppendAck) -> Response {
    let mut history = client.history.lock();
    history.note_timestamp((ack.incarnation, ack.start.seq_num), ack.start.timestamp);
    history.note_timestamp((ack.incarnation, ack.end.seq_num - 1), ack.end.timestamp);
    Response::Done(Status::of(ack.incarnation, ack.end.seq_num))
}

pub(super) async fn call(client: &Client, stream: usize, request: Request) -> Response {
    let service = &client.service;
    let target = target(&client.plan, stream);
    let StreamRef {
        basin,
        name,
        config,
        ..
    } = &target;
    let call = client.begin(stream, request.clone());
    let outcome = match request {
        Request::Create(..) => match service
            .streams()
            .create_stream(basin, name, *config, None)
            .await
        {
            Err(error @ Error::BasinNotFound(_)) => Ok(Response::Failed(error.to_string())),
            outcome => outcome.map(|_| Response::done()),
        },
        Request::Append(batch) => service
            .records()
            .append(&target, input(client, &batch))
            .await
            .map(|ack| {
                assert_eq!(
                    ack.end.seq_num - ack.start.seq_num,
                    batch.records.len() as u64
                );
                if ack.tail != ack.end {
                    let tail = Response::Done(Status::of(ack.incarnation, ack.tail.seq_num));
                    client.imply(call, stream, Request::CheckTail, tail);
                }
                acknowledged(client, ack)
            }),
        Request::Configure(class, retention) => {
            let storage_class = Patch::Set(class);
            let retention_policy = Patch::Set(retention);
            let patch = StreamConfigPatch {
                storage_class,
                retention_policy,
                ..StreamConfigPatch::default()
            };
            service
                .streams()
                .reconfigure_stream(basin, name, patch)
                .await
                .map(|_| Response::done())
        }
        Request::CheckTail => service
            .records()
            .check_tail(&target)
            .await
            .map(|tail| Response::Done(Status::tail(tail.seq_num))),
        Request::Read { from, follow_ms } => read(client, (call, stream), from, follow_ms).await,
        Request::Delete => service
            .streams()
            .delete_stream(basin, name)
            .await
            .map(|()| Response::done()),
        Request::Snapshot(_) | Request::CopyTo { .. } => panic!("S2 has no {request:?}"),
    };
    let response = client.judge(outcome.unwrap_or_else(Response::from));
    client.end(call, response.clone());
    response
}

/// Reads up to the tail, and then follows the stream for some time.
async fn read(
    client: &Client,
    (call, stream): (usize, usize),
    from: u64,
    follow_ms: u64,
) -> Result<Response> {
    let start = record::ReadStart::SeqNum(from);
    let limits = record::ReadLimits::default();
    let request = ReadRequest {
        start,
        beyond_tail: BeyondTail::Clamp,
        limits,
        wait_secs: None,
    };
    let session = client
        .service
        .records()
        .read_session(&target(&client.plan, stream), request)
        .await?;
    let mut session = session.in_batches_of(pick(&[2_000, u64::MAX]));
    let incarnation = session.incarnation();
    let mut next = None;
    let mut note = |event| {
        let (first, records, tail) = match event {
            ReadEvent::Batch(batch) => (batch.records[0].seq_num, batch.records, batch.tail),
            ReadEvent::Heartbeat(tail) => {
                (tail.seq_num.max(next.unwrap_or(0)), Vec::new(), Some(tail))
            }
        };
        assert!(
            next.is_none_or(|next| next <= first) || !client.is_intact(),
            "a reader of s{stream} goes back to {first}"
        );
        let start = ReadStart {
            call,
            incarnation,
            from: next.unwrap_or(from),
            first,
            at_ms: client.host.now_ms(),
        };
        client.history.lock().read_starts.push(start);
        client.note_read(call, incarnation, first, &records);
        next = Some(first + records.len() as u64);
        tail.map(|tail| Response::Done(Status::of(incarnation, tail.seq_num)))
    };
    let mut response = loop {
        if let Some(response) = note(session.next_event().await.expect("the read has no limit")?) {
            break response;
        }
    };
    let until = tokio::time::Instant::now() + millis(follow_ms);
    while follow_ms > 0
        && let Ok(event) = tokio::time::timeout_at(until, session.next_event()).await
    {
        client.imply(call, stream, Request::CheckTail, response.clone());
        response = note(event.expect("the read has no limit")?).unwrap_or(response);
    }
    Ok(response)
}

/// Sends batches in one session, without waiting for their responses.
pub(super) async fn session(client: &Client, stream: usize, batches: Vec<Batch>) {
    let opening = client.begin(stream, Request::CheckTail);
    let session = match client
        .service
        .records()
        .append_session(&target(&client.plan, stream))
        .await
    {
        Ok(session) => session,
        Err(error) => return client.end(opening, error.into()),
    };
    client.end(opening, Response::done());
    let has_pipelining = client.plan.has_pipelining;
    let pauses_ms = if has_pipelining {
        [0, 5, 20, 40]
    } else {
        [0, 10, 60, SECOND]
    };
    let mut responses = Vec::new();
    for batch in batches {
        let input = input(client, &batch);
        // An input counts against the write window by its memory.
        let memory = if has_pipelining {
            session.memory().try_take(input.metered_bytes() as usize)
        } else {
            None
        };
        let prepared = session.prepare(input).await;
        let call = client.begin(stream, Request::Append(batch));
        let client = client.clone();
        let outcome = session.submit(prepared, memory);
        responses.push(tokio::spawn(async move {
            let response = match outcome.await {
                Ok(ack) => acknowledged(&client, ack),
                // The session has ended, or its stream was replaced.
                Err(error @ (Error::Invalid(_) | Error::StreamNotFound(_))) => {
                    Response::Failed(error.to_string())
                }
                Err(error) => error.into(),
            };
            client.end(call, response);
        }));
        tokio::time::sleep(millis(pick(&pauses_ms))).await;
    }
    if one_in(3) {
        // The client disconnects. Batches that are still under way may or may not be committed.
        session.abandon();
    }
    futures::future::try_join_all(responses)
        .await
        .expect("no panic");
}

pub(super) async fn ensure_basin(client: &Client) -> Response {
    let config = BasinConfig {
        create_stream_on_append: client.plan.creates_on_use,
        create_stream_on_read: client.plan.creates_on_read(),
        stream_cipher: client.plan.cipher,
        ..BasinConfig::default()
    };
    client
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .map_or_else(Response::from, |_| Response::done())
}

/// Deletes the basin, which deletes each of its streams at some later time.
pub(super) async fn delete_basin(client: &Client) {
    let streams = client
        .plan
        .streams
        .iter()
        .enumerate()
        .filter(|(_, kind)| !kind.is_durable());
    let calls: Vec<_> = streams
        .map(|(stream, _)| client.begin(stream, Request::Delete))
        .collect();
    if let Err(error) = client.service.basin_deletion().delete_basin(&basin()).await {
        calls
            .into_iter()
            .for_each(|call| client.end(call, error.clone().into()));
    }
}

/// Protects a basin or bucket against removals, or ends that.
pub(super) async fn protect(client: &Client, container: &ContainerName) {
    let path = format!(
        "/v1/{}s/{}/protection",
        container.kind(),
        container.as_str()
    );
    let router = api::router(client.service.clone(), ApiOptions::default());
    let body = format!(r#"{{"protected":{}}}"#, one_in(2));
    let (status, ..) =
        crate::helpers::requests::send(&router, http::Request::put(&path), &body).await;
    client.trace(format_args!("< {path} {body}: {status}"));
}

/// The records of a stream or feed from a position on, without a trace in the history. An absent stream has none.
pub(super) async fn records(
    service: &Service,
    target: &StreamRef,
    mut from: u64,
) -> Result<Vec<SequencedRecord>> {
    let mut all = Vec::new();
    loop {
        let records = match service.read_once(target, cluster::from_seq(from)).await {
            Err(Error::BeyondTail { .. } | Error::StreamNotFound(_)) => return Ok(all),
            batch => batch?.records,
        };
        let Some(last) = records.last() else {
            return Ok(all);
        };
        from = last.seq_num + 1;
        all.extend(records);
    }
}
