//! Digests of bodies: `Content-Digest` and `Repr-Digest` (RFC 9530), `Digest` (RFC 3230) and `Content-MD5` (RFC 1864).
//!
//! A request cannot have partial content, so all four cover the same bytes: the body without its transfer coding.

use super::problem::Problem;
use super::request_headers::{RareHeaders, check_trailer, refusal};
use super::response::{self, Response};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use dunlin_api::Code;
use hyper::header::{HeaderMap, HeaderName, TRAILER};
use md5::{Digest, Md5};
use std::collections::BTreeMap;

const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");
const WANT_CONTENT_DIGEST: HeaderName = HeaderName::from_static("want-content-digest");
const WANT_REPR_DIGEST: HeaderName = HeaderName::from_static("want-repr-digest");

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Algorithm {
    Md5,
    Sha256,
    Sha512,
}

#[derive(Clone)]
enum Hasher {
    Md5(Md5),
    Sha2(Box<ring::digest::Context>),
}

/// One digest that a request states for its body.
struct Expected {
    field: HeaderName,
    algorithm: Algorithm,
    digest: Vec<u8>,
}

/// Verifies the digests of a request while its body arrives. Without digests, it neither allocates nor hashes.
#[derive(Default)]
pub(super) struct Verifier {
    expected: Vec<Expected>,
    hashers: BTreeMap<Algorithm, Hasher>,
    /// Whether `Trailer` names a digest field, and none has arrived yet.
    awaits_trailer: bool,
}

impl Algorithm {
    const ALL: [Algorithm; 3] = [Algorithm::Sha512, Algorithm::Sha256, Algorithm::Md5];

    fn parse(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name.trim()))
    }

    fn name(self) -> &'static str {
        match self {
            Algorithm::Md5 => "md5",
            Algorithm::Sha256 => "sha-256",
            Algorithm::Sha512 => "sha-512",
        }
    }
}

impl Hasher {
    fn new(algorithm: Algorithm) -> Hasher {
        match algorithm {
            Algorithm::Md5 => Hasher::Md5(Md5::new()),
            Algorithm::Sha256 => Hasher::Sha2(ring::digest::Context::new(&ring::digest::SHA256).into()),
            Algorithm::Sha512 => Hasher::Sha2(ring::digest::Context::new(&ring::digest::SHA512).into()),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Hasher::Md5(state) => state.update(bytes),
            Hasher::Sha2(state) => state.update(bytes),
        }
    }

    fn digest(&self) -> Vec<u8> {
        match self.clone() {
            Hasher::Md5(state) => state.finalize().to_vec(),
            Hasher::Sha2(state) => state.finish().as_ref().to_vec(),
        }
    }
}

impl Verifier {
    /// Fails with 400 if a digest header is malformed or has no supported algorithm.
    pub(super) fn new(headers: &HeaderMap) -> Result<Verifier, Problem> {
        let mut verifier = Verifier::default();
        for name in headers.keys() {
            if is_digest_field(name.as_str()) {
                verifier.expected.extend(parse(name, headers)?);
            } else if name == TRAILER {
                verifier.awaits_trailer =
                    elements(headers, name).any(|name| is_digest_field(&name.to_ascii_lowercase()));
            }
        }
        if verifier.expected.is_empty() && !verifier.awaits_trailer {
            return Ok(verifier);
        }
        for algorithm in Algorithm::ALL {
            // The algorithm of a trailer field is known only after the body.
            if verifier.awaits_trailer || verifier.expected.iter().any(|expected| expected.algorithm == algorithm) {
                verifier.hashers.insert(algorithm, Hasher::new(algorithm));
            }
        }
        Ok(verifier)
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        for hasher in self.hashers.values_mut() {
            hasher.update(bytes);
        }
    }

    /// Adds the digests among `trailers`, and refuses the other fields that would have an effect.
    pub(super) fn add_trailers(&mut self, trailers: &HeaderMap) -> Result<(), Problem> {
        for name in trailers.keys() {
            if is_digest_field(name.as_str()) {
                self.expected.extend(parse(name, trailers)?);
                self.awaits_trailer = false;
            } else {
                check_trailer(name)?;
            }
        }
        Ok(())
    }

