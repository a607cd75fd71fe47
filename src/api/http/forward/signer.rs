//! Signatures by which the servers of a store recognise each other.
//!
//! A forwarded request carries the client's token, and the URL of a server may be stale or forged. So a server must
//! first sign a random challenge, together with its URL, the id of its process and the id of the store. The key is
//! derived from the root token. Servers without a common root token therefore do not forward to each other.
//!
//! A copy of the store has the same id, so that signature does not show which store a process uses: see `store_check.rs`.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::api::http::security::auth::Auth;
use crate::types::id::random_hex;

/// Header of a health check with a random text that the other server must sign. So no other process gets requests with
/// tokens, even if it can write to the bucket and names itself in a journal, or has the address of a former server.
const CHALLENGE: HeaderName = HeaderName::from_static("leat-challenge");
/// Header with the signature, in the response. In the request, it is that of the server that asks.
const PROOF: HeaderName = HeaderName::from_static("leat-proof");
/// Header of a health check with the URL of the server that asks, so that both servers know each other after it.
const SERVER: HeaderName = HeaderName::from_static("leat-server");
/// Header of a readiness check by another server. It has a signature, because such a check costs a write.
const PROBE: HeaderName = HeaderName::from_static("leat-probe");
/// Header with the id of the object that the other server must read back.
const READ_BACK: HeaderName = HeaderName::from_static("leat-read-back");
/// Header with a [`ProcessId`]: beside a signature, that of the signer, and otherwise that of the process which must
/// handle a forwarded request, or has handled it.
pub(super) const PROCESS: HeaderName = HeaderName::from_static("leat-process");

/// The random id of one run of a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ProcessId(pub(super) HeaderValue);

impl ProcessId {
    pub(super) fn random() -> Self {
        Self(HeaderValue::try_from(random_hex()).expect("digits are a valid header"))
    }

    /// The process that these headers name.
    pub(super) fn named_in(headers: &HeaderMap) -> Option<Self> {
        headers.get(PROCESS).cloned().map(Self)
    }

    /// The id in a form without spaces, so that it cannot be confused with the rest of a signed statement.
    fn encoded(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.0.as_bytes())
    }
}

/// Signs for this server, and checks the signatures of others.
#[derive(Debug)]
pub(super) struct Signer {
    /// URL of this server. It is empty in a signer that only asks for hints.
    pub(super) address: String,
    pub(super) process: ProcessId,
    /// Id of the store.
    store: String,
    /// Source of the root token, from which all servers derive the same key.
    auth: Auth,
}

impl Signer {
    pub(super) fn new(address: String, store: String, auth: Auth) -> Self {
        Self {
            address,
            process: ProcessId::random(),
            store,
            auth,
        }
    }

    /// Headers of a health check that asks for a proof and introduces this server.
    pub(super) fn ask(&self, challenge: &str) -> HeaderMap {
        let mut headers = self.prove(challenge);
        headers.extend(header(CHALLENGE, challenge));
        headers.extend(header(SERVER, &self.address));
        headers
    }

    /// Headers with the answer to the challenge in a health check, if it has one.
    pub(super) fn answer(&self, request: &HeaderMap) -> HeaderMap {
        let challenge = text(request, CHALLENGE);
        challenge.map(|text| self.prove(text)).unwrap_or_default()
    }

    fn prove(&self, challenge: &str) -> HeaderMap {
        let statement = self.statement(&self.process, &self.address, challenge);
        let mut headers = self.sign(PROOF, &statement);
        headers.insert(PROCESS, self.process.0.clone());
        headers
    }

