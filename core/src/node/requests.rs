//! Decodes request frames and dispatches them to the module for their API family.
//!
//! As in Kafka, an unsupported API or version closes the connection, because its response format is
//! unknown; only ApiVersions has a response for this case (KIP-511). A malformed request also
//! closes the connection.

use super::connections::{Caller, Completion, is_peer_conn};
use super::haste::is_patient;
use super::identity::Identity;
use super::list_offsets::on_offset_for_leader_epoch;
use super::site::{is_for_controller, level_for};
use super::{Node, Phase};
use bytes::Bytes;
use weir_protocol::types::{ConnId, Time};
use weir_protocol::wire::{self, AnyRequest, ApiKey, Frame, Message, RequestHeader};

impl Node {
    /// Handles a request frame. `identity` is the client's identity if a peer has forwarded the
    /// request.
    pub(super) fn on_request(
        &mut self,
        now: Time,
        conn: ConnId,
        frame: &Bytes,
        identity: Option<Identity>,
    ) {
        let header = wire::decode_request_header(frame);
        let client_id = header.as_ref().ok().and_then(|(header, _)| header.client_id.as_deref());
        let Some(sequence) = self.connections.open_slot(conn, client_id, identity) else { return };
        let is_local = self.is_local_client(conn);
        let serves = matches!(self.phase, Phase::Serving | Phase::Fenced)
            || is_local && self.phase == Phase::Replaying;
        let completion = match header {
            Ok((header, mut reader)) if serves => match header.served_api() {
                Some(api) => {
                    let throttle_ms = self.meter_request(now, conn, api, frame.len());
                    let mut caller = Caller::new((conn, sequence), api, &header, throttle_ms);
                    caller.is_patient =
                        is_patient(&mut self.connections, &self.image, caller, header.haste);
                    let version = caller.version;
                    let connection = self.connections.get(conn);
                    let is_permitted = connection
                        .is_some_and(|it| self.logins.permits(now, caller, it, frame.len()));
                    if !is_permitted || !is_local && self.is_lookup_while_cut_off(caller) {
                        return self.close(caller);
                    }
                    let known = level_for(api).is_none_or(|level| self.controller_supports(level));
                    let is_decided_here = self.site.leads() || self.is_read_only();
                    if is_for_controller(api) && !is_decided_here && known {
                        return match is_peer_conn(conn) {
                            // The peer has a stale view of the controller. Its client will retry.
                            true => self.close(caller),
                            false => self.forward(now, caller, frame.clone()),
                        };
                    }
                    match AnyRequest::decode(api, version, &mut reader) {
                        Ok(request) => return self.serve(now, caller, request),
                        Err(_) => {
                            let name = api.name();
                            log::warn!(
                                "connection {}: closed because its {name} request (version \
                                 {version}) is malformed",
                                conn.0
                            );
                            Completion::Close
                        }
                    }
                }
                None if header.api_key == ApiKey::ApiVersions as i16 => {
                    let frame = wire::encode_unsupported_api_versions(header.correlation_id);
                    Completion::Reply(frame)
                }
                None => {
                    log_unsupported(conn, &header);
                    Completion::Close
                }
            },
            Ok(_) => Completion::Close,
            Err(_) => {
                let id = conn.0;
                log::warn!("connection {id}: closed because its request has an invalid header");
                Completion::Close
            }
        };
        if let Some(connection) = self.connections.get_mut(conn) {
            connection.complete(conn, sequence, completion, &mut self.outputs);
        }
    }

    /// Charges a request to its client's quotas. Returns the throttle time in milliseconds.
    fn meter_request(&mut self, now: Time, conn: ConnId, api: ApiKey, bytes: usize) -> i32 {
        let Some(connection) = self.connections.get_mut(conn) else { return 0 };
        connection.has_records |=
            matches!(api, ApiKey::Produce | ApiKey::Fetch | ApiKey::ShareFetch);
        let produced = if api == ApiKey::Produce { bytes } else { 0 };
        let quotas = self.image.quotas();
        self.meters.charge_request(now, quotas, conn, connection, produced, &mut self.outputs)
    }

    /// Handles a request whose response slot is already reserved.
    pub(super) fn dispatch_frame(&mut self, now: Time, caller: Caller, frame: &Bytes) {
        let header = wire::decode_request_header(frame);
        let request = header.and_then(|(_, mut reader)| {
            AnyRequest::decode(caller.api, caller.version, &mut reader)
        });
        match request {
            Ok(request) => self.dispatch(now, caller, request),
            Err(_) => self.close(caller),
        }
    }

    fn serve(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        self.counts.request(caller.api);
        if self.is_local_client(caller.conn) {
            self.on_local_request(now, caller, request);
        } else if let Some(request) = self.hold_for_flush(now, caller, request) {
            self.dispatch(now, caller, request);
        }
    }

