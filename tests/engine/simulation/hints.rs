//! Carries the hints for followers from the owners of streams to other processes, in place of HTTP.
//!
//! Processes run ahead of each other, so hints travel only between short steps, at which all processes have the same time.
//! During the faults, a hint may be lost, or arrive seconds late and after later ones.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};

use super::history::{Request, Response};
use super::site::Site;
use super::workload::call;
use super::world::{Host, World};
use super::{SECOND, one_in, pick};

/// The time between two requests of a server, and the time for which an owner responds. Both are those of production.
const INTERVAL_MS: u64 = 500;
const DURATION_MS: u64 = 600;
const STEP_MS: u64 = 20;
/// Hints travel only at the start of a long pause, because no call lasts longer.
const STEPS_MS_MAX: u64 = 10 * SECOND;

/// Passes a hint to its follower.
type Delivery = Box<dyn FnOnce() + Send>;

/// The response of an owner that is still open.
struct OpenResponse {
    follower: Arc<Host>,
    ends_ms: u64,
    hints: BoxStream<'static, Delivery>,
}

/// A hint on its way.
struct SentHint {
    follower: Arc<Host>,
    arrives_ms: u64,
    delivery: Delivery,
}

#[derive(Default)]
pub(super) struct HintNetwork {
    next_request_ms: u64,
    responses: Vec<OpenResponse>,
    sent: Vec<SentHint>,
    pub(super) delivered: usize,
}

impl HintNetwork {
    /// Like [`World::run_for`], with hints.
    pub(super) fn run_for(&mut self, world: &mut World, ms: u64) {
        let end_ms = world.now_ms + ms;
        let steps_end_ms = world.now_ms + ms.min(STEPS_MS_MAX);
        while world.now_ms < steps_end_ms {
            world.run_for(STEP_MS.min(steps_end_ms - world.now_ms));
            self.request(world);
            self.respond(world);
            self.deliver(world);
        }
        world.run_for(end_ms - world.now_ms);
    }

    /// Lets each process ask the owners of its followed streams, if that is due. A frozen owner does not respond.
    fn request(&mut self, world: &World) {
        if world.now_ms < self.next_request_ms {
            return;
        }
        self.next_request_ms = world.now_ms + INTERVAL_MS;
        let find_owner = |address: &str| {
            let owner = world.running().find(|owner| owner.host.name == address)?;
            Some(owner.service.owners())
        };
        for follower in world.running() {
            for hints in follower.enter(|| follower.service.owners().ask_for_hints(find_owner)) {
                self.responses.push(OpenResponse {
                    follower: follower.host.clone(),
                    ends_ms: world.now_ms + DURATION_MS,
                    hints,
                });
            }
        }
    }

    /// Sends the hints that the owners have now.
    fn respond(&mut self, world: &World) {
        let has_faults = world.network.has_faults.load(Ordering::Relaxed);
        self.responses
            .retain(|response| world.now_ms < response.ends_ms);
        for response in &mut self.responses {
            while let Some(Some(delivery)) = response.hints.next().now_or_never() {
                if has_faults && one_in(10) {
                    continue;
                }
                let delay_ms_max = if has_faults {
                    pick(&[0, 0, 100, 3 * SECOND])
                } else {
                    0
                };
                self.sent.push(SentHint {
                    follower: response.follower.clone(),
                    arrives_ms: world.now_ms + fastrand::u64(..=delay_ms_max),
                    delivery,
                });
            }
        }
    }

    /// Passes on the hints that have arrived. A frozen follower gets them when it continues.
    fn deliver(&mut self, world: &World) {
        for follower in world.running() {
            let has_arrived = |hint: &mut SentHint| {
                Arc::ptr_eq(&hint.follower, &follower.host) && hint.arrives_ms <= world.now_ms
            };
            for hint in self.sent.extract_if(.., has_arrived) {
                let trace = &world.network.trace;
                trace.line(world.now_ms, format_args!("{} < hint", follower.host.name));
                follower.enter(hint.delivery);
                self.delivered += 1;
            }
        }
    }
}

/// After the faults, an idle follower gets an append of the owner, and then one of any process, within three seconds.
pub(super) fn check_follower(site: &mut Site) {
    let start = |site: &Site, process: usize, request: Request| {
        let client = site.client(process);
        let runtime = &site.world.processes[process].runtime;
        runtime.spawn(async move { call(&client, 0, request).await })
    };
    let append = |site: &mut Site, process: usize| {
        let batch = site.workload(0, |workload| workload.batch(Vec::new()));
        let appended = start(site, process, Request::Append(batch));
        site.advance(SECOND);
        let response = appended.now_or_never().expect("the append has ended");
        response.expect("no panic")
    };
    for writer in [0, site.any_process()] {
        append(site, 0);
        append(site, 0);
        let follow = Request::Read {
            from: 0,
            follow_ms: 6 * SECOND,
        };
        let follower = start(site, 1, follow);
        site.advance(3 * SECOND);
        let appended = append(site, writer);
        site.advance(2 * SECOND);
        let followed = site.complete(1, |_| follower).expect("no panic");
        assert_matches!(appended, Response::Done(_));
        assert_eq!(followed, appended, "a follower misses an append");
    }
}