    /// URL of the server that has sent a health check, if it proves that.
    pub(super) fn sender<'a>(&self, request: &'a HeaderMap) -> Option<&'a str> {
        let challenge = text(request, CHALLENGE)?;
        let server = text(request, SERVER)?;
        self.proven_process(server, challenge, request)?;
        Some(server)
    }

    /// The process that runs at this URL, if the headers have its answer to a challenge.
    pub(super) fn proven_process(
        &self,
        address: &str,
        challenge: &str,
        headers: &HeaderMap,
    ) -> Option<ProcessId> {
        let process = ProcessId::named_in(headers)?;
        let statement = self.statement(&process, address, challenge);
        self.is_signed(text(headers, PROOF), &statement)
            .then_some(process)
    }

    /// Headers of a request to read back the value with this id. They are signed, because the request costs a read.
    pub(super) fn ask_to_read(&self, id: &str) -> HeaderMap {
        let mut headers = self.sign(PROOF, &self.read_statement(id));
        headers.extend(header(READ_BACK, id));
        headers
    }

    /// The id of the value that a request asks for, if a server has signed it.
    pub(super) fn id_to_read<'a>(&self, request: &'a HeaderMap) -> Option<&'a str> {
        let id = text(request, READ_BACK)?;
        self.is_signed(text(request, PROOF), &self.read_statement(id))
            .then_some(id)
    }

    /// Headers by which this process says that it has read a value from its store.
    pub(super) fn sign_value(&self, value: &str) -> HeaderMap {
        self.sign(PROOF, &self.value_statement(&self.process, value))
    }

    /// Whether a response says that `process` has read this value.
    pub(super) fn has_read(&self, process: &ProcessId, value: &str, response: &HeaderMap) -> bool {
        self.is_signed(text(response, PROOF), &self.value_statement(process, value))
    }

    /// Headers of a readiness check.
    pub(super) fn probe(&self) -> HeaderMap {
        self.sign(PROBE, &self.probe_statement())
    }

    /// Whether a readiness check comes from a server of this store.
    pub(super) fn is_probe(&self, request: &HeaderMap) -> bool {
        self.is_signed(text(request, PROBE), &self.probe_statement())
    }

    /// Headers of a request for hints. They are valid only at this owner, and ask it for a proof.
    pub(super) fn ask_for_hints(&self, owner: &str, challenge: &str) -> HeaderMap {
        let mut headers = self.sign(PROOF, &self.hints_statement(owner));
        headers.extend(header(CHALLENGE, challenge));
        headers
    }

    /// Whether a request for hints comes from a server of this store, and is meant for this one.
    pub(super) fn may_have_hints(&self, request: &HeaderMap) -> bool {
        self.is_signed(text(request, PROOF), &self.hints_statement(&self.address))
    }

    fn hints_statement(&self, owner: &str) -> String {
        format!("leat hints {} {owner}", self.store)
    }

    /// What a process with this URL signs. The length separates the URL from the challenge, which anybody can choose.
    fn statement(&self, process: &ProcessId, address: &str, challenge: &str) -> String {
        format!(
            "leat process {} {} {} {address} {challenge}",
            self.store,
            process.encoded(),
            address.len()
        )
    }

    fn read_statement(&self, id: &str) -> String {
        format!("leat read {} {id}", self.store)
    }

    fn value_statement(&self, process: &ProcessId, value: &str) -> String {
        format!("leat value {} {} {value}", self.store, process.encoded())
    }

    fn probe_statement(&self) -> String {
        format!("leat probe {}", self.store)
    }

    fn sign(&self, name: HeaderName, statement: &str) -> HeaderMap {
        header(
            name,
            &BASE64_URL_SAFE_NO_PAD.encode(self.auth.signing_key().sign(statement.as_bytes())),
        )
        .into_iter()
        .collect()
    }

    fn is_signed(&self, signature: Option<&str>, statement: &str) -> bool {
        let signature = signature.and_then(|text| BASE64_URL_SAFE_NO_PAD.decode(text).ok());
        signature.is_some_and(|signature| self.auth.has_signed(statement.as_bytes(), &signature))
    }
}

fn header(name: HeaderName, text: &str) -> Option<(HeaderName, HeaderValue)> {
    Some((name, HeaderValue::from_str(text).ok()?))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "http://127.0.0.1:1";
    const SECOND: &str = "http://127.0.0.1:2";

    fn signer(address: &str) -> Signer {
        Signer::new(address.to_owned(), "store".to_owned(), Auth::Open)
    }

    #[test]
    fn a_request_for_hints_is_valid_at_one_owner_and_introduces_no_server() {
        let owner = signer(FIRST);
        let request = signer("").ask_for_hints(FIRST, "random");
        assert!(owner.may_have_hints(&request));
        assert!(!signer(SECOND).may_have_hints(&request));
        assert!(!owner.may_have_hints(&owner.answer(&request)));
        assert_eq!(owner.sender(&request), None);
    }

    #[test]
    fn a_health_check_introduces_the_server_that_asks() {
        let asking = signer(FIRST);
        let asked = signer(SECOND);
        let mut request = asking.ask("random");
        assert_eq!(asked.sender(&request), Some(FIRST));
        let process = asking.proven_process(SECOND, "random", &asked.answer(&request));
        assert_eq!(process.as_ref(), Some(&asked.process));
        request.insert(SERVER, HeaderValue::from_static("http://127.0.0.1:3"));
        assert_eq!(
            asked.sender(&request),
            None,
            "the signature is that of another server"
        );
    }

    #[test]
    fn a_signature_holds_for_one_process_and_one_value() {
        let [asking, asked, restarted] = [FIRST, SECOND, SECOND].map(signer);
        let response = asked.sign_value("value");
        assert!(asking.has_read(&asked.process, "value", &response));
        assert!(!asking.has_read(&asked.process, "", &response));
        assert!(!asking.has_read(&restarted.process, "value", &response));

        let mut answer = restarted.answer(&asking.ask("random"));
        answer.insert(PROCESS, asked.process.0);
        assert_eq!(asking.proven_process(SECOND, "random", &answer), None);
    }

    #[test]
    fn a_challenge_leads_to_no_signature_for_another_url_or_a_probe() {
        let asking = signer(FIRST);
        let asked = signer(SECOND);
        let answer = asked.answer(&asking.ask("@127.0.0.9 random"));
        let other_url = format!("{SECOND} @127.0.0.9");
        assert_eq!(asking.proven_process(&other_url, "random", &answer), None);
        assert!(!asking.is_probe(&[(PROBE, answer[PROOF].clone())].into_iter().collect()));
        assert!(asking.is_probe(&asked.probe()));
    }
}
