//! Clients that fold events, save their states, and begin with those of others. They use the HTTP API.

use axum::Router;
use leat::api::{ApiOptions, router};
use serde_json::{Value, json};

use super::STREAM;
use crate::helpers::cluster::basin;
use crate::helpers::requests::send;
use crate::simulation::client::Client;
use crate::simulation::erasure::erase;
use crate::simulation::history::{Mark, marks_in};
use crate::simulation::ledger::{Soundness, Wanted};
use crate::simulation::workload::any_tag;
use crate::simulation::{one_in, pick};

/// A fold up to `head`. It has an entry with the name of the fold and the whole event for each match.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Folded {
    stream: String,
    name: &'static str,
    query: Value,
    edition: Value,
    /// The `history` and `oldest` of its pages.
    bounds: Value,
    head: u64,
    entries: Vec<Value>,
}

impl Folded {
    /// The records whose content it has.
    fn marks(&self) -> Vec<Mark> {
        marks_in(json!(self.entries).to_string().as_bytes())
    }

    /// What a state of this fold is valid for.
    fn label(&self) -> Value {
        json!({"name": self.name, "query": self.query, "bounds": self.bounds})
    }

    /// Continues with the state of a page.
    fn begin_with(&mut self, state: &Value, page: &Value) {
        assert_eq!(
            state["data"]["label"],
            self.label(),
            "a state was saved for another question, history or first event"
        );
        assert!(
            state["position"].as_u64() <= page["head"].as_u64(),
            "a state lies beyond the head of its page: {page}"
        );
        let entries = state["data"]["entries"].as_array().expect("entries");
        let is_gone = |entry: &Value| entry[1]["position"].as_u64() < page["oldest"].as_u64();
        assert!(
            !entries.iter().any(is_gone),
            "a state has events that its page no longer has: {page}"
        );
        self.entries.clone_from(entries);
    }
}

pub(super) struct Folder<'a> {
    client: &'a Client,
    router: Router,
}

