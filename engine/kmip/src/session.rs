//! Answers the requests of one connection, one after another.

use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::message::{Header, Version, batch_item, response};
use crate::operation::multi_part::MultiPart;
use crate::operation::{self, Call, Operation};
use crate::slot::Slot;
use crate::ttlv::{self, Item, secret};
use cryptoki_sys::CKR_PIN_INCORRECT;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{LoginMethod, ObjectId, PartitionId};
use keyraft_protocol::{Answer, ApiError, ClientRequest, SecretBytes, SlotAnswer, SlotCall, SlotRequest};
use zeroize::Zeroizing;

#[derive(derive_new::new)]
pub struct Session {
    slot: Slot,
    /// It never changes, so that a revocation cannot make a name mean the key of another partition.
    #[new(default)]
    partition: Option<PartitionId>,
    /// The login for the password of the last request. Further requests with that password use its ticket.
    #[new(default)]
    login: Option<(Option<SecretBytes>, ObjectClient<Slot>)>,
    #[new(default)]
    multi_part: MultiPart,
}

/// What the operations of one request share.
struct Batch {
    version: Version,
    now: i64,
    header: Header,
    placeholder: Option<ObjectId>,
}

impl Session {
    /// The response to a request message. An invalid request gets a response that says why.
    pub fn answer<'a>(&'a mut self, request: &'a [u8], now: UnixMillis) -> BoxFuture<'a, Zeroizing<Vec<u8>>> {
        let now = i64::try_from(now.0 / 1000).unwrap_or_default();
        async move {
            let mut version = Version::V1_4;
            let items = self.execute_request(request, now, &mut version).await.unwrap_or_else(|failure| {
                vec![batch_item(version, None, Err(Reason::InvalidMessage.because(failure.message)))]
            });
            ttlv::encode(&[response(version, now, items)])
        }
        .boxed()
    }

    /// Sets `version` as soon as it is known, so that an error is sent in it too.
    async fn execute_request(&mut self, bytes: &[u8], now: i64, version: &mut Version) -> Result<Vec<Item>> {
        let decoded = ttlv::decode(bytes).map_err(|error| Reason::InvalidMessage.because(error))?;
        let [request @ Item { tag: Tag::REQUEST_MESSAGE, .. }] = &decoded[..] else {
            return Err(Reason::InvalidMessage.because("it is not one Request Message"));
        };
        *version = Version::of_request(request)?;
        let mut batch = Batch { version: *version, now, header: Header::read(request)?, placeholder: None };
        let mut items = Vec::new();
        let mut total_bytes = response(batch.version, now, Vec::new()).encoded_bytes();
        for operation in request.fields() {
            if operation.tag != Tag::BATCH_ITEM {
                continue;
            }
            let result = self.execute(operation, &mut batch).await;
            let is_last = result.is_err() && !batch.header.continues;
            let item = batch_item(batch.version, Some(operation), result);
            total_bytes += item.encoded_bytes();
            if total_bytes > batch.header.response_max_bytes {
                let text = format!("the response has more than {} bytes", batch.header.response_max_bytes);
                items.push(batch_item(
                    batch.version,
                    Some(operation),
                    Err(Reason::ResponseTooLarge.because(text)),
                ));
                break;
            }
            items.push(item);
            if is_last {
                break;
            }
        }
        Ok(items)
    }

    async fn execute(&mut self, item: &Item, batch: &mut Batch) -> Result<Vec<Item>> {
        if batch.header.undoes {
            return Err(unsupported("the Batch Error Continuation Option Undo"));
        }
        let operation = Operation::of_number(item.require(Tag::OPERATION)?.enumeration()?, batch.version)?;
        for extension in item.all(Tag::MESSAGE_EXTENSION) {
            if extension.require(Tag::CRITICALITY_INDICATOR)?.boolean()? {
                return Err(unsupported("a critical Message Extension"));
            }
        }
        let payload = item.require(Tag::REQUEST_PAYLOAD)?;
        match operation {
            Operation::DiscoverVersions => operation::discover_versions(payload),
            Operation::Query => operation::query(payload, batch.version),
            Operation::OnObjects(operation) => {
                let (objects, multi_part) = self.log_in(&batch.header.pin).await?;
                let (version, now) = (batch.version, batch.now);
                let call = Call { objects, version, now, payload, placeholder: &mut batch.placeholder };
                multi_part.execute(call, operation).await
            }
        }
    }

