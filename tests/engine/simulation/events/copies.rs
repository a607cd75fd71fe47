//! Readers that keep a copy of events, as a view does, and learn of erasures by their marks.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::folds::Folder;
use super::releases::Release;
use crate::simulation::client::Client;
use crate::simulation::history::marks_in;
use crate::simulation::ledger::{PLACEHOLDER, Soundness};
use crate::simulation::{one_in, pick};

/// Copies of one seed. They are few, so that each is advanced often.
const COPIES_MAX: usize = 4;

/// The matches of a query up to a position, with all erasures up to a mark.
#[derive(Clone, Debug, Default)]
pub(super) struct EventCopy {
    stream: String,
    query: Value,
    history: String,
    mark: String,
    after: Value,
    /// The copy has no earlier events, because erasures do not reach what the stream has lost.
    oldest: u64,
    events: BTreeMap<u64, Value>,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    all: BTreeMap<usize, EventCopy>,
    /// Whether any process may have dropped a list of erased positions.
    has_earlier_release: bool,
}

/// Why a copy was not advanced.
enum Failure {
    Passing,
    /// The reader must begin again.
    Final,
}

impl EventCopy {
    fn add_events(&mut self, page: &Value) {
        for event in page["events"].as_array().expect("events") {
            let position = event["position"].as_u64().expect("a position");
            self.events.insert(position, event.clone());
        }
        self.forget_before(page["oldest"].as_u64().expect("a position"));
    }

    fn forget_before(&mut self, oldest: u64) {
        self.oldest = self.oldest.max(oldest);
        self.events = self.events.split_off(&self.oldest);
    }
}

