//! What only a connected stream meets: round trips, lost responses, gateways, and several servers.

use std::assert_matches;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Router, body::to_bytes};
use futures::TryStreamExt;
use leat::reactions::{FailureKind, Handler, ReactionError, Subscription};
use leat::typed::{CommandError, EventDraft, EventError, EventModel};
use leat::{
    CommandInput, Condition, Declined, Erase, Error, Leat, Query, QueryItem, Record,
    StreamConfigLayer,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

use crate::fault::Fault;
use crate::helpers::cluster::Cluster;
use crate::helpers::read_models::Payments;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, events_of, paid, shop_in};

const SECOND: Duration = Duration::from_secs(1);
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(8);

/// Passes requests to two servers in turn. A redirect leads to the same URL.
struct Gateway {
    servers: [Router; 2],
    faults: Mutex<VecDeque<Option<Fault>>>,
    requests: Mutex<Vec<String>>,
}

impl Gateway {
    /// Sets the faults of the next requests. A request with `None` passes.
    fn plan(&self, faults: impl IntoIterator<Item = impl Into<Option<Fault>>>) {
        *self.faults.lock() = faults.into_iter().map(Into::into).collect();
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }
}

async fn pass(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let url = request.uri().to_string();
    let server = gateway.servers[gateway.requests.lock().len() % 2].clone();
    gateway
        .requests
        .lock()
        .push(format!("{} {url}", request.method()));
    let fault = gateway.faults.lock().pop_front().flatten();
    let status_of = |status: u16| StatusCode::from_u16(status).expect("a status");
    match fault {
        Some(Fault::Answer(status)) => {
            return (status_of(status), [("location", url)]).into_response();
        }
        Some(Fault::AnswerBody(body)) => return body.into_response(),
        Some(Fault::Delay(time)) => sleep(time).await,
        _ => {}
    }
    let Ok(Ok(response)) = timeout(GATEWAY_TIMEOUT, server.oneshot(request)).await else {
        return StatusCode::GATEWAY_TIMEOUT.into_response();
    };
    match fault {
        Some(Fault::AnswerAfterApply(status)) => status_of(status).into_response(),
        Some(Fault::HangAfterApply) => std::future::pending().await,
        Some(Fault::TruncateAfterApply) => {
            let body = to_bytes(response.into_body(), usize::MAX)
                .await
                .expect("a body");
            body.slice(..body.len() - 1).into_response()
        }
        None | Some(Fault::Delay(_)) => response,
        Some(fault) => panic!("the gateway cannot inject {fault:?}"),
    }
}

/// A connected stream with one event, its gateway, and an embedded handle of the same stream.
async fn connect() -> (Shop, Arc<Gateway>, Shop) {
    let cluster = Cluster::new();
    let process = || Leat::over(cluster.process().service);
    let embedded = shop_in(&process()).await;
    embedded.append([ShopEvent::Closed]).await.expect("stored");
    let gateway = Arc::new(Gateway {
        servers: [process().local_router(), process().local_router()],
        faults: Mutex::default(),
        requests: Mutex::default(),
    });
    let router = Router::new().fallback(pass).with_state(gateway.clone());
    let shop = Shop::over_router(router, BASIN, "shop").expect("valid");
    (shop, gateway, embedded)
}

fn stock_of(order: u64, units: u64) -> EventModel<u64, ShopEvent> {
    EventModel::capacity(QueryItem::tag(format!("order:{order}")), units)
}

fn pay<S>(_: &S) -> Result<Vec<ShopEvent>, !> {
    Ok(vec![paid(1)])
}

#[apply(simulated_test!)]
async fn a_command_needs_two_requests_also_with_several_models_and_an_id() {
    let (shop, gateway, _) = connect().await;
    let input = CommandInput::new("pay", 1).unwrap();
    // A retry that reads other orders than it has stored must decide on the earlier states, which takes a second read.
    for (models, requests_of_retry) in [(1, 1), (7, 2)] {
        let model: EventModel<Vec<u64>, _> = (1..=models).map(|order| stock_of(order, 9)).collect();
        shop.decide(&model, pay).await.unwrap();
        assert_eq!(gateway.take_requests().len(), 2);
        shop.decide_once(&format!("once-{models}"), &model, pay)
            .await
            .unwrap();
        assert_eq!(gateway.take_requests().len(), 2);
        for requests in [2, requests_of_retry] {
            shop.decide_with_input(&format!("input-{models}"), &input, &model, pay)
                .await
                .unwrap();
            assert_eq!(gateway.take_requests().len(), requests);
        }
    }
    let long_list: EventModel<Vec<u64>, _> = (1..=17).map(|order| stock_of(order, 9)).collect();
    assert_eq!(shop.state(&long_list).await.unwrap()[..2], [3, 9]);
    assert_eq!(gateway.take_requests().len(), 3);
}

