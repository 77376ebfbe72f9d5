//! Tests of when a follower joins the in-sync set and when it stays in it.

use super::*;

#[test]
fn a_follower_joins_with_high_watermark_and_epoch_start_on_flash() {
    let mut site = Site::new(&[1, 2]);
    site.grows(20, 20);
    assert_eq!(site.confirms(NOW, 2, 8, 8), 8);
    site.confirms(NOW, 3, 9, 9);
    assert_eq!(site.requests(NOW), None, "9 is before the epoch's start");
    site.confirms(NOW, 3, 20, 9);
    assert_eq!(site.requests(NOW), None, "fetched is not flushed");
    site.confirms(NOW, 3, 20, 10);
    assert_eq!(site.requests(NOW), Some(vec![1, 2, 3]));
    assert_eq!(site.confirms(NOW, 2, 20, 20), 10, "a requested member counts already");
    assert_eq!(site.leader.decided(NOW, &state(&[1, 2, 3], 8)), Decided::Adopted);
    assert_eq!(site.confirms(NOW, 3, 20, 16), 16);
    assert_eq!(site.requests(NOW), None);
}

/// Records appended by a sole replica may have been relied on before they were flushed.
#[test]
fn an_added_replica_joins_once_it_has_the_log_as_of_its_addition() {
    let mut site = Site::new(&[1, 2]);
    let without = PartitionState { replicas: vec![ME, NodeId(2)], ..state(&[1, 2], 8) };
    site.leader.decided(NOW, &without);
    site.grows(30, 20);
    site.leader.decided(NOW, &state(&[1, 2], 9));
    site.leader.registered(NOW, [(NodeId(2), 102), (NodeId(3), 103)].into_iter());
    site.confirms(NOW, 2, 20, 20);
    site.confirms(NOW, 3, 20, 20);
    assert_eq!((site.leader.high_watermark(), site.requests(NOW)), (Offset(20), None));
    site.confirms(NOW, 3, 30, 30);
    assert_eq!(site.requests(NOW), Some(vec![1, 2, 3]));
}

#[test]
fn followers_stay_in_sync_when_a_record_follows_an_idle_minute() {
    let mut site = Site::new(&[1, 2, 3]);
    site.confirms(NOW, 2, 10, 10);
    site.confirms(NOW, 3, 10, 10);
    site.leader.advance(at(60_000), log(0, 11, 11, 5));
    assert_eq!(site.requests(at(60_001)), None);
    site.confirms(at(60_002), 2, 11, 11);
    assert_eq!(site.requests(at(70_000)), Some(vec![1, 2]));
}
