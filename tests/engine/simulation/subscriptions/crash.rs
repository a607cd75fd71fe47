//! The heartbeats of servers, and the takeover after a crash.

use leat::service::Service;
use serde_json::json;
use tokio::{sync::watch, time::timeout};

use super::clients::Node;
use crate::simulation::plan::{Role, millis};
use crate::simulation::site::Site;
use crate::simulation::{MINUTE, SECOND};

pub(super) const RECEIVER: &str = "crash";
const BASIN: &str = "crash-basin";

/// Renews the heartbeat of a server and watches the others, but only in its first minutes, because pauses of days would
/// take too long to simulate. The others then take the live server for a crashed one, which must do no harm.
pub(super) async fn run_heartbeats(service: Service, stop: watch::Receiver<bool>) {
    let subscriptions = service.subscriptions();
    let both = futures::future::join(
        subscriptions.clone().run_heartbeat(stop),
        subscriptions.clone().take_over_deliveries(),
    );
    let _ = timeout(millis(5 * MINUTE), Box::pin(both)).await;
}

/// Lets a server crash with a delayed event that only it knows of. Another server must deliver it without a sweep.
pub(super) fn check(site: &mut Site) {
    let survivor = site.start(Role::Server);
    let crashing = site.start(Role::Server);
    // The survivor has now looked for subscriptions, and for earlier crashes.
    site.advance(fastrand::u64(40 * SECOND..MINUTE));
    let forever = json!({"retention_policy": {"infinite": {}}});
    let settings = json!({"url": RECEIVER, "stream": "s", "delay_ms": 15 * SECOND});
    let events = json!({"events": [{"type": "t"}]});
    for (method, path, body) in [
        ("PUT", format!("basins/{BASIN}"), json!({})),
        ("PUT", "streams/s".to_owned(), forever),
        ("PUT", format!("basins/{BASIN}/subscriptions/s"), settings),
        ("POST", "streams/s/events".to_owned(), events),
    ] {
        site.complete(crashing, async move |client| {
            let node = Node::new(client);
            let (status, answer) = node.send_in(BASIN, method, &path, "", body).await;
            assert!(status < 300, "{path}: {answer}");
        });
    }
    site.world.processes.truncate(crashing);
    site.advance(45 * SECOND);
    let is_taken_over = site.history.lock().deliveries.is_taken_over;
    assert!(is_taken_over, "no server has taken over after a crash");
    site.world.processes.truncate(survivor);
}
