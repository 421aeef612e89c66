//! The ACL and credential APIs: what a request writes, and its response once that is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use ringfence_protocol::acl::{AclOperation, CLUSTER_AUTHORIZATION_FAILED};
use ringfence_protocol::kafka::security::*;
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::sasl::{Hash, Mechanism};
use ringfence_protocol::scram::{ITERATIONS, Verifier};

use super::acl::{Acl, MAX_TEXT_BYTES, check_filter, first_candidate, selects};
use super::registry::{Edit, write_revocation};
use super::room::Room;
use super::state::{Sources, Write, write_acl, write_user};
use super::{Access, SecurityState};
use crate::limits::budget::Budget;
use crate::settings::memory::StateKind;

const INVALID_REQUEST: i16 = 42;
/// A filter that names no single resource is compared with every ACL.
const MAX_FILTERS: usize = 10_000;
/// A response repeats an ACL for each filter that matches it. It may list every ACL twice, and this many more.
const SPARE_MATCHES: usize = 1_000;

/// Kafka's error code, and a message.
#[derive(Debug, Clone, Copy)]
pub struct Failure(i16, &'static str);

impl Failure {
    pub fn message(self) -> &'static str {
        self.1
    }
}

pub const STORE_FAILED: Failure = Failure(
    7,
    "the controller or the metadata store failed, see the broker's log; the change may be partly applied, so repeat it",
);
const DISABLED: Failure = Failure(
    54,
    "no authorizer is configured; set authorizer.class.name=StandardAuthorizer on the brokers",
);
const FULL: Failure = Failure(
    44,
    "there can be at most 100000 users, ACLs, quotas and groups with settings; remove some, or use prefixed patterns",
);
const NO_MEMORY: Failure = Failure(44, StateKind::Security.refusal());
pub(super) const UNKNOWN_ENTITY_TYPE: Failure = Failure(35, "the entity types are user, client-id and ip");
const NOT_FOUND: Failure = Failure(91, "the user has no such credential");
const DUPLICATE: Failure = Failure(92, "the user is named twice in this request");
const UNKNOWN_MECHANISM: Failure = Failure(33, "the SCRAM mechanism is unknown");
const BAD_NAME: Failure = Failure(93, "a user name has 1 to 1024 bytes");
const BAD_CREDENTIAL: Failure = Failure(
    93,
    "a credential needs 4096 to 16384 iterations, a salt of at most 1024 bytes, and a salted password of the hash's length",
);

pub(super) fn status<T>(result: &Result<T, Failure>) -> (i16, Option<String>) {
    result
        .as_ref()
        .err()
        .map_or((0, None), |failure| (failure.0, Some(failure.1.to_owned())))
}

pub(super) fn invalid(message: &'static str) -> Failure {
    Failure(INVALID_REQUEST, message)
}

fn require_cluster(access: &Access, right: AclOperation) -> Result<(), Failure> {
    let message = match right {
        _ if access.cluster(right) => return Ok(()),
        AclOperation::Alter => "not authorized: this needs ALTER on the cluster",
        AclOperation::Describe => "not authorized: this needs DESCRIBE on the cluster",
        AclOperation::DescribeConfigs => "not authorized: this needs DESCRIBE_CONFIGS on the cluster",
        AclOperation::AlterConfigs => "not authorized: this needs ALTER_CONFIGS on the cluster",
        _ => "not authorized on the cluster",
    };
    Err(Failure(CLUSTER_AUTHORIZATION_FAILED, message))
}

#[derive(Debug)]
pub enum AdminRequest {
    DescribeAcls(AclFilter),
    CreateAcls(CreateAclsRequest),
    DeleteAcls(DeleteAclsRequest),
    DescribeUsers(DescribeUsersRequest),
    AlterUsers(AlterUsersRequest),
    DescribeQuotas(DescribeQuotasRequest),
    AlterQuotas(AlterQuotasRequest),
}

/// The current state, or why the whole request fails.
pub(super) type Given<'a> = Result<&'a SecurityState, Failure>;

/// What a request has changed so far.
pub(super) struct Edits<'a> {
    list: &'a mut Vec<Edit>,
    room: Room,
}

