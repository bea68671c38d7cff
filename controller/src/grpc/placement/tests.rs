//! Conversion of explanations to the API.

use berth_control::capacity::Refusal;

use super::*;

fn candidate(name: &str, vms_on_host: u32) -> Candidate {
    Candidate {
        untolerated_taints: 0,
        skew: 0,
        unmet_preferences: 0,
        node_count: 1,
        cache_count: 1,
        vms_on_host,
        must_fetch_image: false,
        leftover_cpu: 4000,
        name: name.parse().unwrap(),
    }
}

#[test]
fn explanation_lists_best_hosts_first() {
    let found = Explanation {
        hosts: vec![
            ("h1".parse().unwrap(), Ok(candidate("h1", 4))),
            ("h2".parse().unwrap(), Err(Refusal::Cordoned)),
            ("h3".parse().unwrap(), Ok(candidate("h3", 1))),
        ],
        smallest_change: None,
    };
    let wire = explanation_to_wire(found, MAX_EXPLAINED_HOSTS);
    let hosts: Vec<_> = wire.hosts.iter().map(|result| (result.host.as_str(), result.fits)).collect();
    assert_eq!(hosts, [("h3", true), ("h1", true), ("h2", false)]);
    assert_eq!((wire.looked_at, wire.chosen.as_str()), (3, "h3"));
    assert_eq!((wire.hosts[2].rule.as_str(), wire.hosts[2].why.as_str()), ("Cordoned", "is cordoned"));
    let fields: Vec<_> = wire.hosts[0].score.iter().map(|field| (field.name.as_str(), field.value)).collect();
    let expected =
        [("taints", 0), ("skew", 0), ("unmet", 0), ("nodes", 1), ("caches", 1), ("vms_on_host", 1), ("leftover", 4000)];
    assert_eq!(fields, expected);
}
