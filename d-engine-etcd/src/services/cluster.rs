//! The Cluster service. A member's id is its node id, and its peer URL is its node's address.

use d_engine::cluster::MemberStatus;
use d_engine::config::TlsMode;
use d_engine::{Operation, ReadMode};
use d_engine_net::admission::Forward;
use tonic::Code;
use tonic::codegen::http::Uri;

use crate::backend::{Call, Result, errors};
use crate::proto::etcdserverpb as pb;

/// Any user may list the members, because clients discover their endpoints this way.
pub(crate) async fn list(call: &Call, request: pb::MemberListRequest) -> Result<pb::MemberListResponse> {
    match request.linearizable {
        true => _ = call.revisions(ReadMode::Linearizable).await?,
        false => call.maybe_catch_up().await,
    }
    call.check_locally(&[]).await?;
    Ok(pb::MemberListResponse { header: header(call), members: members(call).await? })
}

pub(crate) async fn add(call: &Call, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse> {
    let address = address_of(&request.peer_ur_ls)?;
    if present(call).await?.iter().any(|member| member.address == address) {
        return Err(errors::PEER_URL_EXISTS.into());
    }
    let found = call.node.status_at(&address).await.map_err(|_| {
        let how = "start the node before you add it: d-engine serve --id N --listen ADDRESS --seeds MEMBER";
        errors::own(Code::FailedPrecondition, format!("cannot reach a node at {address}; {how}"))
    })?;
    operate(call, Operation::AddLearner { node: found.node, address, promote: !request.is_learner }).await?;
    let members = members(call).await?;
    Ok(pb::MemberAddResponse {
        header: header(call),
        member: members.iter().find(|member| member.id == found.node).cloned(),
        members,
    })
}

pub(crate) async fn remove(call: &Call, request: pb::MemberRemoveRequest) -> Result<pb::MemberRemoveResponse> {
    find(&present(call).await?, request.id)?;
    // Read first: a node that has removed itself answers nothing.
    let mut members = members(call).await?;
    members.retain(|member| member.id != request.id);
    operate(call, Operation::Remove { node: request.id }).await?;
    Ok(pb::MemberRemoveResponse { header: header(call), members })
}

pub(crate) async fn update(call: &Call, request: pb::MemberUpdateRequest) -> Result<pb::MemberUpdateResponse> {
    let (address, present) = (address_of(&request.peer_ur_ls)?, present(call).await?);
    find(&present, request.id)?;
    if present.iter().any(|member| member.address == address && member.node != request.id) {
        return Err(errors::PEER_URL_EXISTS.into());
    }
    operate(call, Operation::Move { node: request.id, address }).await?;
    Ok(pb::MemberUpdateResponse { header: header(call), members: members(call).await? })
}

pub(crate) async fn promote(call: &Call, request: pb::MemberPromoteRequest) -> Result<pb::MemberPromoteResponse> {
    if !is_learner(find(&present(call).await?, request.id)?) {
        return Err(errors::NOT_LEARNER.into());
    }
    operate(call, Operation::Promote { node: request.id }).await?;
    Ok(pb::MemberPromoteResponse { header: header(call), members: members(call).await? })
}

pub(super) async fn operate(call: &Call, operation: Operation) -> Result<()> {
    call.caller.operate(operation, Forward::ToLeader).await.map_err(|error| call.status_of(error))?;
    call.maybe_catch_up().await;
    Ok(())
}

/// The members before a change, which takes an admin.
async fn present(call: &Call) -> Result<Vec<MemberStatus>> {
    call.check_admin().await?;
    call.revisions(ReadMode::Linearizable).await?;
    Ok(call.node.status().members)
}

pub(super) fn find(members: &[MemberStatus], id: u64) -> Result<&MemberStatus> {
    Ok(members.iter().find(|member| member.node == id).ok_or(errors::MEMBER_NOT_FOUND)?)
}

pub(crate) fn is_learner(member: &MemberStatus) -> bool {
    member.is_learner()
}

async fn members(call: &Call) -> Result<Vec<pb::Member>> {
    let scheme = if call.node.config().tls.effective_mode() == TlsMode::Off { "http" } else { "https" };
    let mut members = Vec::new();
    for member in call.node.status().members {
        let urls = call.urls_of(member.node).await.map_err(|error| call.status_of(error))?;
        members.push(pb::Member {
            id: member.node,
            name: format!("node{}", member.node),
            peer_ur_ls: vec![format!("{scheme}://{}", member.address)],
            client_ur_ls: urls.split_terminator(',').map(|url| url.trim().to_owned()).collect(),
            is_learner: is_learner(&member),
        });
    }
    Ok(members)
}

fn address_of(urls: &[String]) -> Result<String> {
    let address = |url: &String| {
        let uri: Uri = url.parse().ok()?;
        let is_plain = matches!(uri.scheme_str()?, "http" | "https") && uri.path() == "/";
        is_plain.then_some(format!("{}:{}", uri.host()?, uri.port_u16()?))
    };
    match urls.iter().map(address).collect::<Option<Vec<_>>>().as_deref() {
        None | Some([]) => Err(errors::BAD_URLS.into()),
        Some([address]) => Ok(address.clone()),
        Some(_) => Err(errors::own(Code::InvalidArgument, "a member can have only one peer URL")),
    }
}

/// Without a revision, as in etcd.
fn header(call: &Call) -> Option<pb::ResponseHeader> {
    call.header(0).map(|header| pb::ResponseHeader { revision: 0, ..header })
}