impl AdminRequest {
    pub(crate) fn authorize(&self, access: &Access, right: AclOperation) -> Result<(), Failure> {
        require_cluster(access, right)?;
        match self {
            AdminRequest::DescribeUsers(_)
            | AdminRequest::AlterUsers(_)
            | AdminRequest::DescribeQuotas(_)
            | AdminRequest::AlterQuotas(_) => Ok(()),
            _ if !access.is_enforced() => Err(DISABLED),
            AdminRequest::DeleteAcls(request) if request.filters.len() > MAX_FILTERS => {
                Err(invalid("send at most 10000 filters at once"))
            }
            _ => Ok(()),
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(
            self,
            AdminRequest::DescribeAcls(_) | AdminRequest::DescribeUsers(_) | AdminRequest::DescribeQuotas(_)
        )
    }

    pub fn execute(&self, state: Given<'_>, budget: &Budget, list: &mut Vec<Edit>) -> Box<dyn Field> {
        let room = state.map(|state| Room::new(state, budget)).unwrap_or_default();
        if let Some(state) = state.ok().filter(|state| state.is_recovering) {
            list.extend(self.revocations(state));
        }
        let writes = &mut Edits { list, room };
        match self {
            AdminRequest::DescribeAcls(filter) => Box::new(describe_acls(state, filter)),
            AdminRequest::CreateAcls(request) => Box::new(create_acls(state, request, writes)),
            AdminRequest::DeleteAcls(request) => Box::new(delete_acls(state, request, writes)),
            AdminRequest::DescribeUsers(request) => Box::new(describe_users(state, request)),
            AdminRequest::AlterUsers(request) => Box::new(alter_users(state, request, writes)),
            AdminRequest::DescribeQuotas(filter) => Box::new(super::quotas::describe(state, filter)),
            AdminRequest::AlterQuotas(request) => Box::new(super::quotas::alter(state, request, writes)),
        }
    }

    /// The further edits of a deletion during a recovery, which keep what only a late copy has from returning.
    fn revocations(&self, state: &SecurityState) -> Vec<Edit> {
        match self {
            AdminRequest::DeleteAcls(request) => {
                let valid = request.filters.iter().filter(|filter| {
                    let mut texts = [&filter.name, &filter.principal, &filter.host]
                        .into_iter()
                        .flatten();
                    check_filter(filter).is_ok() && texts.all(|text| text.len() <= MAX_TEXT_BYTES)
                });
                valid.cloned().map(write_revocation).collect()
            }
            AdminRequest::AlterUsers(request) => {
                let absent = request.deletions.iter().filter_map(|item| {
                    let hash = Hash::from_code(item.mechanism)?;
                    let failure = alter_user(state, &item.name, (item.mechanism, None)).err()?;
                    (failure.0 == NOT_FOUND.0).then(|| write_user(&item.name, hash, None))
                });
                absent.map(Edit::of_absent_credential).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The broker cannot tell whether a credential that was set on its own has the same password as the other.
    pub fn warn_of_remaining_credentials(&self, state: &SecurityState) {
        let AdminRequest::AlterUsers(request) = self else {
            return;
        };
        for (user, changes) in changes_by_user(request) {
            if let [(mechanism, _)] = changes[..]
                && let Some(other) =
                    Hash::from_code(mechanism).and_then(|it| state.other_credential(user, it))
            {
                let mechanism = Mechanism::Scram(other.hash).name();
                tracing::warn!(
                    ?user,
                    "the user's {mechanism} credential remains and keeps its password; set or delete it too"
                );
            }
        }
    }

    pub fn refuse(&self, failure: Failure) -> Box<dyn Field> {
        self.execute(
            Err(failure),
            &Budget::new(StateKind::Security, 0),
            &mut Vec::new(),
        )
    }
}

fn select<'a>(state: Given<'a>, filter: &AclFilter) -> Result<Vec<&'a Acl>, Failure> {
    let first = first_candidate(filter);
    let from = first
        .clone()
        .map_or(Bound::Unbounded, |first| Bound::Included(Arc::new(first)));
    let is_candidate = |acl: &&Acl| {
        first
            .as_ref()
            .is_none_or(|first| (first.resource_type, &first.name) == (acl.resource_type, &acl.name))
    };
    let acls = state?
        .acls()
        .range::<Arc<Acl>, _>((from, Bound::Unbounded))
        .map(|acl| &**acl)
        .take_while(is_candidate);
    check_filter(filter).map_err(invalid)?;
    Ok(acls.filter(|acl| selects(filter, acl)).collect())
}

fn describe_acls(state: Given<'_>, filter: &AclFilter) -> DescribeAclsResponse {
    let selected = select(state, filter);
    let (error, message) = status(&selected);
    let selected = selected.unwrap_or_default();
    let entry = |acl: &&Acl| AclEntry {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation,
        permission: acl.permission,
        sources: described(filter.with_sources, || Some(state.ok()?.acl_sources(acl))),
    };
    let resources = selected
        .chunk_by(|a, b| {
            (a.resource_type, &a.name, a.pattern_type) == (b.resource_type, &b.name, b.pattern_type)
        })
        .map(|acls| AclResource {
            resource_type: acls[0].resource_type,
            name: acls[0].name.clone(),
            pattern_type: acls[0].pattern_type,
            acls: acls.iter().map(entry).collect(),
        });
    DescribeAclsResponse {
        throttle_ms: 0,
        error,
        message,
        resources: resources.collect(),
    }
}

pub(super) fn push(
    state: &SecurityState,
    writes: &mut Edits<'_>,
    write: impl Into<Edit>,
    is_new: bool,
) -> Result<(), Failure> {
    if is_new && writes.list.len() >= state.room() {
        return Err(FULL);
    }
    let edit = write.into();
    writes
        .room
        .take(&edit, is_new)
        .then(|| writes.list.push(edit))
        .ok_or(NO_MEMORY)
}

/// The sources of an ACL or a quota in a response.
pub(super) fn described(
    is_asked: Option<bool>,
    sources: impl FnOnce() -> Option<Sources>,
) -> Option<Vec<String>> {
    is_asked.filter(|it| *it)?;
    Some(sources()?.into_iter().collect())
}

/// The sources of an ACL or a quota that is set again. What an operator sets is the cluster's own.
pub(super) fn sources_after(mut known: Sources, source: Option<&String>) -> Result<Sources, Failure> {
    let Some(source) = source else {
        return Ok(Sources::new());
    };
    known.insert(source.clone());
    let fits = known.iter().map(String::len).sum::<usize>() <= MAX_TEXT_BYTES;
    fits.then_some(known).ok_or(invalid(
        "it is a copy from too many clusters; remove it, and the mirror copies it again",
    ))
}

fn create_acls(state: Given<'_>, request: &CreateAclsRequest, writes: &mut Edits<'_>) -> CreateAclsResponse {
    let results = request.acls.iter().map(|binding| {
        let (error, message) = status(&state.and_then(|state| {
            let acl = Acl::try_from(binding.clone()).map_err(invalid)?;
            let sources = sources_after(state.acl_sources(&acl), request.source.as_ref())?;
            push(
                state,
                writes,
                write_acl(&acl, Some(sources)),
                !state.acls().contains(&acl),
            )
        }));
        AclResult { error, message }
    });
    CreateAclsResponse {
        throttle_ms: 0,
        results: results.collect(),
    }
}

fn delete_acls(state: Given<'_>, request: &DeleteAclsRequest, writes: &mut Edits<'_>) -> DeleteAclsResponse {
    let stored = state.map_or(0, |state| state.acls().size());
    let (mut deleted, mut room) = (BTreeSet::new(), 2 * stored + SPARE_MATCHES);
    let results = request.filters.iter().map(|filter| {
        let selected = select(state, filter).and_then(|acls| {
            room = room
                .checked_sub(acls.len())
                .ok_or(invalid("the filters match too many ACLs; send fewer"))?;
            Ok(acls)
        });
        let (error, message) = status(&selected);
        let acls = selected.into_iter().flatten().map(|acl| {
            deleted.insert(acl);
            let acl = acl.clone();
            DeletedAcl {
                error: 0,
                message: None,
                resource_type: acl.resource_type,
                name: acl.name,
                pattern_type: acl.pattern_type,
                principal: acl.principal,
                host: acl.host,
                operation: acl.operation,
                permission: acl.permission,
            }
        });
        FilterResult {
            error,
            message,
            acls: acls.collect(),
        }
    });
    let results = results.collect();
    writes
        .list
        .extend(deleted.into_iter().map(|acl| write_acl(acl, None).into()));
    DeleteAclsResponse {
        throttle_ms: 0,
        results,
    }
}

/// Each user's item, or an error if it has several.
fn by_user<'a, T>(items: impl Iterator<Item = (&'a String, T)>) -> BTreeMap<&'a String, Result<T, Failure>> {
    let mut users = BTreeMap::new();
    for (name, item) in items {
        users
            .entry(name)
            .and_modify(|known| *known = Err(DUPLICATE))
            .or_insert(Ok(item));
    }
    users
}

