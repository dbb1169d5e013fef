//! A new route or key of `cluster.toml` fails these tests until the random runs use it, or it is exempted here.

use crate::site::owner::edits::EDITS;
use crate::site::random::Random;
use crate::site::steps::{Step, list_steps};
use crate::site::{Shape, Site, reach};
use muster::config::keys::KEYS;
use muster::serve::operator_api::ENDPOINTS;

const EXEMPT_ROUTES: &[(&str, &str)] = &[
    ("POST /v1/compare", "it changes nothing"),
    ("POST /v1/due-reinstalls", "it changes nothing"),
    (
        "POST /v1/cluster/abandon-restorable",
        "no simulated worker reports a snapshot, so it does what `abandon` does",
    ),
    ("POST /v1/images", "it reads files, so the simulation writes its row instead"),
    ("POST /v1/registries", "no image is pulled, and a login stops no node"),
    ("POST /v1/alerts", "it writes a file, and no decision reads it"),
    ("POST /v1/alerts/tests", "it only sends a message"),
];

/// A section, or one key.
const EXEMPT_KEYS: &[(&str, &str)] = &[
    ("provisioner", "`muster serve` reads it from its own host, and `Core` does not apply it"),
    ("kata", "the model has no Kata; its versions take the same steps as those of k3s"),
    ("registries.password", "it is always refused"),
    ("machine.os", "it needs another OS on the disk; the runs begin with either value"),
];

#[test]
fn every_route_that_changes_something_is_simulated_or_exempt() {
    let cluster = Site::install(Shape::new(1, 1));
    let steps = list_steps(&mut Random::new(0), 1).into_iter().flat_map(|(_, group)| group);
    steps.filter(|(_, step)| matches!(step, Step::Ask(_))).for_each(|(_, step)| cluster.clone().take(step));
    let used = reach::list_reached("route");
    let routes =
        ENDPOINTS.iter().filter(|it| it.method != "GET").map(|it| format!("{} {}", it.method, it.pattern));
    let is_exempt = |route: &String| EXEMPT_ROUTES.iter().any(|(exempt, _)| exempt == route);
    let wrong: Vec<String> = routes.filter(|route| used.contains_key(route) == is_exempt(route)).collect();
    assert!(wrong.is_empty(), "each needs either a step in site/steps.rs or an exemption: {wrong:?}");
}

#[test]
fn every_key_of_cluster_toml_is_edited_or_exempt() {
    let missing = KEYS.iter().filter_map(|key| {
        let (full, section) = (format!("{}.{}", key.section, key.name), key.section.replace('.', "/*/"));
        let is_edited = EDITS.iter().any(|(path, value)| match path.strip_prefix(&section) {
            Some("") => value.contains(&format!(" {} =", key.name)),
            rest => rest.is_some_and(|rest| rest.split('/').any(|part| part == key.name)),
        });
        (is_edited == EXEMPT_KEYS.iter().any(|(exempt, _)| [key.section, &full].contains(exempt)))
            .then_some(full)
    });
    assert_eq!(
        missing.collect::<Vec<_>>(),
        [""; 0],
        "each needs either a value in site/owner/edits.rs or an exemption"
    );
}

#[test]
fn every_edit_gives_a_valid_file() {
    let mut site = Site::install(Shape { voters: 0, ..Shape::new(3, 1) });
    let faults = EDITS.iter().filter_map(|(key, _)| {
        let text = site.edit_key(key, if key.ends_with("role") { 0 } else { 3 }, false).to_string();
        let config = muster::config::parse(key, &text).and_then(|config| config.usable(key, &[]));
        config.err().map(|faults| faults.to_string())
    });
    assert_eq!(faults.collect::<Vec<_>>().join("\n"), "");
}
