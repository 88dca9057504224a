//! Names the cause and the remedy whenever a certificate keeps a node out, or soon will.

use dunlin_api::{CertificateProblem, Timestamp};
use dunlin_core::control::{CertificateRisk, Members, Rejection};
use dunlin_core::membership::MemberTable;
use dunlin_host::tls::refusals::{Cause, Refusal, Refusals};
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::PeerRules;
use std::collections::BTreeSet;
use std::time::Duration;

/// If a peer is up and its refusal has not recurred for this long, the problem is solved.
const SOLVED_AFTER: Duration = Duration::from_secs(2);

/// Describes the risks of the members and the recent refusals.
pub(super) fn problems(
    members: &Members,
    table: &MemberTable,
    rules: &PeerRules,
    refusals: &Refusals,
    now: WallTime,
) -> BTreeSet<CertificateProblem> {
    let name = |node| members.name_of(rules, node);
    let me = name(members.me);
    let mut problems = BTreeSet::new();
    for (node, risk) in members.risks(rules, now) {
        problems.insert(describe_risk(&name(node), risk));
    }
    for (refusal, last) in refusals.recent() {
        let (peer, problem) = match refusal {
            Refusal::OfPeer(peer, cause) => (Some(peer), describe_refusal(&me, &name(peer), cause)),
            Refusal::ByPeer(address, cause) => {
                let peer = node_at(members, table, refusals, &address);
                let verifier = peer.map_or_else(|| format!("the node at {address}"), name);
                (peer, describe_refusal(&verifier, &me, cause))
            }
        };
        let is_solved = last.elapsed() >= SOLVED_AFTER && peer.is_some_and(|peer| members.up.contains_key(&peer));
        // A starting node dials its own address to find a duplicate process.
        if !is_solved && peer != Some(members.me) {
            problems.insert(problem);
        }
    }
    problems
}

/// Describes certificate files that a running node has not loaded.
pub(super) fn describe_unusable_files(node: &str, error: &str) -> CertificateProblem {
    CertificateProblem {
        problem: format!("{node} cannot use its new certificate files, so a restart would keep it out ({error})"),
        remedy: format!("restore the previous files, or {}", reissue(node)),
    }
}

/// Only `table` has the addresses of gateways, and of nodes that have moved since the layout was committed.
fn node_at(members: &Members, table: &MemberTable, refusals: &Refusals, address: &str) -> Option<NodeId> {
    let matches = |advertised: &str| refusals.is_address_of(advertised, address);
    for node in &members.layouts.newest().nodes {
        if matches(&node.address) || matches(&node.membership_address) {
            return Some(node.id);
        }
    }
    let mut identities = table.values().map(|member| &member.identity);
    identities.find(|peer| matches(&peer.peer_address) || matches(&peer.membership_address)).map(|peer| peer.node)
}

fn reissue(node: &str) -> String {
    format!(
        "run `dunlin certs issue --dir DIR --node {node} --url URL` with the current ca.pem and ca-key.pem of an issuer \
         in DIR, and give the new files to {node}"
    )
}

fn check_clocks(node: &str) -> String {
    format!("check the clocks; if they are correct, {}", reissue(node))
}

fn describe_risk(node: &str, risk: CertificateRisk) -> CertificateProblem {
    let (problem, remedy) = match risk {
        CertificateRisk::NotYetValid(start) => {
            (format!("the certificate of {node} is not valid yet, until {}", Timestamp(start)), check_clocks(node))
        }
        CertificateRisk::Expiring(end) => {
            (format!("the certificate of {node} expires soon, at {}", Timestamp(end)), reissue(node))
        }
        CertificateRisk::Expired(end) => {
            (format!("the certificate of {node} expired at {}", Timestamp(end)), check_clocks(node))
        }
        CertificateRisk::MissedRotations(count) => (
            format!(
                "{node} is unreachable and has missed {count} CA rotation{}, so it accepts no certificate issued since",
                if count == 1 { "" } else { "s" }
            ),
            format!(
                "start {node} while a running node still has an earlier certificate, or append the ca.pem (tls.ca) of a \
                 running node to that of {node}. If it is gone for good, remove or revoke it"
            ),
        ),
        CertificateRisk::UnrecordedKey => {
            (format!("the CA was rotated before {node} first connected, so its certificate is refused"), reissue(node))
        }
    };
    CertificateProblem { problem, remedy }
}

/// Describes why `verifier` refuses the certificate of `node`. Both nodes report the same text.
fn describe_refusal(verifier: &str, node: &str, cause: Cause) -> CertificateProblem {
    let append = format!("append the ca.pem (tls.ca) of {node} to that of {verifier}, which needs no restart");
    let (reason, remedy) = match cause {
        Cause::Rules(Rejection::Revoked) => (
            format!("{node} is revoked"),
            format!(
                "stop {node}. To use it again, run `dunlin cluster readmit {node}` or, if it was declared dead, empty \
                 its data directory and join with a ticket"
            ),
        ),
        Cause::Rules(Rejection::ReplacedAuthority) => (
            format!("a CA rotation has replaced the authority that signed it, and its key is not recorded for {node}"),
            format!("restore the previous certificate and key of {node} and restart it, or {}", reissue(node)),
        ),
        Cause::Rules(Rejection::MissedRotation) => (
            format!("{verifier} has missed the CA rotation that generated its authority"),
            format!("if {node} is a member, {append}"),
        ),
        Cause::Rules(Rejection::UnknownAuthority) => (
            format!("its CA is unknown to {verifier}: it is a foreign CA, or one of them has missed a CA rotation"),
            format!("if the cluster uses that CA, {append}. Otherwise {}", reissue(node)),
        ),
        Cause::OtherCluster => (
            format!("{verifier} belongs to another cluster, with a different CA"),
            "if the address is wrong, correct node.seeds. To move a node to another cluster, empty its data directory \
             and join with a ticket from `dunlin cluster invite`"
                .into(),
        ),
        Cause::Expired => ("it has expired".into(), check_clocks(node)),
        Cause::NotYetValid => ("it is not valid yet".into(), check_clocks(node)),
        Cause::OutsideValidity => ("it has expired or is not valid yet".into(), check_clocks(node)),
    };
    CertificateProblem { problem: format!("{verifier} refuses the certificate of {node}: {reason}"), remedy }
}
