//! `RequestContext` carries a request's user and deadline to the store, and its confirmation or its reserved memory back to the response.

use crate::answer_budget::Reservation;
use concur_base::Confirmation;
use concur_kv::Account;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tonic::Response;

/// The response metadata that lists the members that have not confirmed a write, separated by commas. It is empty if all have, and absent
/// unless the namespace's execution is `everywhere`.
pub(crate) const UNCONFIRMED_HEADER: &str = "concur-unconfirmed";

/// The ASCII characters that are percent-encoded in a member's name.
const ESCAPED_CHARACTERS: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

pub(crate) struct RequestContext {
    pub(crate) deadline: Instant,
    pub(crate) account: Account,
    confirmation: OnceLock<Confirmation>,
    reservation: OnceLock<Arc<Reservation>>,
}

impl RequestContext {
    pub(crate) fn new(deadline: Instant, account: Account) -> Self {
        Self { deadline, account, confirmation: OnceLock::new(), reservation: OnceLock::new() }
    }

    /// Records the confirmation of the request's write.
    pub(crate) fn record_confirmation(&self, confirmation: Confirmation) {
        let _ = self.confirmation.set(confirmation);
    }

    /// Keeps the memory of the request's answer reserved.
    pub(crate) fn hold(&self, reservation: Option<Reservation>) {
        if let Some(reservation) = reservation {
            let _ = self.reservation.set(Arc::new(reservation));
        }
    }

    /// Wraps a message in a response that reports the recorded confirmation, and holds the reservation until it is encoded.
    pub(crate) fn response<T>(&self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if let Some(value) = self.confirmation.get().and_then(|confirmation| header_value(confirmation).parse().ok()) {
            response.metadata_mut().insert(UNCONFIRMED_HEADER, value);
        }
        if let Some(reservation) = self.reservation.get() {
            response.extensions_mut().insert(reservation.clone());
        }
        response
    }
}

fn header_value(confirmation: &Confirmation) -> String {
    let names = confirmation.unconfirmed.iter().map(|name| utf8_percent_encode(name, ESCAPED_CHARACTERS).to_string());
    names.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_member_name_fits_into_the_header() {
        let context = RequestContext::new(Instant::now(), Account::Nobody);
        assert!(context.response(()).metadata().is_empty());
        context.record_confirmation(Confirmation::new(vec!["n2".into(), "a, b\r\n".into(), "zürich%".into()]));
        assert_eq!(context.response(()).metadata().get(UNCONFIRMED_HEADER).unwrap(), "n2,a%2C%20b%0D%0A,z%C3%BCrich%25");
    }
}