fn describe_users(state: Given<'_>, request: &DescribeUsersRequest) -> DescribeUsersResponse {
    let (error, message) = status(&state);
    let users = state.into_iter().flat_map(|state| {
        let wanted = match request.users.as_deref().unwrap_or_default() {
            [] => by_user(state.users().keys().map(|name| (name, ()))),
            named => by_user(named.iter().map(|user| (&user.name, ()))),
        };
        wanted.into_iter().map(|(name, once)| {
            let found = once.and_then(|()| state.users().get(name).ok_or(NOT_FOUND));
            let (error, message) = status(&found);
            let credentials = found
                .into_iter()
                .flatten()
                .map(|(hash, verifier)| CredentialInfo {
                    mechanism: *hash as i8,
                    iterations: verifier.iterations.cast_signed(),
                });
            DescribedUser {
                name: name.clone(),
                error,
                message,
                credentials: credentials.collect(),
            }
        })
    });
    DescribeUsersResponse {
        throttle_ms: 0,
        error,
        message,
        users: users.collect(),
    }
}

/// A mechanism, and its new credential unless it is deleted.
type Change<'a> = (i8, Option<&'a CredentialUpsertion>);

fn changes_by_user(request: &AlterUsersRequest) -> BTreeMap<&String, Vec<Change<'_>>> {
    let deletions = request
        .deletions
        .iter()
        .map(|item| (&item.name, (item.mechanism, None)));
    let upsertions = request
        .upsertions
        .iter()
        .map(|item| (&item.name, (item.mechanism, Some(item))));
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for (name, change) in deletions.chain(upsertions) {
        users.entry(name).or_default().push(change);
    }
    users
}