    /// The client for this password, which logs in with its first call, and the unfinished operations.
    async fn log_in(&mut self, pin: &Option<SecretBytes>) -> Result<(&ObjectClient<Slot>, &mut MultiPart)> {
        let partition = match self.partition {
            Some(partition) => partition,
            None => *self.partition.insert(oldest_grant(&self.slot).await?),
        };
        // A wrong PIN is not tried again, because each attempt counts. Other refusals end, for example by an unlock.
        let is_current = |objects: &ObjectClient<Slot>| {
            objects.login_refusal().is_none_or(|code| code == CKR_PIN_INCORRECT && pin.is_some())
        };
        let login = match self.login.take() {
            Some(login) if login.0 == *pin && is_current(&login.1) => login,
            _ => {
                // An attempt with an empty PIN would count as a wrong one.
                if pin.is_none() && !logs_in_by_certificate(&self.slot, partition).await? {
                    return Err(Reason::AuthenticationNotSuccessful.because(
                        "the request has no password: send the partition's user PIN as the password, or run 'keyraft \
                         client set NAME --login certificate'",
                    ));
                }
                let nonce = getrandom::u64().map_err(|error| Reason::GeneralFailure.because(error))?;
                let objects = ObjectClient::new(self.slot.clone(), nonce).in_partition(partition);
                (pin.clone(), objects.with_pin(pin.clone().unwrap_or_else(|| secret(&[]))))
            }
        };
        Ok((&self.login.insert(login).1, &mut self.multi_part))
    }
}

async fn oldest_grant(slot: &Slot) -> Result<PartitionId> {
    let answer = slot.send(ClientRequest::Slot(Box::new(SlotCall::new(SlotRequest::Partitions)))).await?;
    let Answer::Slot(reply) = answer else { return Err(ApiError::unexpected_answer().into()) };
    let SlotAnswer::Partitions(granted) = reply.answer else {
        return Err(ApiError::unexpected_answer().into());
    };
    let (reason, text) = match granted.first() {
        Some(oldest) => return Ok(oldest.id),
        None if reply.may_be_stale => {
            (Reason::GeneralFailure, "this member knows no grant of this client, and reaches no quorum")
        }
        None => (
            Reason::PermissionDenied,
            "this client has no partition: an operator gives it one with 'keyraft client grant'",
        ),
    };
    Err(reason.because(text))
}

