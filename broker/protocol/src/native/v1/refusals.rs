//! Two refusals have no code in version 1. They travel as a general code, and a fixed phrase in the message.

use crate::error::WireError;
use crate::native::Refusal;

pub(super) fn downgrade(refusal: &mut Refusal) {
    refusal.error = match refusal.error {
        Some(WireError::Decommissioned) => Some(WireError::DuplicateBrokerRegistration),
        Some(WireError::BrokerIdNotRegistered) => Some(WireError::InvalidRequest),
        other => other,
    };
}

pub(super) fn upgrade(Refusal { error, message }: &mut Refusal) {
    *error = match *error {
        Some(WireError::DuplicateBrokerRegistration)
            if message.starts_with("this broker was decommissioned") =>
        {
            Some(WireError::Decommissioned)
        }
        Some(WireError::InvalidRequest) if message.ends_with("in the cluster metadata") => {
            Some(WireError::BrokerIdNotRegistered)
        }
        other => other,
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both() -> [Refusal; 2] {
        [Refusal::decommissioned(7), Refusal::unknown_broker(7)]
    }

    #[test]
    fn causes_cross_the_wire_as_released() {
        let lines = both().map(|refusal| {
            let mut sent = refusal.clone();
            downgrade(&mut sent);
            let line = format!("{} {}\n", sent.error.unwrap().code(), sent.message);
            upgrade(&mut sent);
            assert_eq!(sent, refusal);
            line
        });
        // The first line is of a refusal that only a client makes.
        let (_, released) = include_str!("../../../fixtures/native/refusal-causes.txt")
            .split_once('\n')
            .unwrap();
        assert_eq!(lines.concat(), released);
    }

    #[test]
    fn neither_a_code_nor_a_quoted_phrase_is_a_cause() {
        for mut sent in both() {
            downgrade(&mut sent);
            let code = sent.error.unwrap();
            for refusal in [
                Refusal::of(code),
                Refusal::because(code, format!("'{}' is not a valid name", sent.message)),
                Refusal::because(WireError::StorageError, sent.message),
            ] {
                let mut read = refusal.clone();
                upgrade(&mut read);
                assert_eq!(read, refusal);
            }
        }
    }
}