#[apply(simulated_test!)]
async fn a_command_searches_its_id_again_if_a_fold_has_read_further() {
    let (shop, gateway, embedded) = connect().await;
    for _ in 0..2 {
        embedded.append(vec![paid(1); 600]).await.unwrap();
    }
    let stock = stock_of(1, 9_000);
    gateway.plan([None, Some(Fault::Delay(2 * SECOND))]);
    let rival = async {
        sleep(SECOND).await;
        embedded.decide_once("twice", &stock, pay).await.unwrap()
    };
    let (slow, _) = tokio::join!(shop.decide_once("twice", &stock, pay), rival);
    assert!(slow.unwrap().unwrap().is_repeat);
}

#[apply(simulated_test!)]
async fn appends_and_commands_are_stored_once_whatever_happens_to_a_response() {
    let (shop, gateway, embedded) = connect().await;
    let lost = [200, 204, 499, 502].map(Fault::AnswerAfterApply);
    let refused = [307, 308, 408, 409, 429, 503].map(Fault::Answer);
    let faults = [
        &lost[..],
        &refused[..],
        &[Fault::TruncateAfterApply, Fault::HangAfterApply][..],
    ]
    .concat();
    let stock = stock_of(1, 99).without_saved_state();
    for (index, fault) in faults.into_iter().enumerate() {
        gateway.plan([fault]);
        assert!(
            !shop.append([paid(1)]).await.unwrap().is_repeat,
            "{fault:?}"
        );
        gateway.plan([Some(fault), None, Some(fault)]);
        assert!(
            !shop.decide(&stock, pay).await.unwrap().unwrap().is_repeat,
            "{fault:?}"
        );
        assert_eq!(
            events_of(&embedded, Query::tag("order:1")).await.len(),
            2 * (index + 1)
        );
    }
}

#[apply(simulated_test!)]
async fn an_append_stays_indefinite_unless_its_condition_settles_it() {
    let (shop, gateway, embedded) = connect().await;
    for (faults, is_indefinite) in [
        (vec![Fault::AnswerAfterApply(502), Fault::Answer(403)], true),
        (vec![Fault::AnswerAfterApply(200); 999], true),
        (vec![Fault::Answer(501)], true),
        (vec![Fault::Answer(429); 999], false),
        (vec![Fault::Answer(301)], false),
        (vec![Fault::Answer(303)], false),
        (vec![Fault::Answer(307); 9], false),
    ] {
        gateway.plan(faults);
        let error = shop.append([paid(1)]).await.unwrap_err();
        assert_eq!(error.is_indefinite(), is_indefinite, "{error}");
    }
    assert_eq!(events_of(&embedded, Query::tag("order:1")).await.len(), 2);

    gateway.plan([Fault::Answer(502)]);
    let declined = shop
        .append_if(Condition::no_match(Query::all()), [paid(1)])
        .await;
    assert_matches!(
        declined,
        Err(EventError::Declined(Declined::ConditionFailed {
            position: 0
        }))
    );

    // The command must not decide again in a new history, which may be a backup with its first attempt.
    gateway.plan([None, Some(Fault::HangAfterApply)]);
    let stock = stock_of(1, 9);
    let delete = async {
        sleep(SECOND).await;
        embedded.untyped().delete().await.unwrap();
    };
    let (decided, ()) = tokio::join!(shop.decide(&stock, pay), delete);
    assert_matches!(decided, Err(CommandError::Failed(error)) if error.is_indefinite());
}

#[apply(simulated_test!)]
async fn a_failed_read_is_an_outage_that_parks_nothing_and_quotes_no_event() {
    let (shop, gateway, embedded) = connect().await;
    embedded
        .append([ShopEvent::Noted("private".to_owned())])
        .await
        .unwrap();
    for (fault, secs) in [
        (Fault::TruncateAfterApply, 30),
        (Fault::Answer(401), 0),
        (Fault::Answer(404), 0),
    ] {
        gateway.plan(vec![fault; 999]);
        let began = Instant::now();
        let error = shop.last(Query::all()).await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), secs);
        assert!(
            !error.is_indefinite() && !format!("{error:?}").contains("private"),
            "{error}"
        );
        assert_eq!(ReactionError::from(error).kind(), FailureKind::Unavailable);
    }
}

