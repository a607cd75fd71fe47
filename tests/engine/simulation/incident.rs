//! Crashes, freezes and network faults of one process.

use super::plan::Incident;
use super::world::{Monotonic, World};
use super::{SECOND, pick};

/// Lets something happen to a process. Some freezes last for `long_ms`. Sweeps and backups are left to the scenario.
pub(super) fn inject(world: &mut World, index: usize, incident: Incident, long_ms: u64) {
    let (host, network) = (world.processes[index].host.clone(), world.network.clone());
    network.trace.line(world.now_ms, format_args!("{} ! {incident:?}", host.name));
    let until_ms = world.now_ms + fastrand::u64(..pick(&[SECOND, 4 * SECOND, 15 * SECOND]));
    match incident {
        Incident::Crash | Incident::Restart => {
            let new = world.start(host.role, network.plan.options(host.role));
            world.processes.swap(index, new);
            world.processes.pop();
        }
        Incident::Freeze => {
            let until_ms = until_ms + pick(&[0, 0, long_ms]);
            world.processes[index].freeze(until_ms, pick(&[Monotonic::Runs, Monotonic::Stops]));
        }
        Incident::CutOff => host.state.lock().cut_off = ("", until_ms),
        Incident::PartlyCutOff => host.state.lock().cut_off = (pick(&["index/", "data/"]), until_ms),
        Incident::HeldResponses => host.state.lock().held_ms = until_ms,
        Incident::Congestion => host.state.lock().congested_ms = until_ms,
        Incident::ClockStep => network.set_skew(&host, fastrand::i64(-3_000..3_000)),
        Incident::Sweep | Incident::Backup | Incident::Prune => {}
    }
}