pub(super) struct Copier<'a> {
    client: &'a Client,
    api: Folder<'a>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        let api = Folder::new(client);
        Self { client, api }
    }

    fn copies<T>(&self, use_them: impl FnOnce(&mut Copies) -> T) -> T {
        use_them(&mut self.client.history.lock().answers.copies)
    }

    /// Lets the commits of this process drop the fields that an earlier release does not know, or ends that.
    pub(super) fn change_release(&self, release: Release) {
        self.copies(|copies| copies.has_earlier_release |= release == Release::WithoutLists);
        let current = &mut self.client.host.state.lock().earlier_release;
        *current = current.xor(Some(release));
    }

    /// Advances a copy that any process has left, or begins one.
    pub(super) async fn advance_any(&self) {
        let slot = fastrand::usize(..COPIES_MAX);
        match self.copies(|copies| copies.all.get(&slot).cloned()) {
            Some(copy) => self.advance(slot, copy, one_in(3)).await,
            None => self.begin(slot).await,
        }
    }

    pub(super) async fn advance_all(&self) {
        for (slot, copy) in self.copies(|copies| copies.all.clone()) {
            self.advance(slot, copy, false).await;
        }
    }

    async fn begin(&self, slot: usize) {
        let empty = EventCopy {
            stream: self.api.any_stream(2),
            query: pick(&[json!([]), json!([{"types": ["type0", "type1"]}])]),
            ..EventCopy::default()
        };
        let limit = pick(&[2, 1_000, 1_000]);
        let Ok(page) = self.page(&empty, &format!("limit={limit}")).await else {
            return;
        };
        let Some(mark) = page["mark"].as_str() else {
            let path = format!("{}/index", empty.stream);
            self.api.call("PUT", &path, &json!({})).await;
            return;
        };
        let mut copy = EventCopy {
            history: page["history"].as_str().expect("a history").to_owned(),
            mark: mark.to_owned(),
            after: page["next"].clone(),
            ..empty
        };
        copy.add_events(&page);
        self.copies(|copies| copies.all.insert(slot, copy));
    }

    async fn advance(&self, slot: usize, mut copy: EventCopy, may_be_old: bool) {
        let began_ms = self.client.host.now_ms();
        match self.catch_up(&mut copy, may_be_old).await {
            Ok(()) => self.copies(|copies| copies.all.insert(slot, copy.clone())),
            Err(Failure::Passing) => return,
            Err(Failure::Final) => return drop(self.copies(|copies| copies.all.remove(&slot))),
        };
        if !may_be_old {
            self.assert_nothing_erased(&copy, began_ms);
            self.compare_with_new_read(copy).await;
        }
    }

    async fn catch_up(&self, copy: &mut EventCopy, may_be_old: bool) -> Result<(), Failure> {
        let max_age_ms = if may_be_old { 60_000 } else { 0 };
        loop {
            let EventCopy { after, mark, .. } = &*copy;
            let limit = pick(&[5, 1_000, 1_000]);
            let parameters =
                format!("after={after}&since={mark}&limit={limit}&max_age_ms={max_age_ms}");
            let page = self.page(copy, &parameters).await?;
            copy.mark = page["mark"].as_str().expect("a mark").to_owned();
            copy.forget_before(page["oldest"].as_u64().expect("a position"));
            let erased: Vec<(u64, u64)> =
                serde_json::from_value(page["erased"].clone()).expect("ranges");
            for (first, last) in erased {
                self.read_again(copy, first, last).await?;
            }
            copy.add_events(&page);
            copy.after = page["next"].clone();
            if page["has_more"] == false {
                return Ok(());
            }
        }
    }

    /// Reads the events of a copy in a range again, in a version that is as new as its mark. It keeps that mark.
    async fn read_again(&self, copy: &mut EventCopy, first: u64, last: u64) -> Result<(), Failure> {
        let first = first.max(copy.oldest);
        let end = copy.after.as_u64().map_or(0, |after| after.min(last) + 1);
        let mut after = json!(first.checked_sub(1));
        let mut has_more = first < end;
        while has_more {
            let mark = &copy.mark;
            let parameters = format!("after={after}&before={end}&since={mark}&max_age_ms=60000");
            let page = self.page(copy, &parameters).await?;
            copy.add_events(&page);
            after = page["next"].clone();
            has_more = page["has_more"] == true;
        }
        Ok(())
    }

    async fn page(&self, copy: &EventCopy, parameters: &str) -> Result<Value, Failure> {
        let EventCopy {
            stream,
            query,
            history,
            ..
        } = copy;
        let path = format!("{stream}/events/query?history={history}&{parameters}");
        let (status, page) = self.api.call("POST", &path, &json!({"query": query})).await;
        if page["code"] == "unknown_mark" {
            assert!(
                self.may_have_unknown_marks(),
                "nothing has made this mark unknown: {path}"
            );
        }
        match status {
            200 => Ok(page),
            404 | 409 => Err(Failure::Final),
            _ => Err(Failure::Passing),
        }
    }

    /// Repairs and erased placeholders begin another index, and an earlier release drops the list.
    fn may_have_unknown_marks(&self) -> bool {
        let has_earlier_release = self.copies(|copies| copies.has_earlier_release);
        let ledger = self.client.ledger.lock();
        let mut records = ledger.sent.values();
        let has_placeholders = records.any(|sent| sent.terms.event_type == PLACEHOLDER);
        let may_be_repaired = !ledger.is_intact() || self.client.plan.has_damage();
        has_earlier_release || has_placeholders || may_be_repaired
    }

    fn assert_nothing_erased(&self, copy: &EventCopy, began_ms: u64) {
        let ledger = self.client.ledger.lock();
        for record in marks_in(json!(copy.events).to_string().as_bytes()) {
            assert!(
                ledger.may_show(record, began_ms),
                "a copy of {} has kept the erased record {record}",
                copy.stream
            );
        }
    }

    /// Unlike the ledger, this also knows what a copy must have after a repair or a restore.
    async fn compare_with_new_read(&self, mut copy: EventCopy) -> Option<()> {
        let end = copy.after.as_u64()? + 1;
        let page = self.page(&copy, &format!("before={end}")).await.ok()?;
        // A page may show later erasures than its mark.
        let afterwards = self.page(&copy, "limit=1").await.ok()?;
        let is_comparable = page["has_more"] == false && afterwards["mark"] == copy.mark;
        // Between a loss and its repair, a server may know nothing of it.
        let is_sound = self.client.ledger.lock().soundness != Soundness::Damaged;
        let has_recovered = self.client.history.lock().answers.has_recovered;
        if is_comparable && (is_sound || has_recovered) {
            let mut new = EventCopy {
                oldest: copy.oldest,
                ..EventCopy::default()
            };
            new.add_events(&page);
            copy.forget_before(new.oldest);
            assert_eq!(
                copy.events, new.events,
                "a copy of {} differs from a new read",
                copy.stream
            );
        }
        Some(())
    }
}
