//! A put whose value is still arriving.

use super::attributes::{Ttl, ValueAttributes};
use super::error::ServiceError;
use super::key_value::KeyValueService;
use super::preparation::Preparation;
use super::request::{Operation, Write, WriteRequest};
use super::response::{Reply, Response};
use super::space::replaced_bytes;
use crate::auth::Caller;
use bytes::Bytes;
use dunlin_core::large::UploadError;
use dunlin_core::replication::{self, KeyRequest, NewContent, NewExpiry, Options, Outcome};
use dunlin_model::base::Key;
use dunlin_runtime::cluster::admissions::Admission;

/// A put that has passed the checks which do not need its value. They are repeated with the value, because a restore or a
/// change of the schema can begin meanwhile.
#[derive(Debug)]
pub struct PreparedPut<'a> {
    service: &'a KeyValueService,
    caller: Caller,
    request: WriteRequest,
    /// The put of an empty value.
    checked: Box<KeyRequest>,
}

impl<'a> PreparedPut<'a> {
    /// Lets a front end reject a put before it receives a large value.
    pub fn new(service: &'a KeyValueService, caller: &Caller, request: WriteRequest) -> Result<Self, ServiceError> {
        let (checked, _) = Preparation::new(service, caller, None).write(request.clone(), empty_put())?;
        Ok(PreparedPut { service, caller: caller.clone(), request, checked })
    }

    /// Returns the key.
    pub fn key(&self) -> &Key {
        &self.checked.key
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the quorums and the timeout.
    pub fn options(&self) -> Options {
        self.checked.options
    }

    /// Returns an empty value with `attributes` and the defaults of the namespace.
    pub(crate) fn empty_content(&self, attributes: ValueAttributes) -> NewContent {
        attributes.into_content(Bytes::new(), self.service.default_ttl_ms(self.key()))
    }

    /// Returns the expiry that `ttl` stands for in the key's namespace.
    pub(crate) fn expiry(&self, ttl: Ttl) -> NewExpiry {
        ttl.expiry(self.service.default_ttl_ms(self.key()))
    }

    /// Returns the size of the largest value that the put supersedes.
    pub(crate) async fn replaced_bytes(&self) -> Option<u64> {
        let versions = self.service.core().replaceable_versions(self.key(), self.options()).await;
        replaced_bytes(&self.checked.operation, &versions)
    }

    /// Stores a value that needs no chunks.
    pub async fn execute(self, attributes: ValueAttributes, value: Bytes) -> Reply<Response<'a>> {
        let put = Operation::Write(self.request, Write::Put(attributes, value));
        self.service.execute_one(&self.caller, put, None).await
    }

    /// Stores `content`, whose chunks have been charged. `complete` executes the request at most once.
    pub(crate) async fn complete<F: Future<Output = Result<Outcome, UploadError>>>(
        &self,
        content: NewContent,
        complete: impl FnOnce(Box<KeyRequest>, Admission) -> F,
    ) -> Result<Reply<Response<'a>>, ServiceError> {
        let admission = self.service.core().admit();
        let preparation = Preparation::new(self.service, &self.caller, None);
        let (mut request, mut builder) = preparation.write(self.request.clone(), empty_put())?;
        self.request.options.purpose.check_content(builder.consistency(), &content)?;
        if let replication::Operation::Write { content: empty, .. } = &mut request.operation {
            *empty = Some(content);
        }
        builder.trace(&mut request.options.explain);
        Ok(builder.finish(complete(request, admission).await?).await)
    }
}

fn empty_put() -> Write {
    Write::Put(ValueAttributes::default(), Bytes::new())
}
