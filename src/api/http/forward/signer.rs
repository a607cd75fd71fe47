//! Signatures by which the servers of a store recognise each other.
//!
//! A forwarded request carries the client's token, and the URL of a server may be stale or forged. So a server must
//! first sign a random challenge, together with its URL and the id of the store. The key is derived from the root
//! token. Servers without a common root token therefore do not forward to each other.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::api::http::auth::Auth;

/// Header of a health check with a random text that the other server must sign. So no other process gets requests with
/// tokens, even if it can write to the bucket and names itself in a journal, or has the address of a former server.
const CHALLENGE: HeaderName = HeaderName::from_static("leat-challenge");
/// Header with the signature, in the response. In the request, it is that of the server that asks.
const PROOF: HeaderName = HeaderName::from_static("leat-proof");
/// Header of a health check with the URL of the server that asks, so that both servers know each other after it.
const SERVER: HeaderName = HeaderName::from_static("leat-server");
/// Header of a readiness check by another server. It has a signature, because such a check costs a write.
const PROBE: HeaderName = HeaderName::from_static("leat-probe");

/// Signs for this server, and checks the signatures of others.
#[derive(Debug)]
pub(super) struct Signer {
    /// URL of this server. It is empty in a signer that only asks for hints.
    pub(super) address: String,
    /// Id of the store.
    pub(super) store: String,
    /// Source of the root token, from which all servers derive the same key.
    pub(super) auth: Auth,
}

impl Signer {
    /// Headers of a health check that asks for a proof and introduces this server.
    pub(super) fn ask(&self, challenge: &str) -> HeaderMap {
        let mut headers = self.sign(PROOF, &self.statement(&self.address, challenge));
        headers.extend(header(CHALLENGE, challenge));
        headers.extend(header(SERVER, &self.address));
        headers
    }

    /// Headers with the answer to the challenge in a health check, if it has one.
    pub(super) fn answer(&self, request: &HeaderMap) -> HeaderMap {
        let sign = |challenge| self.sign(PROOF, &self.statement(&self.address, challenge));
        text(request, CHALLENGE).map(sign).unwrap_or_default()
    }

    /// URL of the server that has sent a health check, if it proves that.
    pub(super) fn sender<'a>(&self, request: &'a HeaderMap) -> Option<&'a str> {
        let challenge = text(request, CHALLENGE)?;
        text(request, SERVER).filter(|server| self.is_proven(server, challenge, request))
    }

    /// Whether headers have the answer of the server with this URL to a challenge.
    pub(super) fn is_proven(&self, address: &str, challenge: &str, headers: &HeaderMap) -> bool {
        self.is_signed(text(headers, PROOF), &self.statement(address, challenge))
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

    /// What a server with this URL signs. The length separates the URL from the challenge, which anybody can choose.
    fn statement(&self, address: &str, challenge: &str) -> String {
        format!(
            "leat server {} {} {address} {challenge}",
            self.store,
            address.len()
        )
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
        Signer {
            address: address.to_owned(),
            store: "store".to_owned(),
            auth: Auth::Open,
        }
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
        assert!(asking.is_proven(SECOND, "random", &asked.answer(&request)));
        request.insert(SERVER, HeaderValue::from_static("http://127.0.0.1:3"));
        assert_eq!(
            asked.sender(&request),
            None,
            "the signature is that of another server"
        );
    }

    #[test]
    fn a_challenge_leads_to_no_signature_for_another_url_or_a_probe() {
        let asking = signer(FIRST);
        let asked = signer(SECOND);
        let answer = asked.answer(&asking.ask("@127.0.0.9 random"));
        assert!(!asking.is_proven(&format!("{SECOND} @127.0.0.9"), "random", &answer));
        assert!(!asking.is_probe(&[(PROBE, answer[PROOF].clone())].into_iter().collect()));
        assert!(asking.is_probe(&asked.probe()));
    }
}
