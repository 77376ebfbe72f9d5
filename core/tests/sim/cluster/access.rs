//! Users and ACLs: a change made through one gateway applies on all others, including a gateway
//! that is cut off, and survives a restart.
//!
//! Clients log in with SCRAM, as they do elsewhere. The salted passwords are made up, because the
//! simulation does not guess passwords.

use super::crowd::{self, AUDIT};
use super::gateway::End;
use super::plan::{Bug, Plan};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::client::{read, unframed};
use crate::runner::{Tally, must_find, seeds};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use weir_core::node::Input;
use weir_protocol::auth::scram::{Login, Mechanism};
use weir_protocol::auth::{CLUSTER, Principal};
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::{ConnId, Nanos};
use weir_protocol::wire::acls::{
    AclCreation, CreateAclsRequest, CreateAclsResponse, DeleteAclsFilter, DeleteAclsRequest,
};
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::quotas::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use weir_protocol::wire::sasl::{SaslAuthenticateRequest, SaslHandshakeRequest};
use weir_protocol::wire::{self, ApiKey, Message as _, Request, encode_request};

/// On every gateway, logins and topic permissions follow the last acknowledged change.
pub struct RightsHoldEverywhere;

impl RightsHoldEverywhere {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "RightsHoldEverywhere", what })
    }
}

/// The time after its response within which a change must apply on all connected gateways.
const SPREAD_MS: u64 = 1_000;
const ROUNDS: u64 = 5;
const USERS: [&str; 3] = ["ann", "bob", "eve"];
const SALTED: &[u8] = &[7; 32];

/// The acknowledged users and ACLs.
#[derive(Default)]
struct Known {
    /// Each user's password version, which is part of the password.
    users: BTreeMap<&'static str, u8>,
    denied: BTreeSet<&'static str>,
    changes: u8,
}

fn salted(password: u8) -> Vec<u8> {
    SALTED.iter().map(|byte| byte ^ password).collect()
}

