//! Cancels each operation in each phase that it goes through, and looks for what is left over.

use crate::site::machine::Power;
use crate::site::owner::requests::Request;
use crate::site::{Shape, Site};
use muster::api::node::NodeAction;
use muster::cluster::permit::Disruption;
use muster::cluster::phases::Work;
use muster::store::Read;
use muster::store::rows::{
    COMMANDS, ERASURE_PREFIX, ERASURES, FORMER_HARDWARE, MACHINES, ORDERS, OrderState,
};
use std::iter::successors;

const OPTION: &str = "new=1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Plain(Disruption),
    UpgradeWithOption,
    NewPc,
    RemoveAndErase,
    Drain,
}

/// The phase, and what the machine has been told in it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Moment {
    work: Option<Work>,
    is_disrupted: bool,
    has_order: bool,
}

fn look(site: &Site, place: usize) -> Moment {
    let work = site.service.record().change_of(&site.name(place)).map(|change| change.work.clone());
    Moment {
        work,
        is_disrupted: site.is_disrupted(place),
        has_order: site
            .machines
            .iter()
            .any(|it| matches!(&it.power, Power::BootImage(image) if image.order.is_some())),
    }
}

fn start(cluster: &Site, operation: Operation, place: usize) -> Site {
    let mut site = cluster.fork();
    site.faults.stop_delay_ms = 4_000;
    let started = match operation {
        Operation::Plain(kind) => site.disrupt(kind, place),
        Operation::UpgradeWithOption => site.apply(|file| {
            file.raise_k3s();
            file.add_argument(OPTION);
        }),
        Operation::NewPc => {
            site.switch_off(place);
            site.run_for(50);
            site.request(Request::NewPc(place))
        }
        Operation::RemoveAndErase => site.request(Request::RemoveAndErase(place)),
        Operation::Drain => site.act(place, NodeAction::Drain).map(drop),
    };
    started.unwrap_or_else(|refusal| panic!("{operation:?}: {refusal}"));
    site
}

/// The moments of an undisturbed operation, up to a reinstalled server's join.
fn list_moments(mut site: Site, place: usize) -> Vec<Moment> {
    let mut moments = vec![look(&site, place)];
    site.run_until(150, |site| {
        let now = look(site, place);
        let had_work = moments.iter().any(|it| it.work.is_some());
        let is_over = had_work && matches!(now.work, None | Some(Work::Join { .. }));
        moments.extend((!is_over && !moments.contains(&now)).then_some(now));
        is_over
    });
    let works: Vec<&Work> = moments.iter().filter_map(|it| it.work.as_ref()).collect();
    let phases = successors(works.first().copied().cloned(), |work| work.next(place >= site.shape.servers));
    let missed: Vec<Work> = phases.filter(|work| !works.contains(&work)).collect();
    // A phase that waits for nothing can pass within the report that ends the one before.
    assert!(missed.len() <= 2, "never reached: {missed:?}");
    moments
}

fn check_cancel(cluster: &Site, operation: Operation, place: usize, moment: &Moment, unlocks: bool) {
    let case = format!("{operation:?} of node {place}, {moment:?}, unlock: {unlocks}");
    let mut site = start(cluster, operation, place);
    assert!(site.run_until(150, |site| look(site, place) == *moment), "{case}");
    let (was_written, stops) = (site.nodes.len() > cluster.nodes.len(), site.witness.stopped.len());
    let has_left = matches!(&moment.work, Some(work @ Work::Replace { .. }) if work.leaves().is_none());
    if unlocks {
        site.request(Request::Unlock).unwrap();
    } else {
        let notes = site
            .act(place, NodeAction::Cancel)
            .unwrap_or_else(|refusal| panic!("{case}: {refusal}"))
            .concat();
        assert_eq!(notes.contains("the install continues"), was_written, "{case}: {notes}");
        assert!(
            notes.contains("already") || was_written || !moment.is_disrupted && !has_left,
            "{case}: {notes}"
        );
    }
    // A node that has left belongs to its new PC, which keeps its data until the operator confirms again.
    let is_back = operation != Operation::NewPc || !has_left || was_written;
    if is_back {
        site.switch_on(site.holder(place));
    }
    site.run_for(12);
    site.must_reach(&case, |site| {
        let works = site.works(place);
        site.is_quiet()
            && (!is_back || works && site.count_voters() == site.shape.servers)
            && !site.has_cordons()
            && site.service.record().cordons.is_none()
            && site.service.store().all(COMMANDS, "").unwrap().is_empty()
    });
    site.run_for(10);
    let store = site.service.store();
    let later = &site.witness.stopped[stops..];
    assert!(
        site.is_quiet() && later.iter().all(|it| *it == place),
        "{case}: it goes on\n{}",
        site.describe()
    );
    assert!(store.all(ORDERS, "").unwrap().iter().all(|(_, row)| row.state != OrderState::Open), "{case}");
    assert!(store.all(ERASURES, ERASURE_PREFIX).unwrap().is_empty(), "{case}");
    assert!(store.all(FORMER_HARDWARE, "former-hardware/").unwrap().is_empty(), "{case}");
    assert!(was_written || site.nodes.len() == cluster.nodes.len(), "{case}: its disk was written");
    if operation == Operation::NewPc && !has_left {
        assert_eq!(site.service.config().text, cluster.service.config().text, "{case}");
    }
    for agent in (0..site.places()).filter_map(|place| site.node(place)).filter(|_| is_back) {
        let row = store.get(MACHINES, agent.manifest().node.as_str()).unwrap().unwrap();
        assert_eq!(row.key(), Some(agent.key.fingerprint()), "{case}");
        assert_eq!(agent.manifest().versions(), agent.version, "{case}");
        assert!(!agent.has_argument(OPTION) || agent.version.k3s.contains(".1+"), "{case}");
    }
}

/// A join ends only with its server. A power cut is the plug's doing, and `muster cluster start` undoes a shutdown.
#[test]
#[ignore = "slow"]
fn no_cancel_or_unlock_in_any_phase_leaves_anything_over() {
    use Disruption::{Defragmentation, Join, PowerCut, Shutdown, Teardown, Upgrade};
    let plain = Disruption::ALL
        .iter()
        .filter(|kind| ![Defragmentation, Join, PowerCut, Shutdown, Teardown, Upgrade].contains(kind));
    let more = [Operation::UpgradeWithOption, Operation::NewPc, Operation::RemoveAndErase, Operation::Drain];
    let operations: Vec<Operation> = plain.copied().map(Operation::Plain).chain(more).collect();
    let mut cases = 0;
    for (servers, workers) in [(3, 0), (1, 1)] {
        let (cluster, place) = (Site::install(Shape::new(servers, workers)), workers);
        for &operation in &operations {
            for moment in list_moments(start(&cluster, operation, place), place) {
                for unlocks in
                    [false, true].into_iter().filter(|it| !it || workers == 0 && moment.work.is_some())
                {
                    check_cancel(&cluster, operation, place, &moment, unlocks);
                    cases += 1;
                }
            }
        }
    }
    println!("{cases} cancels and unlocks");
}