    pub(super) fn dispatch(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        use AnyRequest::*;
        match request {
            Produce(request) => self.on_produce(now, caller, request),
            Fetch(request) => self.on_fetch(now, caller, request),
            ListOffsets(request) => {
                self.with_searches(|searches, cx| searches.on_list_offsets(cx, caller, request));
            }
            Metadata(request) => self.on_metadata(now, caller, request),
            ApiVersions(request) => self.on_api_versions(caller, &request),
            SaslHandshake(request) => {
                self.with_logins(|it, clients| it.on_handshake(clients, now, caller, &request));
            }
            SaslAuthenticate(request) => {
                self.with_logins(|it, clients| it.on_authenticate(clients, now, caller, &request));
            }
            FindCoordinator(request) => self.on_find_coordinator(now, caller, request),
            InitProducerId(request) => self.on_init_producer_id(now, caller, request),
            OffsetForLeaderEpoch(request) => {
                self.with_searches(|_, cx| on_offset_for_leader_epoch(cx, caller, request));
            }
            JoinGroup(_) | SyncGroup(_) | Heartbeat(_) | LeaveGroup(_) | OffsetCommit(_)
            | TxnOffsetCommit(_) | OffsetFetch(_) | OffsetDelete(_) | DescribeGroups(_)
            | ListGroups(_) | DeleteGroups(_) => self.on_group_request(now, caller, request),
            ConsumerGroupDescribe(_) | ShareGroupDescribe(_) | StreamsGroupDescribe(_) => {
                self.on_group_describe(caller, request)
            }
            ShareFetch(request) => self.on_share_fetch(now, caller, request),
            ShareAcknowledge(request) => {
                self.with_shares(now, |shares, cx| shares.on_acknowledge(cx, now, caller, request));
            }
            ConsumerGroupHeartbeat(_)
            | StreamsGroupHeartbeat(_)
            | ShareGroupHeartbeat(_)
            | DescribeShareGroupOffsets(_)
            | AlterShareGroupOffsets(_)
            | DeleteShareGroupOffsets(_)
            | ReadShareGroupState(_)
            | WriteShareGroupState(_) => self.on_gated_request(now, caller, request),
            AddPartitionsToTxn(_) | AddOffsetsToTxn(_) | EndTxn(_) => {
                self.on_transaction_request(now, caller, request);
            }
            ListTransactions(request) => self.on_list_transactions(now, caller, request),
            DescribeTransactions(request) => self.on_describe_transactions(caller, request),
            request => self.dispatch_admin(now, caller, request),
        }
    }

    pub(super) fn reply<M: Message>(&mut self, caller: Caller, response: M) {
        self.send(caller, caller.frame(response));
    }

    pub(super) fn send(&mut self, caller: Caller, frame: Frame) {
        self.clients().send(caller, frame);
    }

    pub(super) fn close(&mut self, caller: Caller) {
        self.clients().close(caller);
    }

    /// Dispatches administrative requests.
    fn dispatch_admin(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        use AnyRequest::*;
        if self.reject_if_unauthorized(caller, &request) {
            return;
        }
        match request {
            DescribeCluster(request) => self.on_describe_cluster(caller, &request),
            DescribeTopicPartitions(request) => {
                self.on_describe_topic_partitions(caller, &request);
            }
            DescribeLogDirs(request) => self.on_describe_log_dirs(caller, &request),
            AlterReplicaLogDirs(request) => self.on_alter_replica_log_dirs(caller, request),
            DescribeProducers(request) => self.on_describe_producers(caller, request),
            WriteTxnMarkers(request) => self.on_write_txn_markers(now, caller, request),
            DeleteRecords(request) => self.on_delete_records(now, caller, request),
            DescribeConfigs(request) => self.on_describe_configs(caller, &request),
            ListConfigResources(request) => self.on_list_config_resources(caller, &request),
            DescribeClientQuotas(request) => self.on_describe_client_quotas(caller, &request),
            DescribeAcls(request) => self.on_describe_acls(caller, &request),
            DescribeUserScramCredentials(request) => self.on_describe_users(caller, &request),
            ListPartitionReassignments(request) => self.on_list_reassignments(caller, &request),
            DescribeQuorum(request) => self.on_describe_quorum(now, caller, &request),
            UpdateFeatures(request) => self.on_update_features(now, caller, request),
            request if is_for_controller(caller.api) && self.is_read_only() => {
                self.reject_change(now, caller, request);
            }
            AddRaftVoter(request) => self.on_add_voter(now, caller, &request),
            RemoveRaftVoter(request) => self.on_remove_voter(now, caller, &request),
            request if is_for_controller(caller.api) => self.administer(now, caller, request),
            // Only Weir's client uses the remaining APIs, and `served_api` filters them out.
            _ => self.close(caller),
        }
    }
}

fn log_unsupported(conn: ConnId, header: &RequestHeader) {
    let (conn, key, version) = (conn.0, header.api_key, header.api_version);
    match wire::unserved::unserved(key) {
        Some(api) => log::warn!(
            "connection {conn}: closed because {} is not supported: {}",
            api.name,
            api.why
        ),
        None => log::warn!(
            "connection {conn}: closed because version {version} of API {key} is not supported"
        ),
    }
}
