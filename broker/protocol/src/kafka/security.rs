//! SASL, ACLs, SCRAM credentials and quotas. The tag 10,000 is Ringfence's own: a mirror marks its copies with it.

#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use super::wire::{Blob, messages};

messages! {


    struct SaslHandshakeRequest {
        mechanism: String [0..],
    }

    struct SaslHandshakeResponse {
        error: i16 [0..],
        mechanisms: Vec<String> [0..],
    }

    struct SaslAuthenticateRequest {
        token: Blob [0..],
    }

    struct SaslAuthenticateResponse {
        error: i16 [0..],
        message: Option<String> [0..],
        token: Blob [0..],
        session_lifetime_ms: i64 [1..],
    }

    struct AclBinding {
        resource_type: i8 [0..],
        name: String [0..],
        pattern_type: i8 [0..],
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    struct AclFilter {
        resource_type: i8 [0..],
        name: Option<String> [0..],
        pattern_type: i8 [0..],
        principal: Option<String> [0..],
        host: Option<String> [0..],
        operation: i8 [0..],
        permission: i8 [0..],
        @tagged {
            /// In a request to describe, asks which are copies.
            10_000 => with_sources: bool [2..],
        }
    }

    struct DescribeAclsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        resources: Vec<AclResource> [0..],
    }

    struct AclResource {
        resource_type: i8 [0..],
        name: String [0..],
        pattern_type: i8 [0..],
        acls: Vec<AclEntry> [0..],
    }

    struct AclEntry {
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
        @tagged {
            /// The ids of the clusters that it was copied from.
            10_000 => sources: Vec<String> [2..],
        }
    }

    struct CreateAclsRequest {
        acls: Vec<AclBinding> [0..],
        @tagged {
            /// The id of the cluster that they are copied from.
            10_000 => source: String [2..],
        }
    }

    struct CreateAclsResponse {
        throttle_ms: i32 [0..],
        results: Vec<AclResult> [0..],
    }

    struct AclResult {
        error: i16 [0..],
        message: Option<String> [0..],
    }

    struct DeleteAclsRequest {
        filters: Vec<AclFilter> [0..],
    }

    struct DeleteAclsResponse {
        throttle_ms: i32 [0..],
        results: Vec<FilterResult> [0..],
    }

    struct FilterResult {
        error: i16 [0..],
        message: Option<String> [0..],
        acls: Vec<DeletedAcl> [0..],
    }

    struct DeletedAcl {
        error: i16 [0..],
        message: Option<String> [0..],
        resource_type: i8 [0..],
        name: String [0..],
        pattern_type: i8 [0..],
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    struct DescribeUsersRequest {
        users: Option<Vec<UserName>> [0..],
    }

    struct UserName {
        name: String [0..],
    }

    struct DescribeUsersResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        users: Vec<DescribedUser> [0..],
    }

    struct DescribedUser {
        name: String [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        credentials: Vec<CredentialInfo> [0..],
    }

    struct CredentialInfo {
        mechanism: i8 [0..],
        iterations: i32 [0..],
    }

    struct AlterUsersRequest {
        deletions: Vec<CredentialDeletion> [0..],
        upsertions: Vec<CredentialUpsertion> [0..],
    }

    struct CredentialDeletion {
        name: String [0..],
        mechanism: i8 [0..],
    }

    struct CredentialUpsertion {
        name: String [0..],
        mechanism: i8 [0..],
        iterations: i32 [0..],
        salt: Blob [0..],
        salted_password: Blob [0..],
    }

    struct AlterUsersResponse {
        throttle_ms: i32 [0..],
        users: Vec<AlteredUser> [0..],
    }

    struct AlteredUser {
        name: String [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    struct DescribeQuotasRequest {
        components: Vec<QuotaComponent> [0..],
        strict: bool [0..],
        @tagged {
            /// In a request to describe, asks which are copies.
            10_000 => with_sources: bool [1..],
        }
    }

    struct QuotaComponent {
        entity_type: String [0..],
        match_type: i8 [0..],
        name: Option<String> [0..],
    }

    struct DescribeQuotasResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        entries: Option<Vec<QuotaEntry>> [0..],
    }

    struct QuotaEntry {
        entity: Vec<EntityPart> [0..],
        values: Vec<QuotaValue> [0..],
    }

    struct EntityPart {
        entity_type: String [0..],
        /// Null is the default.
        name: Option<String> [0..],
    }

    struct QuotaValue {
        key: String [0..],
        value: f64 [0..],
        @tagged {
            /// The ids of the clusters that it was copied from.
            10_000 => sources: Vec<String> [1..],
        }
    }

    struct AlterQuotasRequest {
        entries: Vec<QuotaChange> [0..],
        validate_only: bool [0..],
        @tagged {
            /// The id of the cluster that they are copied from.
            10_000 => source: String [1..],
        }
    }

    struct QuotaChange {
        entity: Vec<EntityPart> [0..],
        operations: Vec<QuotaOperation> [0..],
    }

    struct QuotaOperation {
        key: String [0..],
        value: f64 [0..],
        remove: bool [0..],
    }

    struct AlterQuotasResponse {
        throttle_ms: i32 [0..],
        entries: Vec<QuotaAltered> [0..],
    }

    struct QuotaAltered {
        error: i16 [0..],
        message: Option<String> [0..],
        entity: Vec<EntityPart> [0..],
    }
}