#[apply(simulated_test!)]
async fn reads_follow_redirects_and_go_alone_if_a_gateway_refuses_their_combination() {
    let (shop, gateway, _) = connect().await;
    gateway.plan([403, 301, 302].map(Fault::Answer));
    assert_eq!(
        shop.state(&stock_of(1, 5).and(stock_of(2, 6)))
            .await
            .unwrap(),
        (5, 6)
    );
}

#[apply(simulated_test!)]
async fn a_combined_read_is_retried_only_after_a_429() {
    let (shop, gateway, _) = connect().await;
    let stock = stock_of(1, 9).without_saved_state();
    let not_from_leat = Fault::AnswerBody("<html>");
    for (id, fault, expected) in [
        ("outage", Fault::Answer(503), 1),
        ("silence", Fault::HangAfterApply, 1),
        ("cut", Fault::TruncateAfterApply, 1),
        ("page", not_from_leat, 1),
        ("throttled", Fault::Answer(429), 2),
    ] {
        gateway.plan([fault]);
        shop.decide_once(id, &stock, pay).await.unwrap().unwrap();
        let requests = gateway.take_requests();
        let combined = requests.iter().filter(|line| line.contains("events/query"));
        assert_eq!(combined.count(), expected, "{requests:?}");
    }

    gateway.plan([Fault::Answer(429); 999]);
    let error = shop.state(&stock.and(stock_of(2, 9))).await.unwrap_err();
    assert_matches!(error, EventError::Store(Error::RateLimited(_)));
    let requests = gateway.take_requests();
    assert!(requests.iter().all(|line| line.contains("events/query")));
}

#[apply(simulated_test!)]
async fn a_follower_fits_its_wait_to_a_gateway_and_outlasts_a_restart() {
    let (shop, gateway, embedded) = connect().await;
    let mut events = shop.follow(Query::tag("order:1")).await.unwrap();
    timeout(60 * SECOND, events.try_next()).await.unwrap_err();
    let requests = gateway.take_requests();
    assert!(
        requests.len() < 15 && requests.last().unwrap().contains("wait=6"),
        "{requests:?}"
    );

    gateway.plan([Fault::Answer(502); 20]);
    sleep(GATEWAY_TIMEOUT).await;
    embedded.append([paid(2), paid(1)]).await.unwrap();
    assert_eq!(events.try_next().await.unwrap().unwrap().position, 2);
}

#[apply(simulated_test!)]
async fn a_follower_of_an_empty_stream_notices_that_its_first_events_are_gone() {
    let (shop, _, embedded) = connect().await;
    embedded.untyped().delete().await.unwrap();
    let mut events = shop.follow(Query::all()).await.unwrap();
    embedded.append([paid(1), paid(2)]).await.unwrap();
    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    embedded.untyped().append([trim]).await.unwrap();
    sleep(11 * SECOND).await;
    let error = events.try_next().await.unwrap_err();
    assert_matches!(
        error,
        EventError::Declined(Declined::EventsGone { oldest: 1 })
    );
}

#[apply(simulated_test!)]
async fn a_catch_up_asks_for_the_end_once_and_a_select_needs_one_request() {
    let (shop, gateway, embedded) = connect().await;
    for _ in 0..3 {
        embedded.append(vec![paid(1); 700]).await.unwrap();
    }
    let payments = Payments::new();
    for requests in [4, 1] {
        assert_eq!(payments.select(&shop).await.unwrap().len(), 2_100);
        assert_eq!(gateway.take_requests().len(), requests);
    }
}

#[apply(simulated_test!)]
async fn long_reads_continue_if_the_end_of_the_stream_is_unknown() {
    let (shop, gateway, embedded) = connect().await;
    for _ in 0..2 {
        embedded.append(vec![paid(1); 600]).await.unwrap();
    }
    gateway.plan([None, Some(Fault::HangAfterApply)]);
    assert_eq!(events_of(&shop, Query::tag("order:1")).await.len(), 1_200);
    assert_eq!(gateway.take_requests().len(), 3);

    gateway.plan([None, Some(Fault::HangAfterApply)]);
    assert_eq!(Payments::new().select(&shop).await.unwrap().len(), 1_200);
    assert_eq!(gateway.take_requests().len(), 3);
}

