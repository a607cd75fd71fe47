//! Models of the library: states, and commands that decide on them.

use std::assert_matches;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};

use futures::future::join_all;
use leat::{
    AppendError, BasinConfig, CommandInput, Condition, Declined, Erase, Error, Leat, Model,
    NewEvent, Query, QueryItem, Record, Stream,
};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::helpers::sides::{SIDES, Side, on_both_sides};

async fn open(side: Side, url: &str) -> (Leat, Stream) {
    let leat = Leat::open(url).await.expect("opened");
    let basin = leat.basin("my-tickets").expect("valid");
    basin
        .ensure(BasinConfig::event_store())
        .await
        .expect("created");
    let stream = side.untyped(&leat, "my-tickets", "shop");
    (leat, stream)
}

fn sale() -> NewEvent {
    NewEvent::new("sold", "1").with_tag("show:1")
}

fn sales() -> QueryItem {
    QueryItem::of_type("sold").with_tag("show:1")
}

/// Counts the sales that have data, and its own calls.
fn sold(calls: &Arc<AtomicUsize>) -> Model<u64> {
    let calls = calls.clone();
    Model::new("sold-1", sales(), 0, move |sold, event| {
        calls.fetch_add(1, Ordering::Relaxed);
        *sold += u64::from(!event.is_erased);
    })
}

async fn sell(stream: &Stream, count: usize) {
    stream
        .append_events(vec![sale(); count], None)
        .await
        .expect("stored");
}

