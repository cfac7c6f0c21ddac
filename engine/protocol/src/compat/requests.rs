//! What a peer of an older release gets and sends as a request.

use super::Codec;
use super::twins::twins;
use crate::{
    ApiResult, ClientRequest, JoinRequest, KeyAdoptionRequest, KeyCopyRequest, KeyRestoreRequest,
    ManagementRequest, MemberRequest, ProcessRequest, Request, SlotRequest,
};
use keyraft_core::domain::{Feature, PartitionId, ServingRole};
use serde::{Deserialize, Deserializer};
use std::borrow::Cow;

/// The `client` with which Explain asks for the dependencies. No client has this name, so a release that knows no
/// dependencies answers with no operations.
const DEPENDENCIES: &str = "\0dependencies";

twins! {
    ClientRequest without [14, 42, 45] {
        3 (life_seconds) = [Invite { life_seconds, serving_role: ServingRole::Active }];
        14 (life_seconds) = [Invite { life_seconds, serving_role: ServingRole::Standby }];
        10 (role, pin) = [SetPin { partition, role, pin, keep_old_seconds: 0 }]
            if partition.to_string() == PartitionId::DEFAULT_NAME, reads ClientRequest::set_default_pin(role, pin);
        42 (partition, role, pin, keep_old_seconds) = [SetPin { partition, role, pin, keep_old_seconds }];
        18 (adoption) = [Adopt(adoption, PartitionId::DEFAULT)];
        45 (adoption, partition) = [Adopt(adoption, partition)];
    }
}

twins! {
    ManagementRequest without [7] {
        2 (name, signing_request) = [AddOperator { name, signing_request, is_read_only: false }];
        7 (name, signing_request) = [AddOperator { name, signing_request, is_read_only: true }];
    }
}

twins! {
    KeyAdoptionRequest without [2] {
        1 (object) = [Adopt(object, PartitionId::DEFAULT)];
        2 (object, partition) = [Adopt(object, partition)];
    }
}

twins! {
    KeyCopyRequest without [3] {
        2 (target, objects) = [Import { target, objects, partition: PartitionId::DEFAULT, protected: false }];
        3 (target, objects, partition, protected) = [Import { target, objects, partition, protected }];
    }
}

twins! {
    KeyRestoreRequest without [4] {
        1 (change, partition, generation, objects) = [Create { change, partition, generation, objects, source: None }];
        4 (change, partition, generation, objects, source) =
            [Create { change, partition, generation, objects, source: Some(source) }];
    }
}

twins! {
    MemberRequest without [27] {
        21 (join) = [CommitJoin(join, None)];
        27 (join, token) = [CommitJoin(join, Some(token))];
    }
}

twins! {
    JoinRequest without [2] {
        1 (proof) = [Prove { proof, token: None }];
        2 (proof, token) = [Prove { proof, token: Some(token) }];
    }
}

/// For `#[serde(deserialize_with)]`.
pub(crate) fn read_client_request<'de, D: Deserializer<'de>>(from: D) -> Result<ClientRequest, D::Error> {
    Ok(match <ClientRequest as Deserialize>::deserialize(from)? {
        ClientRequest::Explain { client: Some(name), .. } if name == DEPENDENCIES => {
            ClientRequest::Dependencies
        }
        request => request,
    })
}

impl Codec {
    /// A client's request as the peer can decode it.
    ///
    /// # Errors
    /// The peer's release lacks the request.
    pub fn write_client_request(self, request: &ClientRequest) -> ApiResult<Cow<'_, ClientRequest>> {
        let mut request = Cow::Borrowed(request);
        if self.is_current() {
            return Ok(request);
        }
        self.check(request.info().feature)?;
        let reads_value = |request: &SlotRequest| matches!(request, SlotRequest::ReadValue(_));
        // Only these are copied.
        let differs = match &*request {
            ClientRequest::Slot(call) => reads_value(&call.request),
            ClientRequest::Operator(call) => reads_value(&call.request),
            other => matches!(other, ClientRequest::Dependencies | ClientRequest::Once(..)),
        };
        if differs {
            self.convert_client_request(request.to_mut());
        }
        Ok(request)
    }

    /// A member's request as the peer can decode it.
    ///
    /// # Errors
    /// The peer's release lacks the request.
    pub fn write_request(self, request: Request) -> ApiResult<Request> {
        let mut request = match request {
            _ if self.is_current() => return Ok(request),
            // Any answer of such a member identifies it as an older one.
            Request::Process(request) if !self.supports(Feature::MemberProcesses) => {
                Request::Member(match request {
                    ProcessRequest::Call(_, request) => request,
                    ProcessRequest::Identify | ProcessRequest::Introduce(_) => MemberRequest::ServiceState,
                })
            }
            Request::Join(JoinRequest::Greet | JoinRequest::WithSecret(_)) => {
                return self.check(Feature::Formation).map(|()| request);
            }
            other => other,
        };
        if let Request::Member(request) | Request::Process(ProcessRequest::Call(_, request)) = &mut request {
            self.check(request.info().feature)?;
            match request {
                MemberRequest::Forward(request) => self.convert_client_request(request),
                MemberRequest::Relay(call) | MemberRequest::Delegate(call) => {
                    self.convert_call(&mut call.request)
                }
                _ => {}
            }
        }
        Ok(request)
    }

    fn convert_client_request(self, request: &mut ClientRequest) {
        if !self.supports(Feature::Finality) {
            request.take_id();
        }
        match request {
            ClientRequest::Slot(call) => self.convert_call(&mut call.request),
            ClientRequest::Operator(call) => self.convert_call(&mut call.request),
            ClientRequest::Dependencies if !self.supports(Feature::NumberedFields) => {
                *request = ClientRequest::Explain { client: Some(DEPENDENCIES.into()), last: 0 };
            }
            _ => {}
        }
    }

    /// This has no way back. Only the member that a KMIP client is connected to tells the two apart.
    fn convert_call(self, request: &mut SlotRequest) {
        if let SlotRequest::ReadValue(object) = *request
            && !self.supports(Feature::NumberedFields)
        {
            *request = SlotRequest::ReadAhead { object, next: Vec::new() };
        }
    }
}
