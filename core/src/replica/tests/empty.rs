//! Replicas whose logs are empty: after all records have expired, or with a new card.

use super::*;

#[test]
fn a_leader_that_knows_no_epoch_keeps_followers_that_are_empty_too() {
    let mut site = Site::new(&[1, 2, 3]);
    site.leader.advance(NOW, log(10, 10, 10, -1));
    let mut ask = |own_start: i64| {
        let starts = Some(Starts { leader: Offset(10), own: Offset(own_start) });
        let fetch = Fetch { broker_epoch: 102, starts, ..site.fetch(10, 10, 4) };
        site.leader.fetched(NOW, NodeId(2), &fetch, epochs(&[], 10))
    };
    assert_eq!(ask(10), FetchAction::Serve { from: Offset(10) });
    assert_eq!(ask(3), FetchAction::Respond(Content::OutOfRange), "its records may be other ones");
}

#[test]
fn an_empty_follower_forgets_an_epoch_that_its_leader_does_not_know() {
    let diverging = Content::Diverging { epoch: LeaderEpoch(3), end: Offset(12) };
    for content in [Content::OutOfRange, diverging] {
        let mut follower = Follower::new(LeaderEpoch(5), 1, Offset::ZERO, Default::default());
        let ours = log(10, 10, 10, 4);
        let Fetch { leader_epoch, sequence, .. } = follower.next_fetch(NOW, &ours).unwrap();
        let (log_start, high_watermark) = (Offset(10), Offset(10));
        let answer = FetchReply { leader_epoch, sequence, log_start, high_watermark, content };
        let steps = follower.answered(NOW, &answer, &ours, epochs(&[(4, 10)], 10));
        assert_eq!(steps, [Step::RestartAt(Offset(10))], "{content:?}");
    }
}

#[test]
fn only_the_same_store_can_lose_what_it_confirmed() {
    for (store, lies) in [([2; 16], 1), ([9; 16], 0)] {
        let mut site = Site::new(&[1, 2]);
        site.leader.note_store(NodeId(3), [2; 16]);
        site.confirms(NOW, 3, 10, 10);
        site.leader.note_store(NodeId(3), store);
        let fetch = site.fetch(0, 0, -1);
        site.says(NOW, 3, fetch);
        assert_eq!(site.leader.followers().map(|it| it.lies).sum::<u32>(), lies);
    }
}

#[test]
fn a_follower_that_stores_a_partly_deleted_batch_has_lost_nothing() {
    let mut site = Site::new(&[1, 2]);
    site.leader.advance(NOW, log(7, 10, 10, 4));
    site.confirms(NOW, 3, 7, 7);
    site.confirms(NOW, 3, 10, 3);
    assert_eq!(site.leader.followers().map(|it| it.lies).sum::<u32>(), 0);
}