impl<'a> Folder<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        let router = router(client.service.clone(), ApiOptions::default());
        Self { client, router }
    }

    pub(super) async fn call(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/streams/{path}"))
            .header("s2-basin", basin().as_str());
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, text) = send(&self.router, request, &body).await;
        self.client
            .trace(format_args!("< {method} {path}: {status} {text:.300}"));
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn page(&self, fold: &Folded, parameters: &str) -> Option<Value> {
        self.query(&fold.stream, &fold.query, parameters).await
    }

    async fn query(&self, stream: &str, query: &Value, parameters: &str) -> Option<Value> {
        let path = format!("{stream}/events/query?{parameters}");
        let sent_ms = self.client.host.now_ms();
        let (status, page) = self.call("POST", &path, &json!({"query": query})).await;
        if status != 200 {
            return None;
        }
        let is_current = !parameters.contains("max_age_ms");
        let since_ms = if is_current { sent_ms } else { 0 };
        let times_ms = since_ms..self.client.host.now_ms();
        let editions = &mut self.client.history.lock().answers.editions;
        let ledger = self.client.ledger.lock();
        editions.note(stream, &page, &times_ms, &ledger);
        if let Some(saved_in) = page["state"]["data"]["edition"].as_str() {
            editions.assert_not_dropped(stream, saved_in, since_ms, &ledger);
        }
        drop(ledger);
        Some(page)
    }

    /// Reads all events again and again, so that a change often falls into a read.
    pub(super) async fn watch(&self) -> Option<()> {
        let stream = self.any_stream(2);
        for _ in 0..8 {
            let page = self.query(&stream, &json!([]), "").await?;
            if page.get("edition").is_none() {
                let path = format!("{stream}/index");
                self.call("PUT", &path, &json!({})).await;
            }
        }
        Some(())
    }

    pub(super) async fn drop_states(&self) {
        let stream = self.any_stream(4);
        let sent_ms = self.client.host.now_ms();
        let path = format!("{stream}/state");
        if self.call("DELETE", &path, &Value::Null).await.0 == 204 {
            let times_ms = sent_ms..self.client.host.now_ms();
            let editions = &mut self.client.history.lock().answers.editions;
            editions.note_drop(stream, times_ms);
        }
    }

    /// The stream of events, or once in so many times the feed.
    pub(super) fn any_stream(&self, feed_once_in: u32) -> String {
        if self.client.plan.feed.is_some() && one_in(feed_once_in) {
            "$all".to_owned()
        } else {
            format!("s{STREAM}")
        }
    }

    /// Adds all pages of a read to an empty fold. `None` if that fails, or the edition changes meanwhile.
    async fn read(&self, mut fold: Folded, start: &str, end: &str) -> Option<Folded> {
        let limit = pick(&[2, 1_000, 1_000]);
        let mut page = self
            .page(&fold, &format!("{start}&{end}&limit={limit}"))
            .await?;
        fold.edition = page.get("edition")?.clone();
        fold.bounds = json!([page["history"], page["oldest"]]);
        if let Some(state) = page.get("state") {
            fold.begin_with(state, &page);
        }
        loop {
            for event in page["events"].as_array().expect("events") {
                fold.entries.push(json!([fold.name, event]));
            }
            if page["has_more"] == false {
                fold.head = page["head"].as_u64()?;
                return Some(fold);
            }
            page = self
                .page(&fold, &format!("after={}&{end}", page["next"]))
                .await?;
            if page["edition"] != fold.edition {
                return None;
            }
        }
    }

    fn any_fold(&self) -> Folded {
        Folded {
            stream: self.any_stream(4),
            name: pick(&["one", "one", "one", "two"]),
            query: pick(&[
                json!([{"types": ["type0", "type1"]}]),
                json!([{"types": ["type0", "type1"]}]),
                json!([{"tags": ["tag0"]}]),
            ]),
            edition: Value::Null,
            bounds: Value::Null,
            head: 0,
            entries: Vec::new(),
        }
    }

    pub(super) async fn fold(&self) -> Option<()> {
        self.check(self.any_fold()).await
    }

    /// Uses one fold before and after erasures, so that its state often meets them. Few events have the tag of its query.
    pub(super) async fn fold_around_erasures(&self) {
        let plan = &self.client.plan;
        let empty = Folded {
            query: json!([{"tags": [any_tag(plan)]}]),
            ..self.any_fold()
        };
        let path = format!("{}/index", empty.stream);
        self.call("PUT", &path, &json!({})).await;
        if let Some(folded) = self.read(empty.clone(), "", "").await {
            self.save(&folded).await;
        }
        for _ in 0..pick(&[1, 1, 2]) {
            erase(self.client, STREAM, Wanted::Tag(any_tag(plan))).await;
        }
        // A state that no later save replaces is left to the cleanup.
        if !one_in(3) {
            self.check(empty).await;
        }
    }

    /// Folds from a state, compares that with the fold of all events, and mostly saves it. A later job may save it, too.
    async fn check(&self, empty: Folded) -> Option<()> {
        let may_be_old = one_in(4);
        let max_age = if may_be_old { "&max_age_ms=60000" } else { "" };
        let began_ms = self.client.host.now_ms();
        let start = format!("state={}{max_age}", empty.name);
        let folded = self.read(empty.clone(), &start, "").await?;
        if !may_be_old {
            self.assert_nothing_erased(&folded, began_ms, "a later read");
        }
        let history = &self.client.history;
        history.lock().answers.folds.push(folded.clone());
        if !one_in(3) {
            self.save(&folded).await;
        }

        let whole = self
            .read(empty, "", &format!("before={}", folded.head + 1))
            .await?;
        // A page may have begun in one edition, and ended in the next.
        let afterwards = self.page(&whole, "limit=1").await?;
        let is_comparable =
            whole.edition == folded.edition && afterwards["edition"] == folded.edition;
        // Between a loss and its repair, a server may know nothing of it.
        let is_sound = self.client.ledger.lock().soundness != Soundness::Damaged;
        let has_recovered = self.client.history.lock().answers.has_recovered;
        if is_comparable && (is_sound || has_recovered) {
            assert_eq!(
                folded, whole,
                "the fold from a state differs from that of all events"
            );
        }
        Some(())
    }

    /// Saves a state that any process has folded: mostly the newest, or else one from long ago.
    pub(super) async fn save_earlier(&self) {
        let earlier = {
            let folds = &self.client.history.lock().answers.folds;
            let any = fastrand::usize(..=folds.len());
            folds.iter().nth_back(pick(&[0, 0, any])).cloned()
        };
        if let Some(folded) = earlier {
            self.save(&folded).await;
        }
    }

    async fn save(&self, folded: &Folded) {
        let Folded {
            stream,
            name,
            query,
            edition,
            head,
            entries,
            ..
        } = folded;
        let data = json!({"label": folded.label(), "edition": edition, "entries": entries});
        let body = json!({"name": name, "query": query, "position": head, "edition": edition, "data": data});
        let sent_ms = self.client.host.now_ms();
        if self.call("PUT", &format!("{stream}/state"), &body).await.0 == 204 {
            self.assert_nothing_erased(folded, sent_ms, "a state that was saved later");
            // Like a read, the save has found its edition current.
            let shown = json!({"edition": edition});
            let times_ms = sent_ms..self.client.host.now_ms();
            let editions = &mut self.client.history.lock().answers.editions;
            editions.note(stream, &shown, &times_ms, &self.client.ledger.lock());
        }
    }

    fn assert_nothing_erased(&self, folded: &Folded, at_ms: u64, what: &str) {
        let ledger = self.client.ledger.lock();
        for mark in folded.marks() {
            assert!(
                ledger.may_show(mark, at_ms),
                "{what} has the erased record {mark}"
            );
        }
    }
}
