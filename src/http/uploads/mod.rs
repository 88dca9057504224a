//! `/uploads`: values that are sent in parts.

mod handlers;

use super::kv::{BEGIN_UPLOAD, COMPLETE_UPLOAD, QUORUM_ERRORS, UPLOADS, WRITE_ERRORS, WRITE_HEADERS};
use super::routing::{BODY_ERRORS, KEY_ERRORS, ResponseHeader, Route};
use dunlin_api::Code;
use utoipa_axum::routes;

const LOCATION: ResponseHeader =
    ResponseHeader { name: "Location", statuses: &[201], description: "Path of the upload" };

pub(super) fn routes() -> Vec<Route> {
    let writing = &[Code::DiskFull, Code::QuotaExceeded];
    let completing = &[
        Code::NotFound,
        Code::PartMissing,
        Code::TokenInvalid,
        Code::PreconditionFailed,
        Code::Siblings,
        Code::ValueTooLarge,
        Code::ValueIncomplete,
    ];
    vec![
        Route::new(BEGIN_UPLOAD, routes!(handlers::begin_upload))
            .errors(&[KEY_ERRORS, BODY_ERRORS, QUORUM_ERRORS, writing, &[Code::WrongType]])
            .headers(&[LOCATION]),
        Route::new(UPLOADS, routes!(handlers::put_part)).errors(&[
            BODY_ERRORS,
            QUORUM_ERRORS,
            writing,
            &[Code::NotFound],
        ]),
        Route::new(UPLOADS, routes!(handlers::get_upload)).errors(&[QUORUM_ERRORS, &[Code::NotFound]]),
        Route::new(COMPLETE_UPLOAD, routes!(handlers::complete_upload))
            .errors(&[QUORUM_ERRORS, WRITE_ERRORS, completing])
            .headers(WRITE_HEADERS),
        Route::new(UPLOADS, routes!(handlers::abort_upload)).errors(&[QUORUM_ERRORS, &[Code::NotFound]]),
    ]
}
