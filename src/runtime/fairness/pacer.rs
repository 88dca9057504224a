//! Limits the share of a thread's time that one tenant's tasks take. Tokio is fair to tasks, and a tenant can have thousands.

use super::{KeyedLock, current_tenant, lock};
use dunlin_model::base::Tenant;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// The percentage of the time that a tenant gets while it is alone. The rest keeps the node responsive to its peers.
const SOLE_PERCENT: u32 = 90;

/// The percentage while another tenant is active. The core and the transport need about twice as much for the same requests.
const SHARED_PERCENT: u32 = 33;

/// The percentage for all clients without valid credentials.
const UNAUTHENTICATED_PERCENT: u32 = 10;

/// A tenant may save up its share for this long.
const MAX_BURST: Duration = Duration::from_millis(100);

/// The longest delay for one poll, which may have included a suspension of the process.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// A user counts as active for this long after its last work. An occasional request then costs the others little.
const ACTIVE_TIME: Duration = Duration::from_millis(30);

/// Delays the tasks of tenants that exceed their share of one thread, by the generic cell rate algorithm (ITU-T I.371).
#[derive(Debug, Default)]
pub struct Pacer {
    accounts: Mutex<Accounts>,
    waiting: KeyedLock<Tenant>,
    /// The addresses of a tenant take turns, because one tenant stands for all clients that have not authenticated.
    /// So do the tenants of one user, which have one account.
    addresses: KeyedLock<(Tenant, Option<IpAddr>)>,
}

#[derive(Debug, Default)]
struct Accounts {
    /// The time from which each active tenant may run again.
    ready_at: BTreeMap<Tenant, Instant>,
    pruned_at: Option<Instant>,
    /// The last two users, newest first, with the times of their last work.
    recent: [Option<(Tenant, Instant)>; 2],
}

impl Pacer {
    /// Polls `work` within the share of the current tenant. [`Tenant::SYSTEM`] has no limit.
    pub async fn run<F: Future>(&self, address: Option<IpAddr>, mut work: Pin<&mut F>) -> F::Output {
        loop {
            let tenant = current_tenant();
            let mut started = (tenant != Tenant::SYSTEM).then(Instant::now);
            if started
                .is_some_and(|now| self.delay(tenant, now).is_some() || self.addresses.is_locked(&(tenant, address)))
            {
                let _first = (self.addresses.lock((tenant, address)).await, self.waiting.lock(tenant.user()).await);
                if let Some(ready_at) = self.delay(tenant, Instant::now()) {
                    tokio::time::sleep_until(ready_at).await;
                }
                started = Some(Instant::now());
            }
            let polled = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            if let Some(started) = started {
                lock(&self.accounts).charge(current_tenant().user(), started, Instant::now());
            }
            if let Poll::Ready(output) = polled {
                return output;
            }
            // `work` has registered the task's waker.
            let mut next = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
        }
    }

    fn delay(&self, tenant: Tenant, now: Instant) -> Option<Instant> {
        lock(&self.accounts).ready_at.get(&tenant.user()).copied().filter(|ready_at| *ready_at > now)
    }
}

impl Accounts {
    fn charge(&mut self, tenant: Tenant, started: Instant, now: Instant) {
        if self.pruned_at.is_none_or(|at| now - at >= MAX_BURST) {
            self.pruned_at = Some(now);
            self.ready_at.retain(|_, ready_at| now - *ready_at < MAX_BURST);
        }
        // Strangers and health checks must not reduce the share of a user.
        if ![Tenant::SYSTEM, Tenant::CONNECTING, Tenant::UNAUTHENTICATED].contains(&tenant) {
            self.recent = [Some((tenant, now)), self.recent.into_iter().flatten().find(|(user, _)| *user != tenant)];
        }
        let percent = match tenant {
            Tenant::UNAUTHENTICATED => UNAUTHENTICATED_PERCENT,
            _ if self.recent.iter().flatten().any(|(user, at)| *user != tenant && started - *at < ACTIVE_TIME) => {
                SHARED_PERCENT
            }
            _ => SOLE_PERCENT,
        };
        let earliest = started.checked_sub(MAX_BURST).unwrap_or(started);
        let ready_at = self.ready_at.entry(tenant).or_insert(earliest);
        *ready_at = (earliest.max(*ready_at) + (now - started) * 100 / percent).min(now + MAX_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_tenant_gets_less_time_while_another_user_is_active() {
        for (other, percent) in [(Tenant::UNAUTHENTICATED, SOLE_PERCENT), (Tenant::named("bob"), SHARED_PERCENT)] {
            let (mut accounts, eve, start) = (Accounts::default(), Tenant::named("eve"), Instant::now());
            let (mut now, mut used_ms) = (start, 0);
            while now < start + Duration::from_secs(10) {
                let end = now + Duration::from_millis(1);
                accounts.charge(other, now, now);
                accounts.charge(eve, now, end);
                assert!(accounts.ready_at.get(&other).is_none_or(|ready_at| *ready_at <= now));
                (now, used_ms) = (accounts.ready_at[&eve].max(end), used_ms + 1);
            }
            assert_eq!(used_ms / 100, percent);
        }
    }
}
