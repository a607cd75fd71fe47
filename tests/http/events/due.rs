//! The due time of an event.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use leat::types::time::Clock;
use serde_json::{Value, json};

use super::{page, post, server};

/// The start of the year 2030.
const DUE_MS: u64 = 1_893_456_000_000;

#[apply(simulated_test!)]
async fn a_due_time_is_rounded_up_and_outlives_a_repeat_and_an_erasure() {
    let client = server().await;
    for (id, given, stored) in [
        ("a", json!(DUE_MS - 999), json!(DUE_MS)),
        (
            "b",
            json!("2030-01-01T00:59:59.000001+01:00"),
            json!(DUE_MS),
        ),
        ("c", json!("1969-07-20T20:17:00Z"), json!(0)),
        ("d", Value::Null, Value::Null),
    ] {
        for due_at in [given, stored.clone()] {
            let event = json!({"type": "due", "tags": [id], "id": id, "data": 1, "due_at": due_at});
            post(&client, json!({"events": [event]})).await.is(200);
        }
        for is_dry_run in [true, false] {
            let selection = json!({"query": [{"tags": [id]}], "dry_run": is_dry_run});
            let erased = client
                .post("/streams/s/erase")
                .json(&selection)
                .send()
                .await;
            assert!(erased.is(200).json().to_string().is_ascii());
            let events = &page(&client, &format!("tag={id}")).await["events"];
            assert_eq!(events[0]["due_at"], stored);
            assert_eq!(events[0]["tags"], json!([id]));
            assert_eq!(events[1], Value::Null);
        }
    }
}

#[apply(simulated_test!)]
async fn a_retry_keeps_the_first_due_time_and_a_waiting_timer_cannot_be_moved() {
    const HOUR_MS: u64 = 3_600_000;
    let client = server().await;
    let in_hours = |hours: u64| json!(Clock::system().now_ms() + hours * HOUR_MS);
    let append = async |id: &str, due_at: Value| {
        let timer = json!({"type": "due", "id": "second", "due_at": due_at});
        post(
            &client,
            json!({"events": [{"type": "signed", "id": id}, timer]}),
        )
        .await
    };
    let first = in_hours(1);
    append("a", first.clone()).await.is(200);
    append("without", Value::Null).await.is(200);
    let stored = page(&client, "").await["events"].take();

    tokio::time::sleep(Duration::from_millis(HOUR_MS / 2)).await;
    let retry = append("a", in_hours(1)).await.is(200).json();
    assert_eq!(retry, super::receipt(&client, 0, 1).await);
    for (id, due_at, position) in [
        ("a", in_hours(0), 0),
        ("a", in_hours(8), 0),
        ("a", Value::Null, 0),
        ("without", in_hours(1), 2),
    ] {
        let refusal = append(id, due_at).await.is(409).json();
        assert_eq!(refusal["code"], "id_in_use");
        assert_eq!(refusal["position"], position);
        let message = refusal["message"].to_string();
        assert!(message.contains("keep the id, and compute the time of a timer from the event"));
        assert!(message.contains("use a new id"));
    }

    // The timer has fired, and the reaction that has set it is retried.
    tokio::time::sleep(Duration::from_millis(HOUR_MS / 2)).await;
    for due_at in [in_hours(1), in_hours(24), Value::Null] {
        let receipt = append("a", due_at).await.is(200).json();
        let details = json!([{"code": "other_due_time", "position": 0}]);
        assert_eq!(receipt["warning_details"], details);
        assert!(
            receipt["warning"]
                .to_string()
                .contains("the stored time stays")
        );
    }
    assert_eq!(append("a", first).await.is(200).json(), retry);
    assert_eq!(page(&client, "").await["events"], stored);
}

#[apply(simulated_test!)]
async fn a_bad_due_time_is_refused_with_its_cause_and_nothing_is_stored() {
    let client = server().await;
    for (due_at, tags, cause) in [
        (json!("2030-01-01T00:00:00"), 0, "lacks its time zone"),
        (json!("2030-01-01"), 0, "a time with its zone"),
        (json!(DUE_MS / 1_000), 0, "looks like seconds"),
        (json!(DUE_MS * 1_000), 0, "before the year 2200"),
        (json!("9999-12-31T23:59:59Z"), 0, "before the year 2200"),
        (json!(-1), 0, "whole milliseconds"),
        (json!(1_893_456_000.5), 0, "whole milliseconds"),
        (json!(DUE_MS), 99, "at most 98 tags"),
    ] {
        let timer = json!({"type": "due", "tags": vec!["a"; tags], "due_at": due_at});
        let answer = post(&client, json!({"events": [{"type": "fine"}, timer]})).await;
        let error = answer.is(422).json().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(page(&client, "").await["events"], json!([]));
}

/// This also fixes the stored form.
#[apply(simulated_test!)]
async fn only_one_pair_of_reserved_tags_that_agrees_is_a_due_time() {
    let client = server().await;
    let header = |ending: &str| {
        let value = [b"\xffk7Qz2w", ending.as_bytes()].concat();
        [BASE64_STANDARD.encode("tag"), BASE64_STANDARD.encode(value)]
    };
    for (endings, due_at) in [
        ("m31557600 s1893456000", Some(DUE_MS)),
        ("m31557601 s1893456000", None),
        ("m31557600 s01893456000", None),
        ("m31557600 s1893456000 s1893456001", None),
        ("s1893456000", None),
    ] {
        let headers: Vec<_> = endings.split(' ').map(header).collect();
        let append = client
            .post("/streams/s/records")
            .header("s2-format", "base64");
        let records = json!({"records": [{"headers": headers}]});
        append.json(&records).send().await.is(200);
        let event = &page(&client, "backwards=true").await["events"][0];
        assert_eq!(event["due_at"], json!(due_at), "{endings}");
        assert_eq!(event["tags"], json!([]));
    }
}
