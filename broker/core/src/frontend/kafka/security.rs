//! ACLs, SCRAM credentials, quotas, and SASL requests on a connection that is already authenticated.

use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::kafka::security::{SaslAuthenticateResponse, SaslHandshakeResponse};

use super::handler::Handler;
use super::plan::Plan;
use crate::frontend::sessions::ILLEGAL_SASL_STATE;
use crate::security::admin::AdminRequest;

impl Handler<'_> {
    pub(super) fn security(&self, right: AclOperation, request: AdminRequest) -> Plan {
        match request.authorize(&self.access, right) {
            Ok(()) => Plan::Security(request),
            Err(failure) => Plan::Respond(request.refuse(failure)),
        }
    }
}

pub(super) fn refuse_sasl_handshake() -> Plan {
    Plan::respond(SaslHandshakeResponse {
        error: ILLEGAL_SASL_STATE,
        mechanisms: Vec::new(),
    })
}

pub(super) fn refuse_sasl_authenticate() -> Plan {
    Plan::respond(SaslAuthenticateResponse {
        error: ILLEGAL_SASL_STATE,
        message: Some("this connection needs no SASL login".to_owned()),
        ..SaslAuthenticateResponse::default()
    })
}