    /// Fails with 400 unless every digest matches the bytes so far.
    pub(super) fn verify(&self) -> Result<(), Problem> {
        if self.awaits_trailer {
            let reason =
                "names a digest that did not follow the body; a proxy may have removed it, so send it as a header";
            return Err(refusal(Code::ParameterInvalid, &TRAILER, reason));
        }
        for Expected { field, algorithm, digest } in &self.expected {
            let Some(hasher) = self.hashers.get(algorithm) else {
                return Err(refusal(Code::ParameterInvalid, field, "can follow the body only if Trailer names it"));
            };
            if hasher.digest() != *digest {
                let reason =
                    format!("differs from the {} of this request's body; nothing was written", algorithm.name());
                return Err(refusal(Code::DigestMismatch, field, &reason));
            }
        }
        Ok(())
    }
}

/// Returns whether a request asks for a digest of the response.
pub(crate) fn is_wanted(request: &HeaderMap) -> bool {
    request.has(WANT_CONTENT_DIGEST) || request.has(WANT_REPR_DIGEST)
}

/// Adds the digests that `request` asks for to a response whose body is `content`, a part of `representation`.
pub(crate) fn set_wanted(response: &mut Response, request: &HeaderMap, representation: &[u8], content: &[u8]) {
    for (want, field, bytes) in
        [(WANT_REPR_DIGEST, REPR_DIGEST, representation), (WANT_CONTENT_DIGEST, CONTENT_DIGEST, content)]
    {
        if let Some((1.., algorithm)) = elements(request, &want).filter_map(preference).max() {
            let mut hasher = Hasher::new(algorithm);
            hasher.update(bytes);
            response::set(response, field, format!("{}=:{}:", algorithm.name(), STANDARD.encode(hasher.digest())));
        }
    }
}

/// Parses an element such as `sha-256=5`. The weight 0 excludes the algorithm.
fn preference(element: &str) -> Option<(u8, Algorithm)> {
    let (name, weight) = element.split_once('=').unwrap_or((element, "1"));
    Some((weight.parse().ok()?, Algorithm::parse(name)?))
}

fn is_digest_field(name: &str) -> bool {
    matches!(name, "content-digest" | "repr-digest" | "digest" | "content-md5")
}

/// Returns the digests of `field` that have a supported algorithm. There must be at least one.
fn parse(field: &HeaderName, fields: &HeaderMap) -> Result<Vec<Expected>, Problem> {
    let malformed = || {
        refusal(
            Code::ParameterInvalid,
            field,
            "is malformed; digests are base64, as in Content-Digest: sha-256=:BASE64:",
        )
    };
    let mut expected = Vec::new();
    for element in elements(fields, field) {
        let (name, encoded) =
            if field == "content-md5" { ("md5", element) } else { element.split_once('=').ok_or_else(malformed)? };
        let Some(algorithm) = Algorithm::parse(name) else { continue };
        // RFC 9530 encloses the base64 in colons, and allows parameters and missing padding.
        let encoded = encoded.split(';').next().unwrap_or_default().trim_matches(':').trim_end_matches('=');
        let digest = STANDARD_NO_PAD.decode(encoded).map_err(|_| malformed())?;
        expected.push(Expected { field: field.clone(), algorithm, digest });
    }
    if expected.is_empty() {
        let names = Algorithm::ALL.map(Algorithm::name);
        let reason = format!("has no supported algorithm; allowed: {}", names.join(", "));
        return Err(refusal(Code::ParameterInvalid, field, &reason).allowed(names));
    }
    Ok(expected)
}

/// Returns the elements of a list field. A line that is not ASCII becomes an element that no parser accepts.
fn elements<'a>(fields: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = fields.get_all(name).into_iter().map(|line| line.to_str().unwrap_or("?"));
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|element| !element.is_empty())
}
