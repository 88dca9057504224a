//! The bank workload: transfers between accounts, and audits of all accounts, in one-shot and interactive transactions.

use super::history::{Entry, Group, Operation, STRONG_PREFIX, amount_of};
use super::session::{Failure, Session};
use dunlin_api::{BatchOperation, BeginRequest, Begun, Txn, TxnComparison, TxnResults, header};
use dunlin_client::{Cluster, Method, Query, Request, Response};
use dunlin_sim::checkers::ValueId;

pub(super) const ACCOUNTS: usize = 10;

/// The balance of an account that has no value yet.
const OPENING_BALANCE: u64 = 100;

/// The probability that an interactive transaction is exclusive. Such a transaction blocks all other writers.
const EXCLUSIVE_CHANCE: f64 = 0.01;

/// The probability that a client vanishes instead of committing.
const ABANDON_CHANCE: f64 = 0.1;

/// The probability that a request of an interactive transaction goes to a random node.
const OTHER_NODE_CHANCE: f64 = 0.1;

/// The idle time after which an abandoned transaction is aborted.
const TTL: &str = "2s";

/// The timeout for beginning an exclusive transaction, which involves every partition.
const EXCLUSIVE_TIMEOUT: &str = "5s";

/// An open interactive transaction.
struct Interactive<'a> {
    session: &'a mut Session,
    group: Group,
    id: String,
}