#[apply(simulated_test!)]
async fn a_read_model_waits_while_only_other_events_arrive() {
    let (shop, gateway, embedded) = connect().await;
    gateway.plan([Fault::Delay(SECOND); 9]);
    let payments = Payments::new();
    let write = async {
        for _ in 0..20 {
            embedded.append([ShopEvent::Closed]).await.unwrap();
            sleep(SECOND / 4).await;
        }
    };
    let (kept, ()) = tokio::join!(timeout(5 * SECOND, shop.keep_current(&payments)), write);
    assert!(kept.is_err());
    let requests = gateway.take_requests();
    assert!(requests[2].contains("wait=20"), "{requests:?}");
}

#[apply(simulated_test!)]
async fn a_refused_command_reads_once_also_after_a_wait_for_its_turn() {
    let (shop, gateway, _) = connect().await;
    gateway.plan([Fault::Delay(SECOND / 100)]);
    let stock = stock_of(1, 0);
    let refuse = |_: &u64| Ok::<Vec<ShopEvent>, !>(Vec::new());
    let decided = tokio::join!(shop.decide(&stock, refuse), shop.decide(&stock, refuse));
    assert_matches!(decided, (Ok(None), Ok(None)));
    assert_eq!(gateway.take_requests().len(), 2);
}