#[tokio::test]
async fn a_state_is_folded_once_and_again_after_an_erasure() {
    for side in SIDES {
        let folder = tempfile::tempdir().expect("a folder");
        let url = folder.path().to_str().expect("text");
        let calls = Arc::default();
        let model = sold(&calls);
        let state_and_calls = async |stream: &Stream| {
            let state = stream.state(&model).await.expect("folded");
            (state, calls.swap(0, Ordering::Relaxed))
        };
        let (_first_process, first) = open(side, url).await;
        assert_eq!(state_and_calls(&first).await, (0, 0));
        sell(&first, 30).await;
        assert_eq!(state_and_calls(&first).await, (30, 30));
        sell(&first, 2).await;
        assert_eq!(state_and_calls(&first).await, (32, 2));
        assert_eq!(state_and_calls(&first).await, (32, 0));

        let (_second_process, second) = open(side, url).await;
        assert_eq!(state_and_calls(&second).await, (32, 2));
        second.erase(Erase::positions([3])).await.expect("erased");
        assert_eq!(state_and_calls(&first).await, (31, 32));
        assert_eq!(state_and_calls(&second).await, (31, 0));

        let with_other_shape = Model::new("sold-1", sales(), Vec::new(), |all, event| {
            all.push(event.position);
        });
        assert_eq!(
            second.state(&with_other_shape).await.expect("folded").len(),
            32
        );
        let last = first.last_event(sales()).await.expect("read");
        assert_eq!(last.map(|event| event.position), Some(31));
        assert_eq!(
            first.last_event(Query::tag("none")).await.expect("read"),
            None
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fold_mixes_no_editions_and_ends_although_other_events_keep_being_erased() {
    for side in SIDES {
        let (_leat, stream) = open(side, "memory:").await;
        sell(&stream, 1_000).await;
        sell(&stream, 4).await;
        let visits = vec![NewEvent::new("visited", "1"); 10];
        stream.append_events(visits, None).await.expect("stored");
        // Each attempt meets one erasure. The first four take a sale from each page, so a mixed state is odd.
        let of_sales = (0..4_u64).map(|position| vec![position, 1_000 + position]);
        let of_visits = (1_004..1_014_u64).map(|position| vec![position]);
        let erasures: VecDeque<_> = of_sales.chain(of_visits).collect();
        let erasures = Arc::new(parking_lot::Mutex::new(erasures));
        let (operator, pending) = (stream.clone(), erasures.clone());
        let model = Model::new("sold-1", sales(), 0_u64, move |sold, event| {
            *sold += u64::from(!event.is_erased);
            if event.position == 0 {
                let positions = pending.lock().pop_front().expect("the fold ends earlier");
                let erasure = Box::pin(operator.erase(Erase::positions(positions)));
                let runtime = tokio::runtime::Handle::current();
                tokio::task::block_in_place(|| runtime.block_on(erasure)).expect("erased");
            }
        });
        assert_eq!(stream.state(&model).await.expect("folded"), 996);

        let left = erasures.lock().len();
        assert_eq!(stream.state(&model).await.expect("folded"), 996);
        assert!(erasures.lock().len() < left, "the state was kept");
    }
}

#[tokio::test]
async fn buyers_in_two_processes_get_exactly_the_seats_that_there_are() {
    for side in SIDES {
        let folder = tempfile::tempdir().expect("a folder");
        let url = folder.path().to_str().expect("text");
        let processes = [open(side, url).await, open(side, url).await];
        for (seats, expected_sales) in [(1_000, 40), (55, 15)] {
            let model = sold(&Arc::default()).counting(sales(), move |sold| seats - sold);
            let decisions = AtomicUsize::new(0);
            let buyers = processes.iter().cycle().take(40).map(|(_, stream)| {
                stream.decide(&model, |sold| {
                    decisions.fetch_add(1, Ordering::Relaxed);
                    Ok::<_, AppendError>(if *sold < seats {
                        vec![sale()]
                    } else {
                        Vec::new()
                    })
                })
            });
            let outcomes = join_all(buyers).await;
            let sales = outcomes
                .into_iter()
                .filter_map(|outcome| outcome.expect("decided"));
            assert_eq!(sales.count(), expected_sales);
            if expected_sales == 40 {
                assert_eq!(decisions.into_inner(), 40, "buyers have failed each other");
            }
        }
    }
}

#[apply(on_both_sides!)]
async fn conflicting_commands_of_one_process_decide_once_each(side: Side) {
    let (_leat, stream) = open(side, "memory:").await;
    let model = sold(&Arc::default());
    let seen = parking_lot::Mutex::new(Vec::new());
    let commands = (0..30).map(|_| {
        stream.decide(&model, |sold| {
            seen.lock().push(*sold);
            Ok::<_, AppendError>(vec![sale()])
        })
    });
    assert!(join_all(commands).await.iter().all(Result::is_ok));
    assert_eq!(seen.into_inner(), Vec::from_iter(0..30));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decision_on_two_models_is_repeated_only_for_the_events_that_conflict() {
    for side in SIDES {
        let (_leat, stream) = open(side, "memory:").await;
        sell(&stream, 1).await;
        let guest = Model::new("visits-1", Query::tag("guest:ann"), 0_u64, |visits, _| {
            *visits += 1;
        });
        let guest = guest.conflicting_with(QueryItem::of_type("banned").with_tag("guest:ann"));
        let model = sold(&Arc::default()).and(guest);
        for (meanwhile, expected) in [
            (
                NewEvent::new("visited", "").with_tag("guest:ann"),
                vec![(1, 0)],
            ),
            (
                NewEvent::new("banned", "").with_tag("guest:ann"),
                vec![(1, 1), (1, 2)],
            ),
            (sale(), vec![(1, 2), (2, 2)]),
        ] {
            let mut meanwhile = Some(meanwhile);
            let mut seen = Vec::new();
            let decided = stream.decide(&model, |state| {
                seen.push(*state);
                if let Some(event) = meanwhile.take() {
                    let append = stream.append_events([event], None);
                    tokio::task::block_in_place(|| {
                        tokio::runtime::Handle::current().block_on(append)
                    })?;
                }
                Ok::<_, AppendError>(vec![NewEvent::new("noted", "")])
            });
            decided.await.expect("decided");
            assert_eq!(seen, expected);
        }
    }
}

/// Sells by a command with this id, and returns the tags that a read has for its event.
async fn sell_once(stream: &Stream, command_id: &str) -> Vec<String> {
    let model = sold(&Arc::default());
    let decided = stream.decide_once(command_id, &model, |_| Ok::<_, AppendError>(vec![sale()]));
    decided.await.expect("decided");
    let last = stream.last_event(sales()).await.expect("read");
    last.expect("stored").tags
}

#[apply(on_both_sides!)]
async fn a_reaction_that_copies_the_tags_of_a_command_finds_its_own_event_and_those_of_others(
    side: Side,
) {
    let (_leat, stream) = open(side, "memory:").await;
    let tags = sell_once(&stream, "copied-into-condition").await;
    let copying = |event_type: &str| {
        let mut item = QueryItem::of_type(event_type);
        item.tags.clone_from(&tags);
        item
    };
    let mut mail = NewEvent::new("mailed", "");
    mail.tags.clone_from(&tags);
    let is_first = Condition::no_match(copying("mailed"));
    stream
        .append_events([mail.clone()], is_first)
        .await
        .expect("stored");
    let found = stream.last_event(copying("mailed")).await.expect("read");
    assert_eq!(found.map(|event| event.position), Some(1));

    let refund = NewEvent::new("refunded", "").with_tag("show:1");
    stream.append_events([refund], None).await.expect("stored");
    for event_type in ["mailed", "refunded"] {
        let condition = Condition::no_match(copying(event_type));
        let outcome = stream.append_events([mail.clone()], condition).await;
        assert!(
            matches!(
                outcome,
                Err(AppendError::Declined(Declined::ConditionFailed { .. }))
            ),
            "{event_type}: {outcome:?}"
        );
    }
}

#[apply(on_both_sides!)]
async fn an_event_keeps_the_tag_of_a_command_for_which_its_model_asks(side: Side) {
    let (_leat, stream) = open(side, "memory:").await;
    let mut mail = NewEvent::new("mailed", "");
    mail.tags = sell_once(&stream, "asked-for").await;
    let mails = QueryItem::of_type("mailed").with_tag("command:asked-for");
    let model = Model::new("mails-1", mails, 0_u64, |mails, _| *mails += 1);
    for is_stored in [true, false] {
        let decided = stream.decide(&model, |mails| {
            Ok::<_, AppendError>(Vec::from_iter((*mails == 0).then(|| mail.clone())))
        });
        assert_eq!(decided.await.expect("decided").is_some(), is_stored);
    }
}

#[tokio::test]
async fn a_state_that_may_be_wrong_is_refused() {
    let (_leat, stream) = open(Side::Embedded, "memory:").await;
    sell(&stream, 1).await;
    let lossy = Model::new("lossy-1", sales(), None, |state, _| {
        *state = Some(None::<u8>);
    });
    let failure = stream.state(&lossy).await;
    assert_matches!(&failure, Err(Error::Invalid(why)) if why.contains("JSON"));

    let placeholder = Record::new("").with_header("leat-lost", "true");
    stream.append([placeholder]).await.expect("stored");
    let failure = stream.state(&sold(&Arc::default())).await;
    assert_matches!(&failure, Err(Error::Invalid(why)) if why.contains("lost event"));
}

#[apply(on_both_sides!)]
async fn a_command_can_run_in_a_task_of_its_own(side: Side) {
    let (_leat, stream) = open(side, "memory:").await;
    let task = tokio::spawn(async move {
        let model = sold(&Arc::default());
        stream
            .decide(&model, |_| Ok::<_, AppendError>(vec![sale()]))
            .await
    });
    assert_matches!(task.await, Ok(Ok(Some(_))));
}

#[apply(simulated_test!)]
async fn a_model_refuses_a_stream_that_has_forgotten_events() {
    let (_leat, stream) = open(Side::Embedded, "memory:").await;
    sell(&stream, 2).await;
    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    stream.append([trim]).await.expect("trimmed");
    // A trim takes effect after ten seconds.
    tokio::time::sleep(std::time::Duration::from_secs(11)).await;
    let failure = stream.state(&sold(&Arc::default())).await;
    assert_matches!(&failure, Err(Error::Invalid(why)) if why.contains("trimmed"));
}

#[apply(on_both_sides!)]
async fn the_scarcest_resource_limits_a_model_whatever_else_it_declares(side: Side) {
    let seats = |model: Model<u64>| model.counting(sales(), |sold| 100 - sold);
    let quota = |model: Model<u64>| model.counting(sales(), |sold| 3 - sold);
    let narrow = |model: Model<u64>| model.conflicting_with(Query::tag("cancelled"));
    let model = || sold(&Arc::default());
    for model in [
        quota(seats(model())),
        seats(quota(model())),
        narrow(quota(model())),
        quota(narrow(model())),
    ] {
        let (_leat, stream) = open(side, "memory:").await;
        let buyers = (0..20).map(|_| {
            stream.decide(&model, |sold| {
                Ok::<_, AppendError>(if *sold < 3 { vec![sale()] } else { Vec::new() })
            })
        });
        assert!(join_all(buyers).await.iter().all(Result::is_ok));
        assert_eq!(stream.state(&model).await.expect("folded"), 3);
    }
}

#[apply(on_both_sides!)]
async fn any_finite_number_survives_in_a_state(side: Side) {
    let (_leat, stream) = open(side, "memory:").await;
    sell(&stream, 500).await;
    let model = Model::new("roots-1", sales(), Vec::new(), |roots, event| {
        roots.push((event.position as f64).sqrt() / 7.0);
    });
    assert_eq!(stream.state(&model).await.expect("folded").len(), 500);
}

#[apply(on_both_sides!)]
async fn a_repeat_with_the_same_input_needs_no_fold_and_any_other_is_compared(side: Side) {
    let (_leat, stream) = open(side, "memory:").await;
    sell(&stream, 30).await;
    let calls = Arc::default();
    let model = sold(&calls);
    let run = async |code: &str, name: &str, seats: usize| {
        let input = CommandInput::new(name, seats).unwrap();
        let stream = stream.clone().with_code_version(code);
        let buy = |_: &u64| Ok::<_, AppendError>(vec![sale(); seats]);
        let outcome = stream.decide_with_input("7", &input, &model, buy).await;
        let has_folded = calls.swap(0, Ordering::Relaxed) > 0;
        outcome.map(|appended| (appended.unwrap().is_repeat, has_folded))
    };
    assert_eq!(run("1", "buy", 2).await.unwrap(), (false, true));
    assert_eq!(run("2", "buy", 2).await.unwrap(), (true, false));
    assert_eq!(run("2", "order", 2).await.unwrap(), (true, true));
    let other = run("2", "buy", 3).await;
    assert_matches!(
        other,
        Err(AppendError::Declined(Declined::IdInUse { position: 30 }))
    );
    let last = stream.last_event(sales()).await.unwrap().unwrap();
    assert_eq!(last.metadata, []);

    stream.erase(Erase::positions([30])).await.unwrap();
    assert_eq!(run("3", "buy", 2).await.unwrap(), (true, false));
    stream.erase(Erase::positions([31])).await.unwrap();
    assert_eq!(run("3", "buy", 2).await.unwrap(), (true, true));
    assert!(run("3", "buy", 3).await.is_err());
}

#[tokio::test]
async fn an_input_has_the_same_hash_as_in_the_other_clients() {
    let vectors = include_str!("../../../integrations/scenarios/vectors/input-hashes.json");
    for vector in serde_json::from_str::<Vec<Value>>(vectors).unwrap() {
        let text = |field: &str| vector[field].as_str().unwrap();
        let value: Value = serde_json::from_str(text("input")).unwrap();
        let mut input = CommandInput::new(text("name"), value).unwrap();
        if let Some(key) = vector["key"].as_str() {
            input = input.with_key(key).unwrap();
        }
        let (_leat, stream) = open(Side::Embedded, "memory:").await;
        let model = sold(&Arc::default());
        let buy = |_: &u64| Ok::<_, AppendError>(vec![sale()]);
        let command = stream.decide_with_input(text("id"), &input, &model, buy);
        command.await.unwrap();
        let records = stream.read(0).await.unwrap().collect().await.unwrap();
        let mut headers = records[0].headers.iter();
        let hash = headers.find(|header| header.name == "client-input-hash");
        assert_eq!(hash.unwrap().value, text("hash"), "{vector}");
    }
    assert!(CommandInput::new("", 1).is_err());
    assert!(CommandInput::new("buy", json!({"ids": [1_u64 << 53]})).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_fold_continues_from_the_state_that_a_faster_one_has_saved() {
    let (_leat, stream) = open(Side::Embedded, "memory:").await;
    for _ in 0..7 {
        sell(&stream, 1_000).await;
    }
    let calls = Arc::new(AtomicUsize::new(0));
    let pause = Arc::new(Barrier::new(2));
    let model = Arc::new(Model::new("sold-1", sales(), 0_u64, {
        let calls = calls.clone();
        let pause = pause.clone();
        move |sold, _| {
            // The first fold waits here while the second one runs.
            if calls.fetch_add(1, Ordering::Relaxed) == 0 {
                block_in_place(|| pause.wait());
                block_in_place(|| pause.wait());
            }
            *sold += 1;
        }
    }));
    let slow = tokio::spawn({
        let stream = stream.clone();
        let model = model.clone();
        async move { stream.state(&model).await }
    });
    pause.wait();
    let fast = stream.state(&model).await;
    pause.wait();
    assert_eq!(fast.unwrap(), 7_000);
    assert_eq!(slow.await.unwrap().unwrap(), 7_000);
    assert!(calls.load(Ordering::Relaxed) <= 7_000 + 5_000);
}
