//! Stores a request body chunk by chunk while it arrives.

use crate::protocol::body::{BodyLimits, Pieces, Received};
use crate::protocol::problem::Problem;
use crate::state::HttpState;
use dunlin_api::Code;
use dunlin_model::base::Key;
use dunlin_model::causal::Part;
use dunlin_service::kv::{PreparedPut, Reply, Response, ServiceError, ValueAttributes};
use dunlin_service::large::{CHUNK_BYTES, ChunkWriter, StreamedUpload};
use hyper::HeaderMap;
use hyper::body::{Body, Incoming};

/// The free space of the replicas is checked for a body of at least this many bytes. That costs a round trip.
const MIN_CHECKED_BYTES: u64 = 8 << 20;

/// Executes a put whose body may be larger than one chunk.
pub(crate) async fn receive_value<'a>(
    state: &HttpState,
    headers: &HeaderMap,
    body: &mut Incoming,
    put: PreparedPut<'a>,
    attributes: ValueAttributes,
) -> Result<Reply<Response<'a>>, Problem> {
    let mut pieces = pieces(state, headers, body, put.key()).await?;
    let first = pieces.next(CHUNK_BYTES).await?;
    if pieces.has_ended() {
        return Ok(put.execute(attributes, first.value.clone()).await);
    }
    let (upload, writer) = state.large.begin_stream(&put, attributes).await?;
    let part = store(writer, first, pieces, StreamedUpload::error).await?;
    Ok(state.large.finish_stream(put, &upload, part).await)
}

/// Stores the body as a part of an upload.
pub(crate) async fn receive_part(
    state: &HttpState,
    headers: &HeaderMap,
    body: &mut Incoming,
    key: &Key,
    writer: ChunkWriter,
) -> Result<Part, Problem> {
    let mut pieces = pieces(state, headers, body, key).await?;
    let first = pieces.next(CHUNK_BYTES).await?;
    store(writer, first, pieces, |error| error).await
}

async fn pieces<'a>(
    state: &'a HttpState,
    headers: &HeaderMap,
    body: &'a mut Incoming,
    key: &Key,
) -> Result<Pieces<'a>, Problem> {
    let limits = BodyLimits {
        service: &state.service,
        max_bytes: state.limits.max_value_bytes,
        timeout: state.limits.body_timeout,
    };
    let declared = body.size_hint().lower();
    let pieces = Pieces::new(headers, body, limits, &state.bodies)?;
    check_space(state, key, declared).await?;
    Ok(pieces)
}

/// Refuses a body of `bytes` that does not fit on a majority of the replicas of `key`, before any of it is stored.
async fn check_space(state: &HttpState, key: &Key, bytes: u64) -> Result<(), Problem> {
    let Some(admin) = &state.admin else { return Ok(()) };
    if bytes < MIN_CHECKED_BYTES {
        return Ok(());
    }
    let reports = admin.reports.collect().await;
    let status = state.service.core().status();
    let Some(row) = status.partition_of(key).and_then(|partition| status.rows.get(partition)) else { return Ok(()) };
    let replicas = row.primaries.iter().filter_map(|node| reports.of(*node));
    let short: Vec<String> = replicas
        .filter(|node| node.writable_bytes < bytes)
        .map(|node| format!("{} has space for {}", node.name, node.writable_bytes))
        .collect();
    if 2 * short.len() < row.primaries.len() {
        return Ok(());
    }
    state.large.reclaim_space();
    let detail = format!("the body has {bytes} bytes, but {}; nothing was stored", short.join(", "));
    Err(Problem::transient(Code::DiskFull, detail))
}

async fn store<'a>(
    mut writer: ChunkWriter,
    mut piece: Received,
    mut pieces: Pieces<'a>,
    convert: fn(ServiceError) -> ServiceError,
) -> Result<Part, Problem> {
    loop {
        // The piece counts toward the body budget until the writer has room for it.
        writer.write(piece.value.clone()).await.map_err(convert)?;
        drop(piece);
        if pieces.has_ended() {
            return Ok(writer.finish().await.map_err(convert)?);
        }
        piece = writer.alongside(pieces.next(CHUNK_BYTES)).await.map_err(convert)??;
    }
}