#[apply(simulated_test!)]
async fn an_erasure_may_be_slow_but_is_indefinite_if_it_stalls_or_fails_halfway() {
    let (shop, gateway, embedded) = connect().await;
    embedded.append([paid(1)]).await.unwrap();
    let request = || Erase::matching(Query::tag("order:1"));
    let incomplete =
        Fault::AnswerBody(r#"{"records":0,"copies":0,"searched":1,"is_complete":false}"#);
    for (faults, is_indefinite) in [
        (vec![Fault::Answer(403)], false),
        (vec![incomplete, Fault::Answer(403)], true),
        (vec![incomplete; 999], true),
    ] {
        gateway.plan(faults);
        let error = shop.erase(request()).await.unwrap_err();
        assert_eq!(error.is_indefinite(), is_indefinite, "{error}");
    }
    gateway.plan([Fault::Delay(25 * SECOND); 9]);
    assert!(shop.erase(request()).await.unwrap().is_complete);
}

#[apply(simulated_test!)]
async fn calls_that_http_cannot_serve_fail_without_a_request() {
    let (shop, gateway, _) = connect().await;
    let stream = shop.untyped();
    let untyped = [
        stream.ensure(StreamConfigLayer::default()).await,
        stream.delete().await,
        stream.delete_and_erase().await.map(drop),
        stream.append([Record::new("")]).await.map(drop),
        stream.append_at(1, [Record::new("")]).await.map(drop),
        stream.tail().await.map(drop),
        stream.read(0).await.map(drop),
        stream.follow(0).await.map(drop),
    ];
    let typed = [
        shop.subscribe("work", Subscription::to_handler()).await,
        Handler::new(&shop).start().await,
    ];
    for outcome in untyped
        .map(|outcome| outcome.map_err(EventError::Store))
        .into_iter()
        .chain(typed)
    {
        assert_matches!(
            outcome,
            Err(EventError::Store(Error::Invalid(why))) if why.contains("`Leat::open`")
        );
    }
    let draft = || EventDraft::new(paid(1));
    for (draft, expected) in [
        (draft().with_metadata("binary", vec![255]), "UTF-8"),
        (
            draft().with_metadata("a", "1").with_metadata("a", "2"),
            "only once",
        ),
        (draft().with_metadata("large", "x".repeat(2 << 20)), "1 MiB"),
    ] {
        let error = shop.append([draft]).await.unwrap_err();
        assert!(
            !error.is_unavailable() && error.to_string().contains(expected),
            "{error}"
        );
    }
    assert!(gateway.take_requests().is_empty());
}

#[test]
fn no_message_shows_a_token_or_a_password() {
    for (url, token, is_valid) in [
        ("http://ann:secret@127.0.0.1", None, false),
        ("http://127.0.0.1?link=secret", None, false),
        ("s3://secret", None, false),
        ("http://127.0.0.1", Some("Bearer secret"), false),
        ("http://127.0.0.1/v1/", Some("secret\n"), true),
    ] {
        let stream = Shop::connect(url, token, BASIN, "shop").map(|shop| shop.untyped().clone());
        assert_eq!(stream.is_ok(), is_valid, "{url}");
        assert!(!format!("{stream:?}").contains("secret"), "{stream:?}");
    }
}

fn payment(order: u64) -> EventDraft<ShopEvent> {
    EventDraft::new(paid(order)).with_id(format!("payment-{order}"))
}

#[apply(simulated_test!)]
async fn the_retry_of_a_batch_skips_what_the_lost_attempt_has_stored() {
    let (shop, gateway, embedded) = connect().await;
    shop.append([payment(1)]).await.unwrap();
    gateway.plan([Fault::AnswerAfterApply(502)]);
    let batch = shop.append_skipping_stored([2, 1, 3].map(payment)).await;
    let batch = batch.unwrap();
    assert_eq!(
        (batch.positions, batch.skipped),
        (vec![2, 1, 3], vec![0, 1, 2])
    );
    assert_eq!(events_of(&embedded, Query::all()).await.len(), 4);
}

#[apply(simulated_test!)]
async fn a_batch_never_takes_the_response_to_an_ordinary_append_for_its_own() {
    let (shop, gateway, _) = connect().await;
    gateway.plan([Fault::AnswerBody(r#"{"first":1,"last":1}"#); 1_000]);
    let failed = shop.append_skipping_stored([payment(1)]).await.unwrap_err();
    assert!(failed.is_indefinite(), "{failed}");
}

/// Runs a call of which the first `passed` requests succeed. The response to the next one never arrives, and the events
/// of order 1 are erased before its retry.
async fn with_erasure_before_retry<T>(
    (gateway, embedded): (&Gateway, &Shop),
    passed: usize,
    call: impl Future<Output = T>,
) -> T {
    gateway.plan([vec![None; passed], vec![Some(Fault::HangAfterApply)]].concat());
    let erase = async {
        sleep(5 * SECOND).await;
        let request = Erase::matching(Query::tag("order:1"));
        embedded.erase(request).await.expect("erased");
    };
    tokio::join!(call, erase).0
}

#[apply(simulated_test!)]
async fn a_call_completes_although_its_events_are_erased_before_its_retry() {
    let (shop, gateway, embedded) = connect().await;
    let sides = (&*gateway, &embedded);
    let append = shop.append([paid(1), paid(1)]);
    let appended = with_erasure_before_retry(sides, 0, append).await.unwrap();
    assert_eq!((appended.first, appended.last), (1, 2));

    let stock = stock_of(2, 9).without_saved_state();
    let decided = with_erasure_before_retry(sides, 1, Box::pin(shop.decide(&stock, pay))).await;
    let decided = decided.unwrap().unwrap();
    assert_eq!((decided.first, decided.is_repeat), (3, false));
    assert!(decided.events.unwrap()[0].data.is_err());
}

#[apply(simulated_test!)]
async fn an_erased_event_with_the_callers_own_id_leaves_an_outcome_unknown() {
    let (shop, gateway, embedded) = connect().await;
    let own = EventDraft::new(paid(1)).with_id("own");
    embedded.append([own.clone()]).await.unwrap();
    embedded.erase(Erase::positions([1])).await.unwrap();

    gateway.plan([Fault::Answer(502)]);
    let unknown = shop.append([own.clone()]).await.unwrap_err();
    assert!(unknown.is_indefinite(), "{unknown}");
    assert!(unknown.to_string().contains("use a new id"), "{unknown}");

    let stock = stock_of(2, 9).without_saved_state();
    // This command only searches for its id, so the erased event cannot be its own.
    gateway.plan([None, Some(Fault::AnswerAfterApply(502))]);
    let refused = shop.decide(&stock, |_| Ok::<_, !>(vec![own.clone()])).await;
    assert_matches!(
        refused,
        Err(CommandError::Failed(EventError::Declined(
            Declined::IdOfErasedEvent { position: 1, .. }
        )))
    );
}

#[apply(simulated_test!)]
async fn a_command_reads_its_events_if_the_receipt_has_no_timestamp() {
    let (shop, gateway, embedded) = connect().await;
    embedded.append([paid(1)]).await.unwrap();
    let stock = stock_of(1, 9).without_saved_state();
    let receipt = Some(Fault::AnswerBody(r#"{"first":1,"last":1}"#));
    gateway.plan([None, receipt]);
    let decided = shop.decide(&stock, pay).await.unwrap().unwrap();
    let stored = embedded.last(Query::all()).await.unwrap().unwrap();
    assert_eq!(decided.events.unwrap(), [stored]);

    gateway.plan([None, receipt, Some(Fault::Answer(403))]);
    let decided = shop.decide(&stock, pay).await.unwrap().unwrap();
    assert_eq!(decided.first, 1);
    assert!(decided.events.is_err());
}
