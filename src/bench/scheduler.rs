//! Request scheduling for closed and open loops.

use super::platform::FineTimer;
use super::workload::{Length, Pace};
use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::Semaphore;

/// Minimum sleep in an open loop. The scheduler itself can delay a request by this much.
const TICK: Duration = Duration::from_micros(100);

/// Hands out the requests of one stage to the connections.
#[derive(Debug)]
pub(super) struct Scheduler {
    pace: Pace,
    length: Length,
    began: Instant,
    /// The time from the Unix epoch to `began`.
    began_unix: Duration,
    taken: Cell<u64>,
    due: Semaphore,
}

/// Permission to send one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    /// Position of the request in the stage, starting at 0.
    pub(super) number: u64,
    /// The scheduled time, from which latency is measured.
    pub(super) due: Instant,
    pub(super) waited: Waited,
}

/// Which side had to wait for the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waited {
    /// A connection was idle until the request became due.
    Connection,
    /// The request was already due when a connection became free.
    Request,
}

impl Scheduler {
    pub(super) fn new(pace: Pace, length: Length) -> Scheduler {
        let began_unix = UNIX_EPOCH.elapsed().unwrap_or_default();
        Scheduler { pace, length, began: Instant::now(), began_unix, taken: Cell::new(0), due: Semaphore::new(0) }
    }

    pub(super) fn began(&self) -> Instant {
        self.began
    }

    /// Returns the scheduled time since the Unix epoch, or `None` in a closed loop.
    pub(super) fn unix_time_of(&self, ticket: Ticket) -> Option<Duration> {
        if self.pace == Pace::Closed { None } else { Some(self.began_unix + (ticket.due - self.began)) }
    }

    /// Waits until the next request is due. Returns `None` when the stage is over.
    pub(super) async fn next(&self) -> Option<Ticket> {
        let number = self.taken.replace(self.taken.get() + 1);
        let Pace::Open { per_second } = self.pace else {
            let due = Instant::now();
            let more = match self.length {
                Length::Lasting(duration) => due < self.began + duration,
                Length::Requests(count) => number < count,
            };
            return more.then_some(Ticket { number, due, waited: Waited::Request });
        };
        if number >= self.count(per_second) {
            return None;
        }
        let waited = match self.due.try_acquire() {
            Ok(permit) => {
                permit.forget();
                Waited::Request
            }
            Err(_) => {
                self.due.acquire().await.ok()?.forget();
                Waited::Connection
            }
        };
        Some(Ticket { number, due: self.due_at(number, per_second), waited })
    }

    /// Releases open-loop requests as they become due, until all are released. Returns at once for a closed loop.
    pub(super) async fn release_on_schedule(&self) -> io::Result<()> {
        let Pace::Open { per_second } = self.pace else { return Ok(()) };
        let mut timer = FineTimer::new()?;
        let count = self.count(per_second);
        let mut released = 0;
        loop {
            let now = Instant::now();
            // The first request is due immediately.
            let by_now = (((now - self.began).as_secs_f64() * per_second) as u64 + 1).min(count);
            self.due.add_permits((by_now - released) as usize);
            released = by_now;
            if released == count {
                return Ok(());
            }
            timer.sleep(self.due_at(released, per_second).duration_since(now).max(TICK)).await?;
        }
    }

    fn due_at(&self, number: u64, per_second: f64) -> Instant {
        self.began + Duration::from_secs_f64(number as f64 / per_second)
    }

    /// Returns the total number of requests in an open loop.
    fn count(&self, per_second: f64) -> u64 {
        match self.length {
            Length::Lasting(duration) => (duration.as_secs_f64() * per_second).ceil() as u64,
            Length::Requests(count) => count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
    }

    #[test]
    fn closed_loop_stops_after_its_request_count() {
        let scheduler = Scheduler::new(Pace::Closed, Length::Requests(3));
        let numbers = run(async {
            let mut numbers = Vec::new();
            while let Some(ticket) = scheduler.next().await {
                numbers.push(ticket.number);
            }
            numbers
        });
        assert_eq!(numbers, [0, 1, 2]);
    }

    #[test]
    fn open_loop_schedules_requests_at_even_intervals() {
        let scheduler = Scheduler::new(Pace::Open { per_second: 10_000.0 }, Length::Lasting(Duration::from_millis(20)));
        let tickets = run(async {
            let take = async {
                let mut tickets = Vec::new();
                while let Some(ticket) = scheduler.next().await {
                    assert!(ticket.due <= Instant::now(), "request was released before it was due");
                    tickets.push(ticket);
                }
                tickets
            };
            tokio::join!(take, async { scheduler.release_on_schedule().await.unwrap() }).0
        });
        assert_eq!(tickets.len(), 200);
        let spaced = |pair: &[Ticket]| pair[1].due - pair[0].due;
        assert!(
            tickets.windows(2).all(|pair| spaced(pair).abs_diff(Duration::from_micros(100)) < Duration::from_micros(1))
        );
    }
}
