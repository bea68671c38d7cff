//! Tests of valid and invalid placement rules.

use berth_model::placement::{PreferredHosts, Spread, Toleration};
use berth_model::testing::{MachineShape, name};
use berth_state::testing::World;
use proptest::prelude::*;

use super::*;

fn host_rules(selector: &str) -> Rules {
    Rules { hosts: vec![selector.parse().unwrap()], ..Rules::default() }
}

fn vm_affinity(anti: bool, domain: TopologyKey, vms: &str) -> VmAffinity {
    VmAffinity { anti, strength: RuleStrength::Required, topology_key: domain, vms: vms.parse().unwrap() }
}

fn spread_rule(domain: TopologyKey, max_skew: u32, when_unsatisfiable: WhenUnsatisfiable) -> Spread {
    Spread { topology_key: domain, max_skew, when_unsatisfiable, vms: "app=web".parse().unwrap() }
}

fn rejection(rules: &Rules) -> (&'static str, String) {
    let error = validate_rules(rules).unwrap_err();
    assert!(error.hint.is_some(), "{error}");
    (error.code, error.message)
}

#[test]
fn rules_within_limits_are_accepted() {
    let rules = Rules {
        hosts: vec!["gpu,zone in (a,b)".parse().unwrap(), "!old,ssd>3,ssd<5".parse().unwrap()],
        preferred_hosts: vec![PreferredHosts { weight: 100, hosts: "ssd".parse().unwrap() }],
        host_group: Some(name("prod")),
        tolerations: vec![Toleration::default(), Toleration { key: Some("gpu".into()), ..Toleration::default() }],
        affinity: vec![vm_affinity(false, TopologyKey::Zone, "app=db"), vm_affinity(true, TopologyKey::Host, "app=db")],
        spread: vec![spread_rule(TopologyKey::Label("example.org/row".into()), 1, WhenUnsatisfiable::DoNotSchedule)],
        priority: i32::MIN,
    };
    validate_rules(&rules).unwrap();
    validate_rules(&Rules::default()).unwrap();
}

#[test]
fn rules_beyond_limits_are_rejected_with_their_field() {
    let many = |count: usize| Rules { hosts: vec!["gpu".parse().unwrap(); count], ..Rules::default() };
    validate_rules(&many(16)).unwrap();
    let wide = |count: usize| {
        let terms: Vec<_> = (0..count).map(|number| format!("k{number}")).collect();
        host_rules(&terms.join(","))
    };
    validate_rules(&wide(16)).unwrap();
    let values = |count: usize| {
        let values: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        host_rules(&format!("zone in ({})", values.join(",")))
    };
    validate_rules(&values(64)).unwrap();
    let cases = [
        (many(17), "rules.hosts: 17 are given, at most 16 are allowed"),
        (wide(17), "rules.hosts[0]: 17 conditions are given, at most 16 are allowed"),
        (values(65), "rules.hosts[0][0].values: 65 are given, at most 64 are allowed"),
        (host_rules(""), "rules.hosts[0]: has no conditions; omit it to select every host"),
        (host_rules("a/b/c"), "rules.hosts[0][0].key: \"a/b/c\" is not a valid key"),
        (host_rules("ssd>many"), "rules.hosts[0][0].values: Gt takes one whole number"),
        (
            Rules {
                preferred_hosts: vec![PreferredHosts { weight: 101, hosts: "a".parse().unwrap() }],
                ..Rules::default()
            },
            "rules.host_wishes[0].weight: is 101; it must be 1 to 100",
        ),
        (
            Rules {
                tolerations: vec![Toleration { value: Some("x".into()), ..Toleration::default() }],
                ..Rules::default()
            },
            "rules.tolerations[0].value: is given without a key",
        ),
        (
            Rules { affinity: vec![vm_affinity(true, TopologyKey::Label("a b".into()), "")], ..Rules::default() },
            "rules.affinity[0].domain: \"a b\" is neither host, rack, zone nor a valid label key",
        ),
        (
            Rules {
                affinity: vec![VmAffinity {
                    strength: RuleStrength::Preferred(0),
                    ..vm_affinity(true, TopologyKey::Zone, "")
                }],
                ..Rules::default()
            },
            "rules.affinity[0].preferred_weight: is 0; it must be 1 to 100",
        ),
        (
            Rules {
                spread: vec![spread_rule(TopologyKey::Zone, 0, WhenUnsatisfiable::ScheduleAnyway)],
                ..Rules::default()
            },
            "rules.spread[0].max_skew: is 0; it must be at least 1",
        ),
    ];
    for (rules, message) in cases {
        assert_eq!(rejection(&rules), ("BE-1018", message.to_owned()));
    }
}

#[test]
fn oversized_selector_is_not_echoed_in_the_error() {
    let requirement = |values: BTreeSet<String>| {
        let one = Requirement { key: "zone".into(), operator: Operator::In, values };
        Rules { hosts: vec![Selector(vec![one])], ..Rules::default() }
    };
    let long = requirement(BTreeSet::from(["x".repeat(1 << 20)]));
    let many = requirement((0..100_000).map(|number| format!("value-{number}")).collect());
    let allowed = (0..64).map(|number| format!("{number:060}")).collect();
    let one = requirement(allowed).hosts.remove(0);
    let wide = Rules { hosts: vec![one; 16], ..Rules::default() };
    for rules in [long, many, wide] {
        let (code, message) = rejection(&rules);
        assert_eq!(code, "BE-1018");
        assert!(message.len() < 200, "{message}");
    }
}