async fn logs_in_by_certificate(slot: &Slot, partition: PartitionId) -> Result<bool> {
    let call = SlotCall { slot: partition.into(), ..SlotCall::new(SlotRequest::Info) };
    let answer = slot.send(ClientRequest::Slot(Box::new(call))).await?;
    let Answer::Slot(reply) = answer else { return Ok(false) };
    Ok(matches!(reply.answer, SlotAnswer::Info(info) if info.login == LoginMethod::Certificate))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot::SlotResult;
    use keyraft_core::domain::{AttributeType, Feature, GroupId, LogIndex};
    use keyraft_protocol::{PinState, SlotInfo, SlotReply, Ticket};

    const QUERY: u32 = 0x18;
    const CERTIFY: u32 = 0x06;

    /// The version of the response, and the Result Reason of each of its items.
    fn reasons(version: Version, options: &[Item], operations: &[u32]) -> (Version, Vec<Option<u32>>) {
        let count = Tag::BATCH_COUNT.integer(operations.len() as i32);
        let header = Tag::REQUEST_HEADER.structure([&[version.item(), count], options].concat());
        let items = operations.iter().map(|operation| {
            let payload = Tag::REQUEST_PAYLOAD.structure([Tag::QUERY_FUNCTION.enumeration(1)]);
            Tag::BATCH_ITEM.structure([Tag::OPERATION.enumeration(*operation), payload])
        });
        let request = ttlv::encode(&[Tag::REQUEST_MESSAGE.structure([header].into_iter().chain(items))]);
        let mut session = Session::new(Slot::new(|_| panic!("these operations need no group")));
        let response = session.answer(&request, UnixMillis(0)).now_or_never().expect("does not wait");
        let response = ttlv::decode(&response).expect("is TTLV").remove(0);
        let version = Version::read(&response.fields()[0].fields()[0]).expect("has a version");
        let reason = |item: &Item| item.optional(Tag::RESULT_REASON, Item::enumeration).expect("is one");
        (version, response.all(Tag::BATCH_ITEM).map(reason).collect())
    }

    fn group(request: ClientRequest) -> SlotResult {
        let ClientRequest::Slot(call) = request else { panic!("KMIP clients are no operators") };
        let pin = PinState { set: true, tries: 0, tries_max: 10 };
        let answer = match call.request {
            SlotRequest::Info => SlotAnswer::Info(Box::new(SlotInfo {
                group: GroupId([1; 8]),
                label: String::new(),
                applied: LogIndex(1),
                mechanisms: Vec::new(),
                fences: false,
                login: LoginMethod::Certificate,
                user_pin: pin,
                so_pin: pin,
                member: None,
            })),
            SlotRequest::Partitions => SlotAnswer::Partitions(vec![keyraft_protocol::GrantedPartition {
                id: PartitionId::DEFAULT,
                name: "default".parse().expect("a name"),
                role: keyraft_core::domain::ClientRole::Officer,
                token: None,
            }]),
            SlotRequest::Login { role, attempt, .. } => {
                SlotAnswer::Ticket(Ticket { client: attempt.client, who: call.who, role, pin: None })
            }
            other => panic!("{other:?}"),
        };
        Ok(Answer::Slot(Box::new(SlotReply::new(LogIndex(1), answer))))
    }

    #[test]
    fn key_from_another_group_is_not_wrapped_with_whatever_has_the_old_identifier() {
        let class = keyraft_core::domain::ObjectClass::SecretKey;
        let record = keyraft_core::domain::AttributeRecord { class, algorithm: None, attributes: [].into() };
        let (mut key, data) =
            (crate::object::Object::of_record(&record), Tag::KEY_WRAPPING_DATA.structure([]));
        let slot = Slot::new(|request| async { group(request) }.boxed());
        let objects = &ObjectClient::new(slot, 0).with_pin(secret(&[]));
        let call = Call { objects, version: Version::V2_0, now: 0, payload: &data, placeholder: &mut None };
        // In its own group, the port goes on to read the data.
        for (group, reason) in [(1, Reason::MissingData), (2, Reason::WrappingObjectNotFound)] {
            key.stored = Tag::ATTRIBUTES.structure([Tag(0x54_0001).bytes(&[group; 8])]);
            let result = call.wrap_as_registered(&key, None, &data).now_or_never().expect("does not wait");
            assert_eq!(result.map_err(|failure| failure.reason), Err(reason));
        }
    }

    #[test]
    fn batch_stops_at_an_error_unless_it_asks_to_continue() {
        let (version, failed) = (Version(2, 1), Some(Reason::OperationNotSupported as u32));
        let with = |options: &[Item]| reasons(version, options, &[QUERY, CERTIFY, QUERY]);
        let option = |number| [Tag::BATCH_ERROR_CONTINUATION_OPTION.enumeration(number)];
        assert_eq!(with(&[]), (version, vec![None, failed]));
        assert_eq!(with(&option(1)).1, [None, failed, None]);
        assert_eq!(with(&option(3)), (version, vec![Some(Reason::FeatureNotSupported as u32)]));
    }

    #[test]
    fn versions_batches_and_responses_are_limited() {
        let invalid = (Version::V1_4, vec![Some(Reason::InvalidMessage as u32)]);
        assert_eq!(reasons(Version(3, 0), &[], &[QUERY]), invalid);
        assert_eq!(reasons(Version::V1_4, &[], &[QUERY; keyraft_core::limits::KMIP_BATCH_MAX + 1]), invalid);
        let short = reasons(Version::V1_4, &[Tag::MAXIMUM_RESPONSE_SIZE.integer(768)], &[QUERY; 3]);
        assert_eq!(short.1, [None, Some(Reason::ResponseTooLarge as u32)]);
    }

    #[test]
    fn locate_compares_the_objects_itself_if_an_earlier_member_gets_the_search() {
        use keyraft_core::domain::{AttributeRecord, AttributeValue, ObjectClass};
        let earlier_member = |request: ClientRequest| {
            let ClientRequest::Slot(call) = &request else { panic!("KMIP clients are no operators") };
            let answer = match &call.request {
                _ if request.info().feature == Feature::KmipSearches => {
                    return Err(ApiError::new(keyraft_protocol::FailureKind::Unsupported, "is too new"));
                }
                SlotRequest::Find { .. } => {
                    SlotAnswer::Found { objects: [1, 2, 3].map(ObjectId).into(), more: false }
                }
                SlotRequest::ReadAhead { object, .. } => {
                    let group =
                        ttlv::encode(&[Tag::OBJECT_GROUP.text(["even", "odd"][object.0 as usize % 2])]);
                    let attributes =
                        [(AttributeType::KMIP_ATTRIBUTES, AttributeValue::Bytes(group.to_vec()))].into();
                    SlotAnswer::Record(
                        AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes }.into(),
                    )
                }
                _ => return group(request),
            };
            Ok(Answer::Slot(Box::new(SlotReply::new(LogIndex(1), answer))))
        };
        let slot = Slot::new(move |request| std::future::ready(earlier_member(request)).boxed());
        let objects = &ObjectClient::new(slot, 0).with_pin(secret(&[]));
        let payload =
            &Tag::REQUEST_PAYLOAD.structure([Tag::ATTRIBUTES.structure([Tag::OBJECT_GROUP.text("odd")])]);
        let mut call = Call { objects, version: Version::V2_0, now: 0, payload, placeholder: &mut None };
        let found = call.locate().now_or_never().expect("does not wait").expect("succeeds");
        assert_eq!(found, ["3", "1"].map(|id| Tag::UNIQUE_IDENTIFIER.text(id)));
    }

    /// A slot without a quorum, in which every search finds these objects.
    fn isolated_slot(objects: &'static [ObjectId]) -> Slot {
        Slot::new(move |request| {
            let answer = match &request {
                ClientRequest::Slot(call) if matches!(call.request, SlotRequest::Find { .. }) => {
                    let found = SlotAnswer::Found { objects: objects.to_vec(), more: false };
                    Ok(Answer::Slot(Box::new(SlotReply {
                        may_be_stale: true,
                        ..SlotReply::new(LogIndex(1), found)
                    })))
                }
                _ => group(request),
            };
            async move { answer }.boxed()
        })
    }

    #[test]
    fn unconfirmed_locate_fails_if_it_is_empty_or_a_listing() {
        const LOCATE: u32 = 0x08;
        const RESULTS: [&[ObjectId]; 2] = [&[], &[ObjectId(1)]];
        for objects in RESULTS {
            let header = Tag::REQUEST_HEADER.structure([Version::V1_4.item(), Tag::BATCH_COUNT.integer(1)]);
            let payload = Tag::REQUEST_PAYLOAD.structure([Tag::MAXIMUM_ITEMS.integer(5)]);
            let item = Tag::BATCH_ITEM.structure([Tag::OPERATION.enumeration(LOCATE), payload]);
            let request = ttlv::encode(&[Tag::REQUEST_MESSAGE.structure([header, item])]);
            let mut session = Session::new(isolated_slot(objects));
            let response = session.answer(&request, UnixMillis(0)).now_or_never().expect("does not wait");
            assert!(String::from_utf8_lossy(&response).contains("no quorum"), "{objects:?}");
        }
    }
}