fn alter_users(state: Given<'_>, request: &AlterUsersRequest, writes: &mut Edits<'_>) -> AlterUsersResponse {
    let users = changes_by_user(request).into_iter().map(|(name, changes)| {
        let (error, message) = status(&state.and_then(|state| {
            let (before, is_new) = (writes.list.len(), !state.users().contains_key(name));
            let mut edits = user_edits(state, name, &changes)?.into_iter();
            edits
                .try_for_each(|edit| push(state, writes, edit, is_new))
                .inspect_err(|_| writes.list.truncate(before))
        }));
        AlteredUser {
            name: name.clone(),
            error,
            message,
        }
    });
    AlterUsersResponse {
        throttle_ms: 0,
        users: users.collect(),
    }
}

/// Unlike in Kafka, a request may change both credentials of a user, which then change at once.
fn user_edits(state: &SecurityState, name: &str, changes: &[Change<'_>]) -> Result<Vec<Edit>, Failure> {
    let edit = |change: &Change<'_>| alter_user(state, name, *change).map(Edit::of_credential);
    let has = |hash: Hash| changes.iter().any(|(mechanism, _)| *mechanism == hash as i8);
    match changes {
        [only] => Ok([edit(only)?]
            .into_iter()
            .chain(edit_of_other(state, name, *only))
            .collect()),
        [_, _] if Hash::ALL.into_iter().all(has) => {
            let found = changes
                .iter()
                .map(edit)
                .filter(|it| !matches!(it, Err(failure) if failure.0 == NOT_FOUND.0));
            let edits: Vec<Edit> = found.collect::<Result<_, _>>()?;
            (!edits.is_empty()).then_some(edits).ok_or(NOT_FOUND)
        }
        // As in Kafka, a fault of the first item takes precedence over the repetition.
        _ => edit(&changes[0]).and(Err(DUPLICATE)),
    }
}

/// A password that is replaced or deleted for one mechanism must not stay valid for the other. Adding a mechanism
/// keeps the other, because Kafka's tools set both in two requests.
fn edit_of_other(state: &SecurityState, name: &str, (mechanism, new): Change<'_>) -> Option<Edit> {
    let hash = Hash::from_code(mechanism)?;
    let other = state.other_credential(name, hash)?.hash;
    let removal = Edit::of_credential(write_user(name, other, None));
    match new {
        Some(_) if state.credential(name, Some(hash)).is_some() => Some(removal),
        Some(_) => state.supersede(name, hash).map(Edit::of_superseded),
        None => state.has_pair(name).then_some(removal),
    }
}

fn alter_user(state: &SecurityState, name: &str, (mechanism, new): Change<'_>) -> Result<Write, Failure> {
    if !(1..=MAX_TEXT_BYTES).contains(&name.len()) {
        return Err(BAD_NAME);
    }
    let hash = Hash::from_code(mechanism).ok_or(UNKNOWN_MECHANISM)?;
    let Some(new) = new else {
        let exists = state.users().get(name).is_some_and(|own| own.contains_key(&hash));
        return exists.then(|| write_user(name, hash, None)).ok_or(NOT_FOUND);
    };
    let iterations = new.iterations.cast_unsigned();
    if !ITERATIONS.contains(&iterations)
        || new.salt.0.len() > MAX_TEXT_BYTES
        || new.salted_password.0.len() != hash.output_len()
    {
        return Err(BAD_CREDENTIAL);
    }
    Ok(write_user(
        name,
        hash,
        Some(Verifier::new(
            hash,
            new.salt.0.clone(),
            iterations,
            &new.salted_password.0,
        )),
    ))
}
