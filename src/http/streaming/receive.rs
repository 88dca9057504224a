//! Stores a request body chunk by chunk while it arrives.

use crate::protocol::body::{BodyLimits, Pieces, Received};
use crate::protocol::problem::Problem;
use crate::state::HttpState;
use dunlin_model::causal::Part;
use dunlin_runtime::large::{CHUNK_BYTES, ChunkWriter, StreamedUpload};
use dunlin_runtime::service::{PreparedPut, Reply, ServiceError, ValueAttributes, WriteResponse};
use hyper::HeaderMap;
use hyper::body::Incoming;

/// Executes a put whose body may be larger than one chunk.
pub(crate) async fn receive_value(
    state: &HttpState,
    headers: &HeaderMap,
    body: &mut Incoming,
    put: PreparedPut<'_>,
    attributes: ValueAttributes,
) -> Result<Reply<WriteResponse>, Problem> {
    let mut pieces = pieces(state, headers, body)?;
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
    writer: ChunkWriter,
) -> Result<Part, Problem> {
    let mut pieces = pieces(state, headers, body)?;
    let first = pieces.next(CHUNK_BYTES).await?;
    store(writer, first, pieces, |error| error).await
}

fn pieces<'a>(state: &'a HttpState, headers: &HeaderMap, body: &'a mut Incoming) -> Result<Pieces<'a>, Problem> {
    let limits = BodyLimits { max_bytes: state.limits.max_value_bytes, timeout: state.limits.body_timeout };
    Pieces::new(headers, body, limits, &state.bodies)
}

async fn store<'a>(
    mut writer: ChunkWriter,
    mut piece: Received<'a>,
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