impl Cluster {
    /// Sends a request on a connection and waits for the response, if one comes.
    pub fn ask<R: Request>(
        &mut self,
        conn: ConnId,
        version: i16,
        request: &R,
    ) -> Result<Option<R::Response>, Violation> {
        self.send(conn, unframed(&encode_request(request, version, 1, None)));
        for _ in 0..3_000 {
            self.pass(Nanos::from_ms(5))?;
            if let Some(frame) =
                self.crowd.heard.remove(&conn).and_then(|all| all.into_iter().next())
            {
                return read::<R>(&frame, version).map(Some);
            }
            if !self.crowd.links.contains_key(&conn) {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Opens an internal connection, which has all permissions.
    pub fn own_conn(&mut self, index: usize) -> ConnId {
        self.crowd.connect(AUDIT, index, self.gateways[index].boot)
    }

    /// Logs in on a gateway, and returns the connection on success.
    fn log_in(
        &mut self,
        index: usize,
        user: &str,
        password: u8,
    ) -> Result<Option<ConnId>, Violation> {
        let conn = self.own_conn(index);
        let (host, principal) = ("10.0.0.9".into(), Principal::Anonymous);
        let opened = Input::Opened { conn, host, encrypted: false, principal, dialed_host: None };
        self.gateways[index].handle(self.world.now, opened);
        self.pump(index)?;
        let mechanism = Mechanism::Sha256.name().into();
        self.ask(conn, 1, &SaslHandshakeRequest { mechanism })?;
        let (login, first) = Login::begin(Mechanism::Sha256, user, "nonce");
        let first = SaslAuthenticateRequest { auth_bytes: first.into() };
        let Some(second) = self.ask(conn, 2, &first)? else { return Ok(None) };
        let proof = login.answer(&second.auth_bytes, |_, _| salted(password));
        let Ok((third, _)) = proof else { return Ok(None) };
        let third = SaslAuthenticateRequest { auth_bytes: third.into() };
        let answer = self.ask(conn, 2, &third)?;
        Ok(answer.filter(|it| it.error_code == ErrorCode::NONE).map(|_| conn))
    }

    /// Creates the first administrator, without whom every client has all permissions.
    fn close_site(&mut self) -> Verdict {
        let conn = self.own_conn(0);
        let upsertions = vec![upsertion("root", 0)];
        let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
        let added = self.ask(conn, 0, &request)?.map(|answer| answer.results[0].error_code);
        let all = AclCreation {
            resource_type: 4,
            resource_name: CLUSTER.into(),
            resource_pattern_type: 3,
            principal: "User:root".into(),
            host: "*".into(),
            operation: 2,
            permission_type: 3,
        };
        let answer = self.ask(conn, 3, &CreateAclsRequest { creations: vec![all] })?;
        let made = answer.map(|answer| answer.results[0].error_code);
        match (added, made) {
            (Some(ErrorCode::NONE), Some(ErrorCode::NONE)) => Ok(()),
            codes => RightsHoldEverywhere::fails(format!("no administrator: {codes:?}")),
        }
    }

    /// Checks that each user's permissions on a gateway match the acknowledged changes.
    fn check_rights(&mut self, index: usize, known: &Known) -> Verdict {
        for user in USERS {
            let password = known.users.get(user).copied();
            let conn = self.log_in(index, user, password.unwrap_or_default())?;
            let gateway = index + 1;
            let Some(conn) = conn.filter(|_| password.is_some()) else {
                if conn.is_some() == password.is_some() {
                    continue;
                }
                let what = format!("gateway {gateway} lets {user} in: {}", conn.is_some());
                return RightsHoldEverywhere::fails(what);
            };
            let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
            let topics = vec![ListOffsetsTopic { name: topic(), partitions }];
            let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
            let Some(answer) = self.ask(conn, 6, &request)? else {
                return RightsHoldEverywhere::fails(format!(
                    "gateway {gateway} hangs up on {user}"
                ));
            };
            let code = answer.topics[0].partitions[0].error_code;
            let is_denied = code == ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            if is_denied != known.denied.contains(user) {
                let what = format!("gateway {gateway} answers {user} with {code:?}");
                return RightsHoldEverywhere::fails(what);
            }
        }
        Ok(())
    }

    /// Makes one random change through any gateway except `beside`.
    fn change_rights(&mut self, beside: Option<usize>, known: &mut Known) -> Result<(), Violation> {
        let user = USERS[self.world.rng.below(3) as usize];
        let index = loop {
            let index = self.world.rng.below(self.gateways.len() as u64) as usize;
            if Some(index) != beside && self.gateways[index].serves {
                break index;
            }
        };
        let conn = self.own_conn(index);
        let code = match self.world.rng.below(4) {
            0 | 1 => {
                known.changes += 1;
                let request = AlterUserScramCredentialsRequest {
                    upsertions: vec![upsertion(user, known.changes)],
                    ..Default::default()
                };
                let answer = self.ask(conn, 0, &request)?;
                known.users.insert(user, known.changes);
                answer.map(|answer| answer.results[0].error_code)
            }
            2 if known.users.contains_key(user) => {
                let deletion = ScramCredentialDeletion { name: user.into(), mechanism: 1 };
                let request = AlterUserScramCredentialsRequest {
                    deletions: vec![deletion],
                    ..Default::default()
                };
                let answer = self.ask(conn, 0, &request)?;
                known.users.remove(user);
                answer.map(|answer| answer.results[0].error_code)
            }
            _ if known.denied.remove(user) => {
                let answer = self.ask(conn, 3, &allowed(user))?;
                answer.map(|answer| answer.filter_results[0].error_code)
            }
            _ => {
                known.denied.insert(user);
                let answer = self.ask(conn, 3, &denied(user))?;
                answer.map(|answer| answer.results[0].error_code)
            }
        };
        // There are no faults between clients and the controller in this test.
        match code {
            Some(ErrorCode::NONE) => Ok(()),
            code => RightsHoldEverywhere::fails(format!("a change is answered with {code:?}")),
        }
    }

    fn run_access(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        self.close_site()?;
        let mut known = Known::default();
        for _ in 0..ROUNDS {
            self.change_rights(None, &mut known)?;
            self.pass(Nanos::from_ms(SPREAD_MS))?;
            for index in 0..self.gateways.len() {
                self.check_rights(index, &known)?;
            }
            if self.world.rng.percent(30) {
                let index = self.world.rng.below(self.gateways.len() as u64) as usize;
                self.end(index, End::Cut);
                self.boot(index)?;
                self.converge()?;
            }
        }
        self.run_cut_off(&mut known)?;
        self.converge()?;
        self.check_rights(0, &known)
    }

    /// Cuts one gateway off from the controller. It keeps enforcing the rules that it knows, and
    /// catches up when it is reconnected.
    fn run_cut_off(&mut self, known: &mut Known) -> Verdict {
        let count = self.gateways.len();
        let index = self.world.rng.below(count as u64) as usize;
        for other in (0..count).filter(|other| *other != index) {
            self.cut_way((index, other), 100_000, 200_000);
            self.cut_way((other, index), 100_000, 200_000);
        }
        self.pass(Nanos::from_ms(5_000))?;
        self.check_rights(index, known)?;
        self.change_rights(Some(index), known)?;
        self.unblock()?;
        self.converge()?;
        self.pass(Nanos::from_ms(SPREAD_MS))?;
        self.check_rights(index, known)
    }

    /// Checks that no gateway of a site writes records that another cannot read.
    fn run_upgraded(&mut self) -> Verdict {
        self.faulty = false;
        let older = 2 + self.world.rng.below(2) as u16;
        self.gateways.iter_mut().for_each(|gateway| gateway.version = older);
        self.begin()?;
        self.converge()?;
        for index in 0..self.gateways.len() {
            let asked = self.world.rng.below(self.gateways.len() as u64) as usize;
            let conn = self.own_conn(asked);
            let answer = self.ask(conn, 3, &denied("ann"))?;
            let code = answer.map(|answer| answer.results[0].error_code);
            if code != Some(ErrorCode::UNSUPPORTED_VERSION) {
                let what = format!("{index} gateways are upgraded, and an ACL gets {code:?}");
                return RightsHoldEverywhere::fails(what);
            }
            self.end(index, End::Kill);
            self.upgrade(index);
            self.boot(index)?;
            self.converge()?;
        }
        self.close_site()?;
        let mut known = Known::default();
        for _ in 0..3 {
            self.change_rights(None, &mut known)?;
        }
        self.pass(Nanos::from_ms(SPREAD_MS))?;
        (0..self.gateways.len()).try_for_each(|index| self.check_rights(index, &known))
    }
}

fn topic() -> String {
    crowd::targets()[0].0.clone()
}

fn upsertion(user: &str, password: u8) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion {
        name: user.into(),
        mechanism: 1,
        iterations: 4_096,
        salt: Bytes::from_static(b"salt"),
        salted_password: salted(password).into(),
    }
}

fn denied(user: &str) -> CreateAclsRequest {
    let creation = AclCreation {
        resource_type: 2,
        resource_name: topic(),
        resource_pattern_type: 3,
        principal: format!("User:{user}"),
        host: "*".into(),
        operation: 2,
        permission_type: 2,
    };
    // Other users keep their access.
    let others = AclCreation { principal: "User:*".into(), permission_type: 3, ..creation.clone() };
    CreateAclsRequest { creations: vec![creation, others] }
}

fn allowed(user: &str) -> DeleteAclsRequest {
    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        pattern_type_filter: 1,
        principal_filter: Some(format!("User:{user}")),
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    DeleteAclsRequest { filters: vec![filter] }
}

/// Fakes the response to a CreateAcls frame, as a gateway that does not store the ACL.
pub fn pretend_created(frame: &Bytes) -> Option<Bytes> {
    let (header, mut reader) = wire::decode_request_header(frame).ok()?;
    if header.api_key != ApiKey::CreateAcls as i16 {
        return None;
    }
    let request = CreateAclsRequest::decode(&mut reader, header.api_version).ok()?;
    let results = request.creations.iter().map(|_| Default::default()).collect();
    let response = CreateAclsResponse { results, ..Default::default() };
    let (version, correlation) = (header.api_version, header.correlation_id);
    let frame = wire::encode_response(&response, ApiKey::CreateAcls, version, correlation);
    Some(unframed(&frame))
}

fn site(seed: u64, bug: Bug, run: fn(&mut Cluster) -> Verdict) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    plan.calm();
    (plan.pace, plan.bug) = (20, bug);
    let mut cluster = Cluster::new(seed, plan);
    run(&mut cluster)?;
    Ok(cluster.tally())
}

#[test]
fn users_and_acls_hold_on_every_gateway() {
    seeds("users_and_acls_hold", 3, |seed| site(seed, Bug::None, Cluster::run_access));
}

#[test]
fn a_site_has_acls_when_all_its_gateways_know_them() {
    seeds("a_site_has_acls_when", 3, |seed| site(seed, Bug::None, Cluster::run_upgraded));
}

#[test]
fn acls_that_are_acknowledged_but_not_stored_are_found() {
    must_find("ForgetAcls of a site", &["RightsHoldEverywhere"], |seed| {
        site(seed, Bug::ForgetAcls, Cluster::run_access)
    });
}