#[test]
fn contradicting_conditions_are_rejected() {
    for selector in [
        "zone=a,zone=b",
        "zone in (a,b),zone notin (a,b)",
        "gpu,!gpu",
        "zone=a,!zone",
        "ssd>4,ssd<5",
        "ssd<0",
        "ssd=3,ssd>3",
        "ssd>9223372036854775807",
        "zone=a,ssd>1,ssd<1",
    ] {
        let (code, message) = rejection(&host_rules(selector));
        assert_eq!(code, "BE-1019", "{selector}");
        assert!(message.starts_with("rules.hosts[0]: no labels can satisfy "), "{message}");
    }
    for selector in ["zone!=a,zone!=b", "zone in (a,b),zone!=a", "!gpu,gpu!=x", "ssd>4,ssd<6,ssd!=5", "gpu,gpu!=x"] {
        validate_rules(&host_rules(selector)).unwrap();
    }
    assert_eq!(rejection(&host_rules("gpu,!gpu")).1, "rules.hosts[0]: no labels can satisfy gpu exists and no gpu");
}

#[test]
fn affinity_and_anti_affinity_to_same_vms_is_rejected() {
    let rules = |affinity| Rules { affinity, ..Rules::default() };
    let both = vec![
        vm_affinity(true, TopologyKey::Zone, "app=web,tier=1"),
        vm_affinity(false, TopologyKey::Zone, "tier=1,app=web"),
    ];
    let (code, message) = rejection(&rules(both));
    assert_eq!(code, "BE-1019");
    let expected = "rules.affinity[1]: conflicts with rules.affinity[0], which forbids these VMs in one zone";
    assert_eq!(message, expected);
    validate_rules(&rules(vec![
        vm_affinity(true, TopologyKey::Host, "app=web"),
        vm_affinity(false, TopologyKey::Zone, "app=web"),
    ]))
    .unwrap();
    let soft = VmAffinity { strength: RuleStrength::Preferred(1), ..vm_affinity(true, TopologyKey::Zone, "app=web") };
    validate_rules(&rules(vec![soft, vm_affinity(false, TopologyKey::Zone, "app=web")])).unwrap();
}

#[test]
fn topology_key_without_hosts_cannot_be_required() {
    let empty = World::new().cluster;
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    let spread = |when| Rules { spread: vec![spread_rule(TopologyKey::Zone, 1, when)], ..Rules::default() };
    let hard = spread(WhenUnsatisfiable::DoNotSchedule);
    check_against_hosts(&empty, &hard).unwrap();
    let error = check_against_hosts(&world.cluster, &hard).unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Precondition, "BE-3004"));
    assert_eq!(error.message, "rules.spread[0].domain: no host has a zone, so no host can satisfy this rule");
    check_against_hosts(&world.cluster, &spread(WhenUnsatisfiable::ScheduleAnyway)).unwrap();
    let label = Rules { affinity: vec![vm_affinity(false, TopologyKey::Label("row".into()), "")], ..Rules::default() };
    let error = check_against_hosts(&world.cluster, &label).unwrap_err();
    assert_eq!(error.hint.unwrap(), "set it on the hosts first with 'berth host update HOST --label row=VALUE'");
    let anti_affinity = |key| Rules { affinity: vec![vm_affinity(true, key, "")], ..Rules::default() };
    assert_eq!(check_against_hosts(&world.cluster, &anti_affinity(TopologyKey::Zone)).unwrap_err().code, "BE-3004");
    check_against_hosts(&world.cluster, &anti_affinity(TopologyKey::Host)).unwrap();
    let group = Rules { host_group: Some(name("prod")), ..Rules::default() };
    assert_eq!(check_against_hosts(&world.cluster, &group).unwrap_err().code, "BE-3004");
}

proptest! {
    /// Conditions that some label value meets are never rejected as a contradiction.
    #[test]
    fn satisfiable_selector_is_accepted(
        terms in proptest::collection::vec((0..6_usize, proptest::collection::btree_set("[0-4]", 1..3)), 1..5),
        value in proptest::option::of("[0-9]"),
    ) {
        let operators =
            [Operator::In, Operator::NotIn, Operator::Exists, Operator::DoesNotExist, Operator::Gt, Operator::Lt];
        let requirements = terms.into_iter().map(|(operator_index, values)| {
            let operator = operators[operator_index];
            let count = match operator {
                Operator::Exists | Operator::DoesNotExist => 0,
                Operator::Gt | Operator::Lt => 1,
                Operator::In | Operator::NotIn => values.len(),
            };
            Requirement { key: "k".into(), operator, values: values.into_iter().take(count).collect() }
        });
        let selector = Selector(requirements.collect());
        let labels: BTreeMap<_, _> = value.map(|value| ("k".to_owned(), value)).into_iter().collect();
        let refused = check_selector("hosts", &selector).is_err();
        prop_assert!(!(refused && selector.matches(&labels)), "{selector} is met by {labels:?}");
    }
}
