//! `berth export`, and `berth apply` with `--diff` and `--prune`.

use berth_integration::World;

/// Each line is a manifest after `kind:`. `ME` is the caller, whose account is not the first by name.
const OBJECTS: &str = r#"Project, metadata: {name: shop, labels: {a: "on"}}, quota: {memory: 8GiB}
Role, metadata: {name: reader}, rights: [vm.read]
Account, metadata: {name: a}, roles: [reader@shop]
Account, metadata: {name: ME}, roles: [cluster-admin]
InstanceType, metadata: {name: small}, spec: {cpus: 1, memory: 128MiB}
Preference, metadata: {name: plain}, spec: {guest: {firmware: bios}}
SingleSignOn, metadata: {name: cluster}, spec: {issuer: "https://LOCAL", clientId: berth, roles: ["cn=x=reader@shop"]}
Receiver, metadata: {name: hook}, spec: {url: "http://LOCAL/hook", secret: login, minSeverity: critical}
Host, metadata: {name: h1, labels: {a: b}}, spec: {rack: r1, groups: [y, x], taints: ["t=1:PreferNoSchedule"], bmc: {url: "https://LOCAL", secret: login}}
FailoverSettings, metadata: {name: cluster}, spec: {mode: off, leaseMs: 40000, reserve: 0}
MigrationSettings, metadata: {name: cluster}, spec: {maxPerHost: 3, defaults: {streams: 2}}
AuditSettings, metadata: {name: cluster}, spec: {retention: 730d}
UpdateSettings, metadata: {name: cluster}, spec: {window: sun 1:00-2:00 Europe/Berlin}
StorageClass, metadata: {name: slow}, spec: {pool: local, iopsLimit: 100}
Network, metadata: {name: lan, project: shop}, spec: {v4: 10.77.0.0/24}
NetworkPolicy, metadata: {name: closed, project: shop}, spec: {vms: app=web, egress: []}
LoadBalancer, metadata: {name: web, project: shop}, spec: {vms: app=web, network: lan, internal: true, ports: [{port: 80}]}
MigrationPolicy, metadata: {name: web}, spec: {vms: app=web, migration: {streams: 4}}
DisruptionBudget, metadata: {name: web, project: shop}, spec: {vms: app=web, maxUnavailable: 1}
Volume, metadata: {name: data, project: shop}, spec: {size: 16MiB, storageClass: slow}
VirtualMachine, metadata: {name: web, project: shop}, spec: {image: tiny, instanceType: small, preference: plain, performance: density, runStrategy: Halted, nics: [{network: lan}], disks: [{name: data}]}"#;

const SECRETS: &str = "{apiVersion: berth/v1, kind: Secret, metadata: {name: login, project: default}, data: 'ada:hidden-hidden-hidden-hidden'}";

const PRELUDE: &str = r#"
set -eux
fails() { local text=$1; shift; if "$@" 2> err; then return 1; fi; grep -F -- "$text" err || { cat err; false; }; }
unchanged() { berth apply "$@" > out; cat out; test -z "$(grep -v ^unchanged out)"; }
"#;

const IN_FIRST: &str = r#"
me=$(berth auth whoami -o yaml | sed -n 's,^actor: .*/,,p')
sed -i "s/ME/$me/" objects.yaml
berth apply -f objects.yaml -f secrets.yaml
unchanged -f objects.yaml -f secrets.yaml
unchanged -f objects.yaml -f secrets.yaml --dry-run
berth vm notes web -p shop $'one\n---\n  # two: \e[1m'

berth kubeconfig --file kubeconfig
kube() { "$KUBECTL" --kubeconfig kubeconfig -n shop create --validate=false -f -; }
kube <<< '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "foreign"}, "spec": {"podSelector": {}}}'
kube <<< '{"apiVersion": "migrations.kubevirt.io/v1alpha1", "kind": "MigrationPolicy", "metadata": {"name": "foreign"}, "spec": {"selectors": {}, "allowAutoConverge": true}}'

berth export > cluster.yaml
test -z "$(grep -E 'foreign|hidden|status:|uid:' cluster.yaml)"
unchanged -f cluster.yaml --prune config,VirtualMachine,Volume,Secret,Image,Pool -A
berth host list -o yaml | unchanged -f -
berth receiver list -o yaml | unchanged -f -

berth host update h1 --rack r2 --taint u:NoSchedule --group x-
berth vm notes web -p shop other
berth network create extra -p shop
berth volume create extra -p shop --size 16MiB
berth apply -f cluster.yaml --diff --prune config -p shop > out
grep -x -- '- spec.rack: r2' out
test "$(grep delete out)" = 'would delete Network shop/extra'
fails scope berth apply -f cluster.yaml --prune config --yes
fails --yes berth apply -f cluster.yaml --prune config -A
fails 'no document' berth apply -f /dev/null --prune config -A --yes
fails 'no object' berth apply -f secrets.yaml --prune config -p shop --yes
mkdir -p nested/more; cp cluster.yaml nested
fails 'is not read' berth apply -f nested --prune config -A --yes
sed 's/name: h1/name: h9/' cluster.yaml | fails 'nothing is pruned' berth apply -f - --prune config -A --yes
berth apply -f cluster.yaml --prune config,Volume -p shop --yes > out
test "$(grep deleted out)" = $'deleted Volume shop/extra\ndeleted Network shop/extra'
berth export | diff cluster.yaml -
"#;

const IN_SECOND: &str = "
berth apply -f cluster.yaml -f secrets.yaml
berth export | diff cluster.yaml -
unchanged -f objects.yaml
";

#[tokio::test(flavor = "multi_thread")]
async fn export_applies_to_its_own_and_to_an_empty_cluster() {
    let directory = tempfile::tempdir().unwrap();
    // Nothing listens there in the namespace of a controller.
    let objects = OBJECTS.replace("LOCAL", "127.0.0.1:9");
    let objects: String =
        objects.lines().flat_map(|line| ["---\n{apiVersion: berth/v1, kind: ", line, "}\n"]).collect();
    std::fs::write(directory.path().join("objects.yaml"), objects).unwrap();
    std::fs::write(directory.path().join("secrets.yaml"), SECRETS).unwrap();
    let kubectl = berth_integration::kubectl_path().display().to_string();
    for script in [IN_FIRST, IN_SECOND] {
        let world = World::up_with_empty_machines(1, 0, 1).await;
        if script == IN_FIRST {
            world.create_image_without_file().await;
        }
        let run = world.cli().run_script(directory.path(), &format!("KUBECTL='{kubectl}'{PRELUDE}{script}")).await;
        assert_eq!(run.exit, Some(0), "{}\n{}", run.out, run.err);
    }
}