/// Performs one random transfer or audit in the current bank.
pub(super) async fn step(session: &mut Session) -> Result<(), Failure> {
    let group = Group::Bank(session.history().current_group());
    let from = session.random.below(ACCOUNTS as u64) as usize;
    let to = (from + session.random.between(1, ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
    match session.random.below(10) {
        0 => audit(session, group).await.map(drop),
        1..=4 => transfer_in_one_shot(session, group, [from, to]).await,
        _ => transfer_interactively(session, group, [from, to]).await,
    }
}

/// Reads all accounts in one transaction. Returns how many of them have a value.
pub(super) async fn audit(session: &Session, group: Group) -> Result<usize, Failure> {
    let mut operation = session.begin(group);
    let accounts = Vec::from_iter(0..ACCOUNTS);
    let body = execute(session, &Txn { then: gets(group, &accounts), ..Txn::default() }).await?;
    operation.reads = values_in(session, &body, &accounts)?;
    let live_keys = operation.reads.iter().filter(|(_, value)| value.is_some()).count();
    session.end(operation, Ok(())).map(|()| live_keys)
}

/// Checks that every audit found the total that the bank started with.
pub(super) fn check_total(operations: &[Operation]) -> Result<(), String> {
    for audit in operations.iter().filter(|operation| operation.reads.len() == ACCOUNTS) {
        let total: u64 = audit.reads.iter().map(|(_, value)| balance(*value)).sum();
        if total != ACCOUNTS as u64 * OPENING_BALANCE {
            return Err(format!("bank: an audit found a total of {total}: {audit:?}"));
        }
    }
    Ok(())
}

/// Checks that the accounts in a restored backup contain no part of a transfer.
pub(crate) async fn check_restored_accounts(cluster: &Cluster) -> Result<(), String> {
    let query = Query::default().prefix(format!("{STRONG_PREFIX}bank/").as_bytes()).with_values();
    let accounts = cluster.find(&query).await.map_err(|error| error.to_string())?;
    let mut total = 0;
    for value in accounts.iter().flat_map(|account| &account.values) {
        total +=
            amount_of(String::from_utf8_lossy(value).parse().map_err(|_| format!("bank: {value:?} is not a balance"))?);
    }
    if accounts.is_empty() || total != accounts.len() as u64 * OPENING_BALANCE {
        return Err(format!("bank: the backup has {} accounts with a total of {total}", accounts.len()));
    }
    Ok(())
}

fn balance(value: ValueId) -> u64 {
    value.map_or(OPENING_BALANCE, amount_of)
}

/// Returns the values of two accounts after a transfer of a random amount from the first to the second.
fn transferred(session: &mut Session, [from, to]: [ValueId; 2]) -> [u64; 2] {
    let amount = session.random.between(0, balance(from));
    [balance(from) - amount, balance(to) + amount].map(|balance| session.history().new_value(balance))
}

fn gets(group: Group, accounts: &[usize]) -> Vec<BatchOperation> {
    accounts.iter().map(|account| BatchOperation::Get { key: Some(group.key(*account)), key_b64: None }).collect()
}

async fn execute(session: &Session, transaction: &Txn) -> Result<TxnResults, Failure> {
    let response = session.send(Request::raw(Method::POST, "/txn").json(transaction), &[200]).await?;
    response.parse().map_err(|error| session.violation(format!("a transaction returned invalid results: {error}")))
}

/// Returns the results of the gets of `accounts` in a one-shot transaction.
fn values_in(session: &Session, body: &TxnResults, accounts: &[usize]) -> Result<Vec<Entry>, Failure> {
    let entry = |(account, position): (&usize, usize)| match body
        .results
        .get(position)
        .map(|result| (result.status, result.value.as_deref()))
    {
        Some((200, Some(text))) => Ok((*account, Some(session.parse(text)?))),
        Some((404, None)) => Ok((*account, None)),
        _ => Err(session.violation(format!("a transaction returned invalid results: {body:?}"))),
    };
    accounts.iter().zip(0..).map(entry).collect()
}

/// Reads two accounts, then writes both if neither has changed, and otherwise reads them again.
async fn transfer_in_one_shot(session: &mut Session, group: Group, accounts: [usize; 2]) -> Result<(), Failure> {
    let before = [session.read(group, accounts[0]).await?.value, session.read(group, accounts[1]).await?.value];
    let after = transferred(session, before);
    let keys = accounts.map(|account| group.key(account));
    let comparisons = [0, 1].map(|side| TxnComparison {
        key: Some(keys[side].clone()),
        value: before[side].map(|value| value.to_string()),
        exists: before[side].is_none().then_some(false),
        ..TxnComparison::default()
    });
    let puts = [0, 1].map(|side| BatchOperation::Put {
        key: Some(keys[side].clone()),
        value: Some(after[side].to_string()),
        key_b64: None,
        value_b64: None,
        content_type: None,
        ttl: None,
        metadata: Default::default(),
        headers: Default::default(),
        context: None,
        if_match: None,
        if_none_match: None,
    });
    let mut operation = with_transfer(session.begin(group), accounts, before, after);
    let transaction = Txn { comparisons: comparisons.into(), then: puts.into(), otherwise: gets(group, &accounts) };
    let result = execute(session, &transaction).await.and_then(|body| {
        if !body.succeeded {
            let found = values_in(session, &body, &accounts)?;
            if found == operation.reads {
                return Err(session.violation(format!("true comparisons failed: {transaction:?} returned {body:?}")));
            }
            operation.reads = found;
            operation.writes = Vec::new();
        }
        Ok(())
    });
    session.end(operation, result)
}

fn with_transfer(mut operation: Operation, accounts: [usize; 2], before: [ValueId; 2], after: [u64; 2]) -> Operation {
    operation.reads = accounts.into_iter().zip(before).collect();
    operation.writes = accounts.into_iter().zip(after.map(Some)).collect();
    operation
}

async fn transfer_interactively(session: &mut Session, group: Group, accounts: [usize; 2]) -> Result<(), Failure> {
    let operation = session.begin(group);
    let mut transaction = Interactive::begin(session, group).await?;
    let (before, after) = transaction.transfer(accounts).await?;
    // Without a commit, here or after a failure above, nothing is written and the transaction expires.
    let is_abandoned = transaction.session.random.chance(ABANDON_CHANCE);
    let result = if is_abandoned { Err(Failure::Conflict) } else { transaction.commit().await };
    session.end(with_transfer(operation, accounts, before, after), result)
}

impl<'a> Interactive<'a> {
    async fn begin(session: &'a mut Session, group: Group) -> Result<Interactive<'a>, Failure> {
        let mut request = Request::raw(Method::POST, "/transactions");
        let mut settings = BeginRequest { ttl: Some(TTL.to_owned().into()), ..BeginRequest::default() };
        if session.random.chance(EXCLUSIVE_CHANCE) {
            request = request.query("timeout", EXCLUSIVE_TIMEOUT);
            settings.exclusive = Some(group.to_string());
        }
        let begun = session.send(request.json(&settings), &[201]).await?.parse();
        let Begun { id, .. } = begun.map_err(|error| session.violation(format!("a transaction has no id: {error}")))?;
        Ok(Interactive { session, group, id })
    }

    /// Withdraws at the outer level, overwrites both accounts in a nested transaction that is rolled back, and deposits in
    /// another that stays open. Returns the values before and after.
    async fn transfer(&mut self, [from, to]: [usize; 2]) -> Result<([ValueId; 2], [u64; 2]), Failure> {
        let before = [self.get(from).await?, self.get(to).await?];
        let after = transferred(self.session, before);
        let discarded = self.session.history().new_value(0);
        self.put(from, after[0]).await?;
        self.post("begin").await?;
        self.put(from, discarded).await?;
        self.put((to + 1) % ACCOUNTS, discarded).await?;
        self.post("rollback").await?;
        self.post("begin").await?;
        self.put(to, after[1]).await?;
        match self.get(from).await? {
            found if found == Some(after[0]) => Ok((before, after)),
            found => Err(self.session.violation(format!("a transaction wrote {}, but read {found:?}", after[0]))),
        }
    }

    /// Commits, and repeats the commit once after an unknown outcome. A conflict must then still mean that nothing was
    /// written.
    async fn commit(&mut self) -> Result<(), Failure> {
        match self.post("commit").await {
            Err(Failure::Unknown) => match self.post("commit").await {
                Err(Failure::Unavailable) => Err(Failure::Unknown),
                result => result,
            },
            result => result,
        }
    }

    async fn get(&mut self, account: usize) -> Result<ValueId, Failure> {
        let response = self.send(Request::get(self.group.key(account).as_bytes()), &[200, 404]).await?;
        self.session.value_in(&response)
    }

    async fn put(&mut self, account: usize, value: u64) -> Result<(), Failure> {
        self.send(Request::put(self.group.key(account).as_bytes(), value.to_string()), &[201, 204]).await.map(drop)
    }

    async fn post(&mut self, step: &str) -> Result<(), Failure> {
        self.send(Request::raw(Method::POST, format!("/transactions/{}/{step}", self.id)), &[200]).await.map(drop)
    }

    async fn send(&mut self, request: Request, expected: &[u16]) -> Result<Response, Failure> {
        let is_elsewhere = self.session.random.chance(OTHER_NODE_CHANCE);
        let node = if is_elsewhere { self.session.any_node() } else { self.session.node() };
        let request = request.header(header::TRANSACTION, &self.id);
        self.session.send_to(node, request, expected).await
    }
}
