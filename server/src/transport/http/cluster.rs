//! Handlers for cluster status, membership, leadership transfer and the state digest.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{AddNode, ClusterView, DigestView, NodeLoad, Page, ResumePreview, ShardMap, TransferLeader};
use campanile_model::{Code, NodeId};

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Principal, ServiceError};
use crate::transport::common::extract::{Empty, NoBody, Params, Segments, json};

/// Returns this node's view of the cluster. Works without a leader.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_CLUSTER.route, operation_id = op::GET_CLUSTER.name, tag = "cluster", responses((status = 200, body = ClusterView))))]
pub async fn status(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<ClusterView>> {
    api.service.cluster_status(&caller).await.map(Json)
}

/// Returns the recent load and the disk space of every node. Works without a leader.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_LOAD.route, operation_id = op::GET_LOAD.name, tag = "cluster",
    responses((status = 200, body = Page<NodeLoad>))))]
pub async fn load(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<NodeLoad>>> {
    Ok(Json(Page { items: api.service.cluster_load(&caller).await?, next_page_token: None }))
}

/// Returns the owner of every shard, as this node knows it. Works without a leader.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_SHARDS.route, operation_id = op::GET_SHARDS.name, tag = "cluster",
    responses((status = 200, body = ShardMap))))]
pub async fn shards(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<ShardMap>> {
    api.service.shard_map(&caller).await.map(Json)
}

/// Adds a node. It receives the log as a learner and then becomes a voter, unless the request keeps it a learner.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::ADD_NODE.route, operation_id = op::ADD_NODE.name, tag = "cluster", request_body = AddNode,
    responses((status = 200, body = ClusterView))))]
pub async fn add(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<ClusterView>> {
    api.service.add_node(&caller, json(request, &[]).await?).await.map(Json)
}

/// Removes a node. Its id is never used again.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::REMOVE_NODE.route, operation_id = op::REMOVE_NODE.name, tag = "cluster",
    responses((status = 200, body = ClusterView))))]
pub async fn remove(
    State(api): State<Api>,
    caller: Principal,
    Segments(id): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<ClusterView>> {
    let node = id.parse().map(NodeId);
    let node = node.map_err(|_| ServiceError::new(Code::NodeNotFound, format!("{id:?} is not a node id")))?;
    api.service.remove_node(&caller, node).await.map(Json)
}

/// Transfers leadership to another voter.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::TRANSFER_LEADER.route, operation_id = op::TRANSFER_LEADER.name, tag = "cluster", request_body = TransferLeader,
    responses((status = 200, body = ClusterView))))]
pub async fn transfer(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<ClusterView>> {
    let transfer: TransferLeader = json(request, &[]).await?;
    api.service.transfer_leader(&caller, transfer.to).await.map(Json)
}

/// Starts the firing of a cluster that was restored. Changes nothing in any other cluster.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RESUME_CLUSTER.route, operation_id = op::RESUME_CLUSTER.name, tag = "cluster",
    responses((status = 200, body = ClusterView))))]
pub async fn resume(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<ClusterView>> {
    api.service.resume_cluster(&caller).await.map(Json)
}

/// Lists what a resume would fire, start, let expire and undo now. Changes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::PREVIEW_RESUME.route, operation_id = op::PREVIEW_RESUME.name, tag = "cluster",
    responses((status = 200, body = ResumePreview))))]
pub async fn preview_resume(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<ResumePreview>> {
    api.service.preview_resume(&caller).await.map(Json)
}

/// Returns a digest of this node's replicated state, with its applied index. All nodes have the same digest at the same
/// index.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_DIGEST.route, operation_id = op::GET_DIGEST.name, tag = "cluster", responses((status = 200, body = DigestView))))]
pub async fn digest(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<DigestView>> {
    api.service.digest(&caller).await.map(Json)
}
