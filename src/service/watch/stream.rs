//! An authorized watch of prefixes, with its events in the form of listing items.

use super::reservation::{MAX_PREFIX_BYTES, Reservation};
use crate::auth::{AccessDenied, Caller};
use crate::client::LocalClient;
use crate::kv::RequestOptions;
use crate::kv::{KeyAccess, KeyValueService, ListDetail, ListItem, ListRequest, Listing, ServiceError};
use dunlin_api::Role;
use dunlin_core::node::{Watch, WatchEvent, WatchStart};
use dunlin_core::replication::{Failure, Options, WatchedPrefixes};
use dunlin_model::base::Key;
use dunlin_runtime::fairness::FairSemaphore;
use dunlin_runtime::telemetry::metrics::ActiveWatcher;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Delay after a failed request to the core.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A stream ends after failing for this long, so that its watcher turns to a node that may reach more replicas. The
/// time exceeds that of a restart.
const MAX_FAILURE_TIME: Duration = Duration::from_secs(15);

/// The parameters of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamRequest {
    /// The prefixes of the watched keys.
    pub prefixes: WatchedPrefixes,
    /// Whether events include values.
    pub detail: ListDetail,
    /// The first events.
    pub start: WatchStart,
}

/// An event for a watcher.
#[derive(Debug)]
pub enum Event {
    /// The key has a value.
    Put(ListItem),
    /// The key has no value.
    Delete(Key),
    /// The watcher is up to date.
    Synced,
    /// The watcher must clear its copy. All existing keys follow.
    Reset,
}

/// What all watches of a node share.
#[derive(Debug)]
pub struct Watches {
    client: LocalClient,
    prefix_memory: FairSemaphore,
}

impl Watches {
    /// Creates the state of a node without watches.
    pub fn new(service: &KeyValueService) -> Watches {
        Watches { client: service.client().with_shared_reads(), prefix_memory: FairSemaphore::new(MAX_PREFIX_BYTES) }
    }
}

/// A watch on behalf of one caller.
#[derive(Debug)]
pub struct EventStream {
    watch: Watch,
    client: LocalClient,
    caller: Caller,
    /// Converts the states of any keys to items. It never fetches a page.
    listing: Listing,
    failing_since: Option<Instant>,
    _counted: ActiveWatcher,
    _reservation: Reservation,
}

impl EventStream {
    /// Creates a watch without contacting other nodes. Requires the `read` role for each whole prefix.
    pub fn new(
        service: &KeyValueService,
        watches: &Watches,
        caller: Caller,
        request: StreamRequest,
    ) -> Result<EventStream, ServiceError> {
        let StreamRequest { prefixes, detail, start } = request;
        authorize(service, &caller, &prefixes)?;
        let prefix = prefixes.as_slice().first().cloned().unwrap_or_default();
        let listing = service.list(&caller, &ListRequest { prefix, detail, ..ListRequest::default() })?;
        let Some(_reservation) = Reservation::new(&watches.prefix_memory, &prefixes) else {
            return Err(ServiceError::Failed { failure: Failure::Overloaded, coordinator: None, context: None });
        };
        let watch = Watch::new(prefixes, start).with_get_options(|prefix| get_options(service, prefix));
        let _counted = service.metrics().watches().start();
        Ok(EventStream {
            watch,
            client: watches.client.clone(),
            caller,
            listing,
            failing_since: None,
            _counted,
            _reservation,
        })
    }

    /// Returns the cursor that covers all events so far, or `None` if the watch is not established yet.
    pub fn cursor(&self) -> Option<String> {
        self.watch.cursor().map(|cursor| cursor.encode(self.watch.prefixes()))
    }

    /// Returns the layout version of [`Self::cursor`].
    pub fn layout_version(&self) -> Option<u64> {
        Some(self.watch.cursor()?.layout_version())
    }

    /// Returns the next events. Waits up to `wait` for a change. The result may be empty, also before that time.
    ///
    /// Fails if the caller has lost access, if a restore of the keys has begun, if a new watch cannot be established, or if an established one has made no
    /// progress for 15 seconds.
    pub async fn next(&mut self, service: &KeyValueService, mut wait: Duration) -> Result<Vec<Event>, ServiceError> {
        if let Some(since) = self.failing_since {
            wait = wait.min(MAX_FAILURE_TIME.saturating_sub(since.elapsed()));
        }
        let result = self.watch.next(&self.client, wait.as_millis() as u64).await;
        let caller = service.authenticator().resolve(self.caller.credential(), service.now());
        authorize(service, &caller, self.watch.prefixes())?;
        let events = match result {
            Ok(events) => events,
            Err(failure) => return self.on_failure(failure).await,
        };
        self.failing_since = None;
        let resets = events.iter().filter(|event| **event == WatchEvent::Reset).count();
        service.metrics().watches().count(events.len() as u64, resets as u64);
        Ok(events.into_iter().map(|event| self.convert(event)).collect())
    }

    async fn on_failure(&mut self, failure: Failure) -> Result<Vec<Event>, ServiceError> {
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if self.watch.cursor().is_none() || failing_for >= MAX_FAILURE_TIME {
            return Err(ServiceError::Failed { failure, coordinator: None, context: None });
        }
        sleep(RETRY_DELAY).await;
        Ok(Vec::new())
    }

    fn convert(&self, event: WatchEvent) -> Event {
        match event {
            WatchEvent::Changed(key, state) => {
                self.listing.item_of(key.clone(), state).map_or(Event::Delete(key), Event::Put)
            }
            WatchEvent::Synced => Event::Synced,
            WatchEvent::Reset => Event::Reset,
        }
    }
}

/// Returns the strictest options that a GET of a key under `prefix` has by default.
fn get_options(service: &KeyValueService, prefix: &[u8]) -> Options {
    let rules = service.authenticator().rules();
    let nested = rules.namespaces.within(prefix).map(|nested| service.defaults_of(nested.as_bytes()));
    RequestOptions::default().for_listing(service.defaults_of(prefix), nested, service.core().status().replicas)
}

fn authorize(service: &KeyValueService, caller: &Caller, prefixes: &WatchedPrefixes) -> Result<(), AccessDenied> {
    prefixes
        .as_slice()
        .iter()
        .try_for_each(|prefix| KeyAccess::new(service, caller).authorize_prefix(Role::Read, prefix))
}
