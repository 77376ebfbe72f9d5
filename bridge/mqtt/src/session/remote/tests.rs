//! Tests the epochs of claims.

use super::*;

fn sees(remote: &mut RemoteSessions, client_id: &str, epoch: u32) {
    let (node, role, seen_at) = (NodeId(3), Role::Holder, weir_net::runtime::now());
    let (offset, session_id, owner) = (0, epoch.into(), None);
    let entry = Entry {
        node,
        offset,
        session_id,
        epoch,
        role,
        owner,
        seen_at,
        client_seen_ms: 0,
        is_stale: false,
    };
    remote.on_record(Seen { node, client_id, entry: Some(entry), connected_as: None });
}

#[test]
fn a_claim_for_a_waiting_client_outranks_a_simultaneous_adoption() {
    let client_id: Rc<str> = "device".into();
    let [mut claimant, mut adopter] = [1, 2].map(|it| RemoteSessions::new(NodeId(it), true));
    sees(&mut claimant, &client_id, 4);
    sees(&mut adopter, &client_id, 4);
    sees(&mut adopter, "another device", 90);
    claimant.claim(&client_id);
    adopter.adopt(&client_id);
    assert_eq!(adopter.unwritten_epoch(&client_id), Some(5));
    assert_eq!(claimant.unwritten_epoch(&client_id), Some(6));
}
