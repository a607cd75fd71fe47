//! Receivers of subscriptions in Node, with the libraries of Standard Webhooks.

use crate::replaceable_server::{ReplaceableServer, Replacement};
use crate::support::{server::ServerOptions, tools};

#[test]
fn receivers_verify_calls_and_may_answer_in_unusual_ways() {
    let mut script = tools::node_script("tests/conformance/webhooks", "receivers.mjs");
    let python = tools::python_script("standard_webhooks");
    script.arg(python.get_program()).args(python.get_args());
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 3);
}
