//! Clients that fold events, save their states, and begin with those of others. They use the HTTP API.

use axum::Router;
use leat::api::{ApiOptions, router};
use serde_json::{Value, json};

use super::STREAM;
use crate::cluster::basin;
use crate::library::send;
use crate::simulation::client::Client;
use crate::simulation::history::{Mark, ORIGIN};
use crate::simulation::ledger::Soundness;
use crate::simulation::{one_in, pick};

/// A fold up to `head`. It has an entry with the name of the fold and the whole event for each match.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Folded {
    stream: String,
    name: &'static str,
    query: Value,
    edition: Value,
    head: u64,
    entries: Vec<Value>,
}

impl Folded {
    /// The records whose content it has.
    fn marks(&self) -> impl Iterator<Item = Mark> {
        self.entries.iter().filter_map(|entry| {
            let secret = entry[1]["metadata"][ORIGIN].as_str()?;
            secret
                .strip_prefix("<secret ")?
                .strip_suffix('>')?
                .parse()
                .ok()
        })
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

    async fn call(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/streams/{path}"))
            .header("s2-basin", basin().as_str());
        let (status, text) = send(&self.router, request, &body.to_string()).await;
        self.client
            .trace(format_args!("< {method} {path}: {status} {text:.300}"));
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn page(&self, fold: &Folded, parameters: &str) -> Option<Value> {
        let path = format!("{}/events/query?{parameters}", fold.stream);
        let (status, page) = self
            .call("POST", &path, &json!({"query": fold.query}))
            .await;
        (status == 200).then_some(page)
    }

    /// Adds all pages of a read to an empty fold. `None` if that fails, or the edition changes meanwhile.
    async fn read(&self, mut fold: Folded, start: &str, end: &str) -> Option<Folded> {
        let limit = pick(&[2, 1_000, 1_000]);
        let mut page = self
            .page(&fold, &format!("{start}&{end}&limit={limit}"))
            .await?;
        fold.edition = page.get("edition")?.clone();
        if let Some(state) = page.get("state") {
            let is_within = state["position"].as_u64() <= page["head"].as_u64();
            assert!(
                is_within,
                "a state lies beyond the head of its page: {page}"
            );
            fold.entries
                .clone_from(state["data"].as_array().expect("entries"));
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

    /// Folds from a state, compares that with the fold of all events, and saves it now or leaves that to a later job.
    pub(super) async fn fold(&self) -> Option<()> {
        let is_of_feed = self.client.plan.feed.is_some() && one_in(4);
        let empty = Folded {
            stream: if is_of_feed {
                "$all".to_owned()
            } else {
                format!("s{STREAM}")
            },
            name: pick(&["one", "one", "one", "two"]),
            query: pick(&[
                json!([{"types": ["type0", "type1"]}]),
                json!([{"types": ["type0", "type1"]}]),
                json!([{"tags": ["tag0"]}]),
            ]),
            edition: Value::Null,
            head: 0,
            entries: Vec::new(),
        };
        let max_age_ms = pick(&[0, 0, 0, 60_000]);
        let began_ms = self.client.host.now_ms();
        let start = format!("state={}&max_age_ms={max_age_ms}", empty.name);
        let folded = self.read(empty.clone(), &start, "").await?;
        if max_age_ms == 0 {
            self.assert_nothing_erased(&folded, began_ms, "a later read");
        }
        if one_in(3) {
            self.client
                .history
                .lock()
                .answers
                .unsaved
                .push(folded.clone());
        } else {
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

    /// Saves a state that any process has folded, perhaps long ago.
    pub(super) async fn save_earlier(&self) {
        let earlier = {
            let unsaved = &mut self.client.history.lock().answers.unsaved;
            (!unsaved.is_empty()).then(|| unsaved.swap_remove(fastrand::usize(..unsaved.len())))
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
        } = folded;
        let body = json!({"name": name, "query": query, "position": head, "edition": edition, "data": entries});
        let sent_ms = self.client.host.now_ms();
        if self.call("PUT", &format!("{stream}/state"), &body).await.0 == 204 {
            self.assert_nothing_erased(folded, sent_ms, "a state that was saved later");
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
