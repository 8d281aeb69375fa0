//! The Auth service, backed by the users and roles of the node's access control, which guards both ports.

use d_engine::ReadMode;
use d_engine::command::{
    ADMIN_ROLE, AccessChange, AccessRole, AccessSecret, AccessUser, KeyGrant, KvAnswer, KvCommand, KvQuery, RoleChange,
};
use tonic::{Code, Status};

use super::password;
use crate::backend::convert::{ZERO, range_end, span};
use crate::backend::{Call, Result, errors};
use crate::proto::authpb::{Permission, permission};
use crate::proto::etcdserverpb as pb;

/// The user that etcd demands before authentication is enabled.
const ROOT: &str = "root";

type Header = Option<pb::ResponseHeader>;

pub(crate) async fn enable(call: &Call, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse> {
    match change(call, AccessChange::Enable { user: ROOT.to_owned() }).await {
        Err(status) if errors::USER_NOT_FOUND.is(&status) => Err(errors::NO_ROOT_USER.into()),
        Err(status) if errors::ROLE_NOT_GRANTED.is(&status) => Err(errors::NO_ROOT_ROLE.into()),
        changed => Ok(pb::AuthEnableResponse { header: changed? }),
    }
}

pub(crate) async fn disable(call: &Call, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse> {
    Ok(pb::AuthDisableResponse { header: change(call, AccessChange::Off).await? })
}

/// The settings have no revision here.
pub(crate) async fn status(call: &Call, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse> {
    let header = call.header(call.revisions(ReadMode::Linearizable).await?.current);
    Ok(pb::AuthStatusResponse { header, enabled: call.is_access_on(), auth_revision: 0 })
}

pub(crate) async fn authenticate(call: &Call, request: pb::AuthenticateRequest) -> Result<pb::AuthenticateResponse> {
    let header = call.header(call.revisions(ReadMode::Linearizable).await?.current);
    let token = password::log_in(call, &request.name, request.password).await;
    call.caller.audit_login(&request.name, token.as_ref().err().map(Status::message));
    Ok(pb::AuthenticateResponse { header, token: token? })
}

pub(crate) async fn user_add(call: &Call, request: pb::AuthUserAddRequest) -> Result<pb::AuthUserAddResponse> {
    if request.name.is_empty() {
        return Err(errors::EMPTY_USER.into());
    }
    let secrets = match request.options {
        Some(options) if options.no_password => Vec::new(),
        _ => secrets(call, &request.name, request.password, &request.hashed_password).await?,
    };
    Ok(pb::AuthUserAddResponse { header: change(call, AccessChange::Add { user: request.name, secrets }).await? })
}

pub(crate) async fn user_change_password(
    call: &Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse> {
    check_named(call, &request.name).await?;
    let secrets = secrets(call, &request.name, request.password, &request.hashed_password).await?;
    Ok(pb::AuthUserChangePasswordResponse {
        header: change(call, AccessChange::SetSecrets { user: request.name, secrets }).await?,
    })
}

pub(crate) async fn user_delete(call: &Call, request: pb::AuthUserDeleteRequest) -> Result<pb::AuthUserDeleteResponse> {
    check_named(call, &request.name).await?;
    Ok(pb::AuthUserDeleteResponse { header: change(call, AccessChange::Remove { user: request.name }).await? })
}

pub(crate) async fn user_grant_role(
    call: &Call,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse> {
    Ok(pb::AuthUserGrantRoleResponse {
        header: change_role(call, request.role, RoleChange::Assign(request.user)).await?,
    })
}

pub(crate) async fn user_revoke_role(
    call: &Call,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse> {
    Ok(pb::AuthUserRevokeRoleResponse {
        header: change_role(call, request.role, RoleChange::Unassign(request.name)).await?,
    })
}

pub(crate) async fn role_add(call: &Call, request: pb::AuthRoleAddRequest) -> Result<pb::AuthRoleAddResponse> {
    Ok(pb::AuthRoleAddResponse { header: change_role(call, request.name, RoleChange::Add).await? })
}

pub(crate) async fn role_delete(call: &Call, request: pb::AuthRoleDeleteRequest) -> Result<pb::AuthRoleDeleteResponse> {
    Ok(pb::AuthRoleDeleteResponse { header: change_role(call, request.role, RoleChange::Remove).await? })
}

pub(crate) async fn role_grant_permission(
    call: &Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse> {
    let given = request.perm.ok_or(errors::NO_PERMISSION_GIVEN)?;
    let kind = permission::Type::try_from(given.perm_type).map_err(|_| errors::INVALID_AUTH_CHANGE)?;
    let grant = KeyGrant::new(
        span(&given.key, &given.range_end),
        kind != permission::Type::Write,
        kind != permission::Type::Read,
    );
    if grant.span.is_empty() || given.key.is_empty() && given.range_end.is_empty() {
        return Err(errors::INVALID_AUTH_CHANGE.into());
    }
    Ok(pb::AuthRoleGrantPermissionResponse { header: change_role(call, request.name, RoleChange::Grant(grant)).await? })
}

pub(crate) async fn role_revoke_permission(
    call: &Call,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse> {
    let revoke = RoleChange::Revoke(span(&request.key, &request.range_end));
    Ok(pb::AuthRoleRevokePermissionResponse { header: change_role(call, request.role, revoke).await? })
}

/// A user may see itself.
pub(crate) async fn user_get(call: &Call, request: pb::AuthUserGetRequest) -> Result<pb::AuthUserGetResponse> {
    let (header, users, _) = settings(call).await?;
    if call.caller.user().as_ref() != Some(&request.name) {
        call.check_admin().await?;
    }
    let user = users.into_iter().find(|user| user.name == request.name).ok_or(errors::USER_NOT_FOUND)?;
    Ok(pb::AuthUserGetResponse { header, roles: user.roles })
}

pub(crate) async fn user_list(call: &Call, _: pb::AuthUserListRequest) -> Result<pb::AuthUserListResponse> {
    let (header, users, _) = settings(call).await?;
    call.check_admin().await?;
    Ok(pb::AuthUserListResponse { header, users: users.into_iter().map(|user| user.name).collect() })
}

/// A user may see its own roles.
pub(crate) async fn role_get(call: &Call, request: pb::AuthRoleGetRequest) -> Result<pb::AuthRoleGetResponse> {
    let (header, users, roles) = settings(call).await?;
    let caller = call.caller.user();
    if !users.iter().any(|user| caller.as_ref() == Some(&user.name) && user.roles.contains(&request.role)) {
        call.check_admin().await?;
    }
    let role = roles.iter().find(|role| role.name == request.role).ok_or(errors::ROLE_NOT_FOUND)?;
    let everything =
        Permission { perm_type: permission::Type::Readwrite.into(), range_end: ZERO, ..Permission::default() };
    let perm = if role.name == ADMIN_ROLE { vec![everything] } else { role.grants.iter().map(permission_of).collect() };
    Ok(pb::AuthRoleGetResponse { header, perm })
}

pub(crate) async fn role_list(call: &Call, _: pb::AuthRoleListRequest) -> Result<pb::AuthRoleListResponse> {
    let (header, _, roles) = settings(call).await?;
    call.check_admin().await?;
    Ok(pb::AuthRoleListResponse { header, roles: roles.into_iter().map(|role| role.name).collect() })
}

fn permission_of(grant: &KeyGrant) -> Permission {
    let kind = match (grant.read, grant.write) {
        (true, true) => permission::Type::Readwrite,
        (false, true) => permission::Type::Write,
        (_, false) => permission::Type::Read,
    };
    Permission { perm_type: kind.into(), key: grant.span.start.clone(), range_end: range_end(&grant.span) }
}

/// All users and roles; the calling function decides what its caller may see.
async fn settings(call: &Call) -> Result<(Header, Vec<AccessUser>, Vec<AccessRole>)> {
    call.check(&[]).await?;
    match call.own.ask(KvQuery::Access, ReadMode::Linearizable).await.map_err(|error| call.status_of(error))? {
        (_, KvAnswer::Access { users, roles, revision, .. }) => Ok((call.header(revision), users, roles)),
        _ => Err(errors::unexpected()),
    }
}

async fn secrets(call: &Call, user: &str, password: String, hashed: &str) -> Result<Vec<AccessSecret>> {
    call.check_admin().await?;
    if !hashed.is_empty() {
        return Err(errors::own(
            Code::Unimplemented,
            "hashedPassword is not supported; send the plaintext password instead",
        ));
    }
    Ok(vec![password::secret(call, user, password).await?])
}

/// Nothing has an empty name, so only adding one reports it as invalid.
async fn change_role(call: &Call, role: String, of_role: RoleChange) -> Result<Header> {
    let user = match &of_role {
        RoleChange::Assign(user) | RoleChange::Unassign(user) => Some(user),
        _ => None,
    };
    if !role.is_empty() && user.is_none_or(|user| !user.is_empty()) {
        return change(call, AccessChange::Role { role, change: of_role }).await;
    }
    call.check_admin().await?;
    let (_, users, _) = settings(call).await?;
    Err(Status::from(match &of_role {
        _ if user.is_some_and(|name| users.iter().all(|user| user.name != *name)) => errors::USER_NOT_FOUND,
        RoleChange::Add => errors::EMPTY_ROLE,
        RoleChange::Unassign(_) => errors::ROLE_NOT_GRANTED,
        _ => errors::ROLE_NOT_FOUND,
    }))
}

async fn check_named(call: &Call, user: &str) -> Result<()> {
    if user.is_empty() {
        call.check_admin().await?;
        return Err(errors::USER_NOT_FOUND.into());
    }
    Ok(())
}

/// The header waits until this node has applied the change, so the caller's next request obeys it.
async fn change(call: &Call, change: AccessChange) -> Result<Header> {
    call.propose(KvCommand::Access(change)).await?;
    call.local_header().await
}
