use super::Clearance::{LostAnyway, QuorumRemains, SingleServer};
use super::StopPurpose::{Change, Routine};
use super::StopRefusal::{Degraded, Needed, UnknownMembers};
use super::*;
use core::net::Ipv4Addr;

/// The view of server 1, if servers 1 to `up` of so many voters run.
fn view(voters: u8, up: u8) -> QuorumView {
    let address = |n| Ipv4Addr::new(10, 0, 0, n);
    let member = |n: u8| EtcdMember { id: n.into(), name: None, peer: Some(address(n)), learner: false };
    let has_quorum = 2 * up > voters;
    let list = |n| {
        if n <= up && has_quorum { Ok((1..=voters).map(member).collect()) } else { Err("timeout".into()) }
    };
    let own = OwnMember {
        identity: None,
        member_id: 1,
        learner: false,
        leader: has_quorum.then_some(1),
        healthy: has_quorum,
        ready: has_quorum,
        members: list(1),
        connected: (2..=up.into()).collect(),
        is_full: false,
    };
    let other = |n| OtherMember { address: address(n), peer_port: n <= up, ca: None, members: list(n) };
    QuorumView {
        own: Some(own),
        outside: (2..=voters).map(other).collect(),
        ..QuorumView::unknown(Role::Server)
    }
}

/// The answer for a change, after the view has stayed the same for this time.
fn answer_after(seconds: u64, k3s: K3sProcess, mut view: QuorumView) -> Result<Clearance, StopRefusal> {
    for second in 0..=seconds {
        view.vote = view.vote.after(second * 1000, k3s, view.own.as_ref(), &view.outside);
    }
    may_stop(&view, Change)
}

#[test]
fn a_change_needs_a_quorum_of_the_others_and_upkeep_needs_all() {
    for (voters, up, change, routine) in [
        (1, 1, Ok(SingleServer), Err(Needed)),
        (2, 2, Err(Needed), Err(Needed)),
        (3, 3, Ok(QuorumRemains), Ok(QuorumRemains)),
        (3, 2, Err(Needed), Err(Degraded)),
        (3, 1, Ok(LostAnyway), Err(Degraded)),
        (4, 3, Err(Needed), Err(Degraded)),
        (5, 4, Ok(QuorumRemains), Err(Degraded)),
        (5, 3, Err(Needed), Err(Degraded)),
    ] {
        assert_eq!(answer_after(60, K3sProcess::Running, view(voters, up)), change, "{up} of {voters}");
        assert_eq!(may_stop(&view(voters, up), Routine), routine, "{up} of {voters}");
    }
}

#[test]
fn neither_a_learner_nor_an_unknown_server_nor_an_old_connection_counts() {
    let mut learner = view(3, 3);
    learner.own.as_mut().unwrap().members.as_mut().unwrap()[2].learner = true;
    let mut unknown = view(3, 2);
    unknown.outside.pop();
    let just_died = QuorumView { own: view(3, 3).own, ..view(3, 2) };
    assert_eq!([learner, unknown, just_died].map(|it| may_stop(&it, Change)), [Err(Needed); 3]);
    assert_eq!(may_stop(&QuorumView::unknown(Role::Server), Change), Err(UnknownMembers));
}

#[test]
fn failed_probes_alone_do_not_make_a_server_lost() {
    let silent = |up| QuorumView { own: None, ..view(3, up) };
    assert_eq!(answer_after(29, K3sProcess::Running, silent(1)), Err(UnknownMembers));
    assert_eq!(answer_after(30, K3sProcess::Running, silent(1)), Ok(LostAnyway));
    assert_eq!(answer_after(0, K3sProcess::Stopped, silent(1)), Ok(LostAnyway));
    assert_eq!(
        answer_after(600, K3sProcess::Running, silent(2)),
        Err(Needed),
        "server 2 has a quorum with it"
    );
    assert_eq!(answer_after(0, K3sProcess::Running, silent(3)), Ok(QuorumRemains));
}

#[test]
fn a_single_server_whose_k3s_lists_no_members_can_be_repaired() {
    let mut single = view(1, 1);
    single.own.as_mut().unwrap().members = Err("connection refused".into());
    assert_eq!(may_stop(&single, Change), Ok(SingleServer));
}

#[test]
fn a_lost_server_waits_for_an_election_when_a_peer_returns_but_not_for_ever() {
    let mut vote = VoteWatch::default();
    let mut is_lost = |second: u64, up| {
        let view = view(5, up);
        vote = vote.after(second * 1000, K3sProcess::Running, view.own.as_ref(), &view.outside);
        vote.is_lost
    };
    assert!(!is_lost(0, 1));
    let returns = [100, 200, 300, 400, 500]
        .map(|at| [is_lost(at - 1, 1), is_lost(at, 2), is_lost(at + 29, 2), is_lost(at + 30, 2)]);
    assert_eq!(returns[..4], [[true, false, false, true]; 4]);
    assert_eq!(returns[4], [true; 4]);
}
