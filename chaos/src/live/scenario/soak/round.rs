//! One round: its clients, its action and its checks.

use super::actions::Action;
use super::application::Application;
use super::backup;
use super::continuous_backup::{ContinuousBackup, Marker};
use super::deployment::{Deployment, REGISTERS, ROUND_PREFIXES, check_permanent_keys, command, expect_status};
use super::polling::eventually;
use crate::live::harness::transactions::wait_for_cleanup;
use crate::live::harness::{Fraction, Harness};
use crate::live::workload::counters::CounterClients;
use crate::live::workload::history::History;
use crate::live::workload::registers::Registers;
use crate::live::workload::strong::{StrongClients, StrongWorkload};
use crate::live::workload::watchers::WATCHED_PREFIX;
use dunlin_client::Cluster;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const REGISTER_CLIENTS: usize = 2;

/// The pause between two operations of a client, as a multiple of the time between two records.
const STRONG_PAUSE: u32 = 12;
const COUNTER_PAUSE: u32 = 3;
const APPLICATION_PAUSE: u32 = 3;

/// Each round waits until every node has incremented every counter, also at a low rate.
const MAX_COUNTER_PAUSE: Duration = Duration::from_millis(750);

/// The number of writes that the register and bank workloads must each complete before and after the action.
const MIN_WRITES: u64 = 3;

/// The running clients of one round. The bank and the application use the proxy. The others choose their nodes, so that
/// they also reach nodes that are not ready.
pub(super) struct Round<'a> {
    deployment: &'a Deployment,
    number: usize,
    interval: Duration,
    token: Token,
    registers: Arc<Registers>,
    register_tasks: JoinSet<()>,
    strong: [StrongClients; 2],
    counters: CounterClients,
}

/// The credential of the clients that use the proxy, as `dunlin token create --json` prints it.
#[derive(Deserialize)]
struct Token {
    id: String,
    #[serde(rename = "token")]
    secret: String,
}

impl<'a> Round<'a> {
    /// Creates a token and starts the clients. `interval` is the time between two records.
    pub(super) async fn start(
        harness: &mut Harness,
        deployment: &'a Deployment,
        number: usize,
        interval: Duration,
    ) -> Result<Round<'a>, String> {
        let token = create_token(harness).await?;
        harness.start_load(Fraction::WHOLE);
        harness.load.end_at(None);
        let Harness { cluster, load, random, .. } = harness;
        let history = Arc::new(History::create(&cluster.directory().join("registers.ndjson"))?);
        let prefix = format!("{REGISTERS}{number}/");
        let registers = Registers::new(cluster.client()?, Arc::clone(&load.tracker), history, prefix, random.fork());
        let registers = Arc::new(registers.with_interval(interval));
        let register_tasks = registers.start(REGISTER_CLIENTS);
        let proxied = deployment.proxy().client(&token.secret)?;
        let strong = [
            StrongClients::start(StrongWorkload::Register, cluster.client()?, STRONG_PAUSE * interval, random.fork()),
            StrongClients::start(StrongWorkload::Bank, proxied, STRONG_PAUSE * interval, random.fork()),
        ];
        let counters =
            CounterClients::start(cluster.client()?, MAX_COUNTER_PAUSE.min(COUNTER_PAUSE * interval), random);
        Ok(Round { deployment, number, interval, token, registers, register_tasks, strong, counters })
    }

    /// Performs `action` under load, and checks the results. If they are correct, deletes the keys and the token.
    pub(super) async fn run(
        mut self,
        harness: &mut Harness,
        action: Action,
        backup: &ContinuousBackup,
    ) -> Result<(), String> {
        let client = Cluster::connect_through(self.deployment.proxy().client(&self.token.secret)?).await;
        let application =
            Application::new(client.map_err(|error| error.to_string())?, APPLICATION_PAUSE * self.interval);
        let clients = application.run(harness.random.fork());
        let work = async {
            wait_for_writes(&self.registers, &self.strong).await?;
            let marker = Marker::write(self.deployment.client()).await?;
            action.perform(harness, self.number).await?;
            let nodes = Vec::from_iter(0..harness.cluster.nodes.len());
            tokio::try_join!(
                wait_for_writes(&self.registers, &self.strong),
                self.counters.wait_for_progress(&nodes),
                application.wait_for_progress(),
            )?;
            application.halt();
            Ok(marker)
        };
        let (_, marker) = tokio::try_join!(clients, work)?;
        harness.log_event(&application.summary());
        self.stop(harness).await?;
        self.check(harness, action).await?;
        backup.check_since(harness, self.deployment.client(), &marker).await?;
        if !harness.report.passed() {
            return Err(format!("round {} violated a guarantee", self.number));
        }
        self.deployment.delete_round_keys().await?;
        command(harness, &["token", "revoke", &self.token.id]).await?;
        expect_status(harness, &self.token.secret, REGISTERS, 401).await
    }

    async fn stop(&mut self, harness: &mut Harness) -> Result<(), String> {
        harness.load.halt();
        self.registers.halt();
        let [register, bank] = &mut self.strong;
        tokio::try_join!(register.stop(), bank.stop(), self.counters.stop())?;
        std::mem::take(&mut self.register_tasks).join_all().await;
        harness.join_clients().await;
        Ok(())
    }

    async fn check(&mut self, harness: &mut Harness, action: Action) -> Result<(), String> {
        wait_for_cleanup(harness).await?;
        harness.end_rounds().await?;
        if harness.report.hints.none_after_ms.is_none() {
            return Err("convergence: hints remain after the faults and the load have ended".into());
        }
        for (clients, file) in self.strong.iter_mut().zip(["strong.ndjson", "bank.ndjson"]) {
            clients.read_back().await?;
            clients.save(&harness.cluster.directory().join(file))?;
            let (report, violations) = clients.check();
            harness.report.strong.get_or_insert_default().add(&report);
            harness.report.violations.extend(violations);
        }
        self.registers.read_back(REGISTER_CLIENTS).await;
        let (report, violations) = self.registers.check(action.disks(), &harness.cluster.directory().join("registers"));
        harness.report.registers.add(&report);
        harness.report.violations.extend(violations);
        harness.log_event(&self.counters.read_back().await?);
        check_permanent_keys(self.deployment.client()).await?;
        self.deployment.wait_for_expiry().await?;
        self.deployment.check_quota(harness.cluster.nodes.len()).await?;
        if action == Action::Backup {
            backup::check_idle(harness).await?;
        }
        Ok(())
    }
}

/// Creates a token for the prefixes of the clients, and checks that every node knows it and enforces its grants.
async fn create_token(harness: &Harness) -> Result<Token, String> {
    let roles =
        Vec::from_iter(ROUND_PREFIXES.iter().chain(&[WATCHED_PREFIX]).map(|prefix| format!("--role=write:{prefix}")));
    let mut words = vec!["token", "create", "--json"];
    words.extend(roles.iter().map(String::as_str));
    let token: Token = serde_json::from_str(&command(harness, &words).await?).map_err(|error| error.to_string())?;
    expect_status(harness, &token.secret, "forbidden", 403).await?;
    Ok(token)
}

async fn wait_for_writes(registers: &Registers, [register, bank]: &[StrongClients; 2]) -> Result<(), String> {
    let count =
        || [("eventual registers", registers.puts()), ("strong registers", register.writes()), ("bank", bank.writes())];
    let before = count();
    eventually(async || {
        for ((name, now), (_, before)) in count().into_iter().zip(before) {
            if now < before + MIN_WRITES {
                return Err(format!("progress: the clients of the {name} have completed {} writes", now - before));
            }
        }
        Ok(())
    })
    .await
}
