//! Names, types and labels of metrics.

use std::collections::BTreeSet;

use berth_released::check;

const BROKEN: &str = "\
Dashboards, alerts and recording rules of operators ask for these names and labels: a graph goes empty and an alert never fires,
without an error. Keep the old metric beside the new one.";

/// The programs' own tests compare these lists with what the programs serve.
const LISTS: [(&str, &str); 2] = [
    ("berth-controller", include_str!("../../../../packaging/monitoring/metrics/controller.txt")),
    ("berth-hostd", include_str!("../../../../packaging/monitoring/metrics/hostd.txt")),
];

#[test]
fn released_metrics_remain() {
    let mut lines = BTreeSet::new();
    for (program, list) in LISTS {
        for line in list.lines() {
            let mut arguments = line.split(' ');
            let (name, kind) = (arguments.next().unwrap_or_default(), arguments.next().unwrap_or_default());
            lines.insert(format!("{program} {name} {kind}"));
            let labels = arguments.next().into_iter().flat_map(|labels| labels.split(','));
            lines.extend(labels.map(|label| format!("{program} {name} label {label}")));
        }
    }
    check("metrics", &lines, BROKEN);
}
